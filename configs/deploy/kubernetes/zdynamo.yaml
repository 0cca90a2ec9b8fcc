# Three nodes on Kubernetes. See docs/operations/kubernetes.md for the required edits and the commands.

# Stable DNS names, such as zdynamo-0.zdynamo, that the nodes advertise.
apiVersion: v1
kind: Service
metadata:
  name: zdynamo
  labels: {app: zdynamo}
spec:
  clusterIP: None
  # Nodes have to find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: zdynamo}
  ports:
    - {name: clients, port: 7400}
    - {name: peers, port: 7401}
    - {name: gossip, port: 7402}
    - {name: http, port: 7403}
    - {name: redis, port: 6379}
---
# Balances HTTP requests over the ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: zdynamo-http
  labels: {app: zdynamo}
spec:
  selector: {app: zdynamo}
  ports:
    - {name: http, port: 7403, targetPort: http}
---
# Balances Redis connections over the ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: zdynamo-redis
  labels: {app: zdynamo}
spec:
  selector: {app: zdynamo}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# Allows one eviction at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: zdynamo
  labels: {app: zdynamo}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: zdynamo}
---
# Only nodes may use the peer and gossip ports. Pods with the client label, in any namespace, may use the others, so also
# label Prometheus and ingress controllers. The network plugin must enforce policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: zdynamo
  labels: {app: zdynamo}
spec:
  podSelector:
    matchLabels: {app: zdynamo}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: zdynamo}
    - from:
        - podSelector:
            matchLabels: {zdynamo-client: "true"}
          namespaceSelector: {}
      ports: [{port: clients}, {port: http}, {port: redis}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: zdynamo
  labels: {app: zdynamo}
spec:
  serviceName: zdynamo
  # Raise at any time. Before lowering, run zdynamo leave for the last pods. Otherwise the remaining pods are ready, but
  # some partitions lose their voting majority until you raise it again.
  replicas: 3
  # Start pods in parallel, because none is ready until all have joined.
  podManagementPolicy: Parallel
  # Update one pod at a time, waiting for each to become ready.
  updateStrategy: {type: RollingUpdate}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app: zdynamo}
  template:
    metadata:
      labels: {app: zdynamo}
    spec:
      # Otherwise Kubernetes sets variables such as ZDYNAMO_HTTP_PORT, which resemble settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # Includes the preStop hook.
      terminationGracePeriodSeconds: 35
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: zdynamo}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: zdynamo}
      containers:
        - name: zdynamo
          image: zdynamo:latest
          imagePullPolicy: IfNotPresent
          # To configure buckets, mount a file from a ConfigMap and use [start, --config, /etc/zdynamo/node.toml].
          args: [start]
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: ZDYNAMO_NODE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: ZDYNAMO_NODE_HOST
              value: $(ZDYNAMO_NODE_NAME).zdynamo.$(POD_NAMESPACE).svc
            # Supports IPv4, IPv6 and dual-stack pods.
            - name: ZDYNAMO_NODE_BIND
              value: "*"
            # From the secret zdynamo-key: kubectl create secret generic zdynamo-key --from-file=cluster.key
            - name: ZDYNAMO_SECURITY_KEYS
              value: /etc/zdynamo/key/cluster.key
            # From the secret zdynamo-tls, for HTTPS and Redis. A node loads a renewed certificate without a restart.
            - name: ZDYNAMO_SECURITY_HTTP_CERTIFICATE
              value: /etc/zdynamo/tls/tls.crt
            - name: ZDYNAMO_SECURITY_HTTP_CERTIFICATE_KEY
              value: /etc/zdynamo/tls/tls.key
            # Remove these two variables if no application uses the Redis protocol.
            - name: ZDYNAMO_NODE_REDIS_PORT
              value: "6379"
            # Sentinel clients are sent to the first healthy one.
            - name: ZDYNAMO_REDIS_GATEWAYS
              value: "zdynamo-0.zdynamo.$(POD_NAMESPACE).svc:6379,\
                zdynamo-1.zdynamo.$(POD_NAMESPACE).svc:6379,\
                zdynamo-2.zdynamo.$(POD_NAMESPACE).svc:6379"
            # The pod's zone label, if Kubernetes sets one. Without it, replica placement ignores zones, which is
            # harmless for three nodes.
            - name: ZDYNAMO_NODE_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # All nodes share this list. The first seed bootstraps the cluster if no other responds.
            - name: ZDYNAMO_CLUSTER_SEEDS
              value: "zdynamo-0.zdynamo.$(POD_NAMESPACE).svc:7400,\
                zdynamo-1.zdynamo.$(POD_NAMESPACE).svc:7400,\
                zdynamo-2.zdynamo.$(POD_NAMESPACE).svc:7400"
            # The initial value of replicas.
            - name: ZDYNAMO_CLUSTER_MIN_MEMBERS
              value: "3"
            - name: ZDYNAMO_LOG_FORMAT
              value: json
          ports:
            - {name: clients, containerPort: 7400}
            - {name: peers, containerPort: 7401}
            - {name: gossip, containerPort: 7402}
            - {name: http, containerPort: 7403}
            - {name: redis, containerPort: 6379}
          # Services still send new connections to a deleted pod for a moment, and a node refuses them after SIGTERM.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          # Allows time to open a large store.
          startupProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            # Six hours, because the salvage of a damaged store copies all data before the node responds.
            failureThreshold: 4320
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            # A restarted node can pass this probe before it has reached its peers, so updates and evictions must wait
            # longer. initialDelaySeconds would elapse while the store opens, and evictions ignore minReadySeconds.
            successThreshold: 4
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: key, mountPath: /etc/zdynamo/key, readOnly: true}
            - {name: tls, mountPath: /etc/zdynamo/tls, readOnly: true}
      volumes:
        - name: key
          secret: {secretName: zdynamo-key, defaultMode: 0440}
        - name: tls
          secret: {secretName: zdynamo-tls, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
