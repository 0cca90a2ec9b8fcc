# Restores the newest backup of one pod onto a new volume. Follow "Restore a backup" in docs/operations/kubernetes.md,
# which replaces ORDINAL with the pod's number, and LABEL with a name that is the same for all pods of one restore.

# The StatefulSet adopts this claim by its name. Keep the spec the same as in its volumeClaimTemplates.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-zdynamo-ORDINAL
  labels: {app: zdynamo}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 20Gi}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: zdynamo-restore-ORDINAL
  labels: {app: zdynamo-restore}
spec:
  # A failure, such as a damaged backup or a volume that has data, needs an operator.
  backoffLimit: 0
  # 24 hours, which is as long as the procedure waits.
  activeDeadlineSeconds: 86400
  template:
    metadata:
      labels: {app: zdynamo-restore}
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: restore
          image: zdynamo:latest
          imagePullPolicy: IfNotPresent
          # To restore an older backup, replace /backups with its directory.
          args: [restore, /backups, zdynamo-ORDINAL, --as, "LABEL", --data, /data]
          volumeMounts:
            - {name: backups, mountPath: /backups, readOnly: true}
            - {name: data, mountPath: /data}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: zdynamo-backups}
        - name: data
          persistentVolumeClaim: {claimName: data-zdynamo-ORDINAL}
