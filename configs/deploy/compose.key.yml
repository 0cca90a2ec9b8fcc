# Adds a cluster key to compose.yml. Run zdynamo keygen configs/deploy/cluster.key, and then:
#
#     docker compose -f configs/deploy/compose.yml -f configs/deploy/compose.key.yml up
#
# The container user must be able to read the key (chmod 644, in a private directory). Prometheus needs a
# token too: authorization.credentials_file in its scrape_configs.

x-secured: &secured
  environment:
    ZDYNAMO_SECURITY_KEYS: /run/secrets/cluster-key
  secrets: [cluster-key]

services:
  a: *secured
  b: *secured
  c: *secured

secrets:
  cluster-key:
    file: cluster.key
