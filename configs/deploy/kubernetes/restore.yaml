# Restores the newest backup of one pod onto its volume. Follow "Restore a backup" in docs/operations/kubernetes.md,
# which replaces ORDINAL with the pod's number, and LABEL with a name that is the same for all pods of one restore.

# Creates the pod's claim if it is missing. Keep the spec the same as in its volumeClaimTemplates.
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
  # A failure, such as a damaged backup or a full volume, needs an operator.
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
      # The same placement and resources as the nodes', so that the nodes can run wherever these pods can.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: zdynamo-restore}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: zdynamo-restore}
      containers:
        - name: restore
          image: zdynamo:latest
          imagePullPolicy: IfNotPresent
          # Waits for the annotation `confirmed`, which the procedure adds once every pod has a machine.
          command:
            - sh
            - -c
            - trap 'exit 1' TERM; until [ -s /annotations/confirmed ]; do sleep 1; done; exec zdynamo "$@"
            - sh
          # To restore an older backup, replace /backups with its directory.
          args: [restore, /backups, zdynamo-ORDINAL, --as, "LABEL", --data, /data, --force]
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: annotations, mountPath: /annotations}
            - {name: backups, mountPath: /backups, readOnly: true}
            - {name: data, mountPath: /data}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
      volumes:
        - name: annotations
          downwardAPI:
            items: [{path: confirmed, fieldRef: {fieldPath: "metadata.annotations['confirmed']"}}]
        - name: backups
          persistentVolumeClaim: {claimName: zdynamo-backups}
        - name: data
          persistentVolumeClaim: {claimName: data-zdynamo-ORDINAL}
