# Scrapes every node at five-second intervals (Prometheus 2.40 or later). Set each target to a node's HOST:HTTP_PORT.

global:
  scrape_interval: 5s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: zdynamo
    static_configs:
      - targets: ["a:7403", "b:7403", "c:7403"]
