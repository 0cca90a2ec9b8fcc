# Scrapes the nodes with the Prometheus Operator. /metrics requires a token, so prometheus.io/scrape annotations do not work.
# See "Monitor" in docs/operations/kubernetes.md for the commands.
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
      scheme: https
      tlsConfig:
        ca:
          secret: {name: zdynamo-tls, key: ca.crt}
        # Prometheus connects to the pods' IP addresses, which the certificate does not list.
        serverName: zdynamo-http
      authorization:
        credentials: {name: zdynamo-metrics, key: token}
