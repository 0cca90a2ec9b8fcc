# Three nodes on one machine, with Prometheus and Grafana, for evaluation.
# See "Compose" in docs/operations/deploy.md for the commands.
#
# HTTP is at http://localhost:7403, 7413 and 7423, Prometheus at http://localhost:9090, Grafana at http://localhost:3000.
# Redis is at redis://localhost:7404, 7414 and 7424.
# Native clients, and Redis clients that use a:6379, b:6379 and c:6379 as sentinels, must run inside the network, where
# the node names resolve.

name: zdynamo

x-node: &node
  image: zdynamo
  build:
    context: ../..
    dockerfile: configs/deploy/Dockerfile
  restart: unless-stopped
  stop_grace_period: 15s
  mem_limit: 2g

x-environment: &environment
  ZDYNAMO_NODE_BIND: "*"
  # Traffic is unencrypted. The network is private, and ports are published only on loopback.
  # A node without a key rejects foreign Host names, so a web site cannot reach it through your browser.
  ZDYNAMO_NODE_INSECURE: "true"
  # All nodes share this list. The first seed bootstraps the cluster if no other responds.
  ZDYNAMO_CLUSTER_SEEDS: a:7400,b:7400,c:7400
  # Accept writes only after all three nodes have joined, so that every key has three replicas.
  ZDYNAMO_CLUSTER_MIN_MEMBERS: "3"
  ZDYNAMO_NODE_REDIS_PORT: "6379"
  ZDYNAMO_REDIS_GATEWAYS: a:6379,b:6379,c:6379
  ZDYNAMO_LOG_FORMAT: json

services:
  a:
    <<: *node
    hostname: a
    environment:
      <<: *environment
      ZDYNAMO_NODE_NAME: a
      ZDYNAMO_NODE_HOST: a
    ports: ["127.0.0.1:7403:7403", "127.0.0.1:7404:6379"]
    volumes: ["data-a:/data"]

  b:
    <<: *node
    hostname: b
    environment:
      <<: *environment
      ZDYNAMO_NODE_NAME: b
      ZDYNAMO_NODE_HOST: b
    ports: ["127.0.0.1:7413:7403", "127.0.0.1:7414:6379"]
    volumes: ["data-b:/data"]

  c:
    <<: *node
    hostname: c
    environment:
      <<: *environment
      ZDYNAMO_NODE_NAME: c
      ZDYNAMO_NODE_HOST: c
    ports: ["127.0.0.1:7423:7403", "127.0.0.1:7424:6379"]
    volumes: ["data-c:/data"]

  prometheus:
    image: prom/prometheus:v2.53.0
    volumes:
      - ../prometheus:/etc/prometheus:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]

  grafana:
    image: grafana/grafana:11.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Admin
      # Redirect every Host name but localhost, because a data source could relay a web site's requests to the nodes.
      GF_SERVER_ENFORCE_DOMAIN: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /dashboards/zdynamo.json
    volumes:
      - ./grafana:/etc/grafana/provisioning:ro
      - ../grafana:/dashboards:ro
    ports: ["127.0.0.1:3000:3000"]

volumes:
  data-a:
  data-b:
  data-c:
  prometheus:
