# Scrapes the nodes with the Prometheus Operator. /metrics requires a token, so prometheus.io/scrape annotations do not work.
#
#     kubectl create secret generic -n NAMESPACE zdynamo-metrics --from-literal=token="$(zdynamo token metrics --key cluster.key)"
#     kubectl apply -n NAMESPACE -f configs/deploy/kubernetes/monitor.yaml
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
