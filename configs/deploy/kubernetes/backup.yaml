# Nightly backup to a dedicated volume. See "Back up" in docs/operations/kubernetes.md for the commands.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: zdynamo-backups
  labels: {app: zdynamo-backup}
spec:
  # A restore mounts this volume on the machine of every data volume. If those are bound to a machine or a zone, use
  # ReadWriteMany, and a storageClassName that all machines can mount, such as NFS.
  accessModes: [ReadWriteOnce]
  resources:
    # (--keep + 1) times all data volumes: a backup copies every node, and is complete before an older one is deleted.
    # Backups share unchanged files, so less is enough if the volumes are not full or their data rarely changes.
    requests: {storage: 900Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: zdynamo-backup
  labels: {app: zdynamo-backup}
spec:
  schedule: "30 2 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      labels: {app: zdynamo-backup}
    spec:
      backoffLimit: 2
      # 20 hours for all attempts. A Job that hangs would prevent every later backup.
      activeDeadlineSeconds: 72000
      template:
        metadata:
          # The nodes' NetworkPolicy admits pods with this label.
          labels: {app: zdynamo-backup, zdynamo-client: "true"}
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: zdynamo:latest
              imagePullPolicy: IfNotPresent
              args: [backup, /backups, --keep, "14"]
              env:
                - name: ZDYNAMO_NODES
                  value: zdynamo:7400
                - name: ZDYNAMO_TOKEN
                  valueFrom: {secretKeyRef: {name: zdynamo-backup, key: token}}
              # A namespace with a resource quota rejects pods without these.
              resources:
                requests: {cpu: 100m, memory: 256Mi}
                limits: {memory: 2Gi}
              volumeMounts:
                - {name: backups, mountPath: /backups}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: zdynamo-backups}
