# prometheus.yml for a cluster with a key. Create the token with: zdynamo token metrics --key cluster.key

global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: zdynamo
    authorization:
      credentials_file: /run/secrets/metrics-token
    static_configs:
      - targets: ["a:7403", "b:7403", "c:7403"]
