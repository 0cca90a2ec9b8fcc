# Scrapes the nodes with the Prometheus Operator. /metrics requires a token: see the deployment guide.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: zdynamo
  labels: {app: zdynamo}
spec:
  # The alert rules expect job="zdynamo".
  jobLabel: app
  selector:
    matchLabels: {app: zdynamo}
  podMetricsEndpoints:
    - port: http
      authorization:
        credentials: {name: zdynamo-metrics, key: token}
