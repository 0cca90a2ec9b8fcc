# Adds a cluster key to compose.yml. See "Compose" in docs/operations/deploy.md for the commands.

# The secrets keep their owner and mode in a container, whose user reads them as a member of their group.
x-groups: &groups ["${SECRETS_GROUP:?set it to the numeric group of the files in secrets/}"]

x-secured: &secured
  environment:
    ZDYNAMO_SECURITY_KEYS: /run/secrets/cluster-key
  secrets: [cluster-key]
  group_add: *groups

services:
  a: *secured
  b: *secured
  c: *secured

  prometheus:
    command: [--config.file=/etc/prometheus/prometheus.key.yml, --storage.tsdb.path=/prometheus]
    secrets: [metrics-token]
    group_add: *groups

secrets:
  cluster-key:
    file: secrets/cluster.key
  metrics-token:
    file: secrets/metrics.token
