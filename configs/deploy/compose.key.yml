# Adds a cluster key to compose.yml. See "Compose" in docs/operations/deploy.md for the commands.

x-secured: &secured
  environment:
    ZDYNAMO_SECURITY_KEYS: /run/secrets/cluster-key
  secrets: [cluster-key]

services:
  a: *secured
  b: *secured
  c: *secured

  prometheus:
    command: [--config.file=/etc/prometheus/prometheus.key.yml, --storage.tsdb.path=/prometheus]
    secrets: [metrics-token]

secrets:
  cluster-key:
    file: cluster.key
  metrics-token:
    file: metrics.token
