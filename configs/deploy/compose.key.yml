# Adds a cluster key to compose.yml. The containers' users must be able to read both secrets, so keep the clone in a
# private directory. Run from the repository root:
#
#     zdynamo keygen configs/deploy/cluster.key
#     zdynamo token metrics --key configs/deploy/cluster.key > configs/deploy/metrics.token
#     chmod 644 configs/deploy/cluster.key configs/deploy/metrics.token
#     docker compose -f configs/deploy/compose.yml -f configs/deploy/compose.key.yml up --build
#
# Every client then needs a token:
#
#     export ZDYNAMO_TOKEN=$(zdynamo token me --key configs/deploy/cluster.key --write '*')
#     docker compose -f configs/deploy/compose.yml exec -e ZDYNAMO_TOKEN="$ZDYNAMO_TOKEN" a zdynamo put greeting hello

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
