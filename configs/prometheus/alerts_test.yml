# Run with: promtool test rules configs/prometheus/alerts_test.yml

rule_files: [alerts.yml]

tests:
  - name: one node down does not page
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 0x5}
      - {series: 'up{job="zdynamo", instance="b"}', values: 1x5}
      - {series: 'up{job="zdynamo", instance="c"}', values: 1x5}
    promql_expr_test:
      - expr: &firing count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="ZdynamoNodeGone", severity="ticket"}', value: 1}

  - name: two nodes down page
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 0x5}
      - {series: 'up{job="zdynamo", instance="b"}', values: 0x5}
      - {series: 'up{job="zdynamo", instance="c"}', values: 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="ZdynamoNodeGone", severity="ticket"}', value: 2}
          - {labels: '{alertname="ZdynamoNodesGone", severity="page"}', value: 1}

  - name: all nodes down page
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 0x5}
      - {series: 'up{job="zdynamo", instance="b"}', values: 0x5}
      - {series: 'up{job="zdynamo", instance="c"}', values: 0x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="ZdynamoNodeGone", severity="ticket"}', value: 3}
          - {labels: '{alertname="ZdynamoNodesGone", severity="page"}', value: 1}
          - {labels: '{alertname="ZdynamoClusterDown", severity="page"}', value: 1}

  - name: targets that disappear from service discovery page
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="ZdynamoClusterDown", severity="page"}', value: 1}

  - name: a missing voting majority pages with its cause
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x15}
      - {series: 'zdynamo_partitions_without_majority{instance="a", why="down"}', values: 256x9 0x5}
      - {series: 'zdynamo_partitions_without_majority{instance="b", why="down"}', values: 0x4 256x4 0x5}
      - {series: 'zdynamo_partitions_without_majority{instance="a", why="incomplete"}', values: 0x9 256x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []  # Only the isolated node a sees no majority.
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="ZdynamoVotersDown", severity="page"}', value: 1}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="ZdynamoVotersIncomplete", severity="page"}', value: 1}

  - name: Redis commands that fail in the cluster open a ticket, and errors of clients do not
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x15}
      - {series: 'zdynamo_redis_commands_total{instance="a", outcome="unavailable"}', values: 0+60x15}
      - {series: 'zdynamo_redis_commands_total{instance="b", outcome="error"}', values: 0+60x15}
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="ZdynamoRedisFailing", severity="ticket"}', value: 1}

  - name: one node that is not ready does not page, but a cluster without a ready node does
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x10}
      - {series: 'zdynamo_ready{instance="a"}', values: 0x10}
      - {series: 'zdynamo_ready{instance="b"}', values: 1x5 0x4}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="ZdynamoNoNodeReady", severity="page"}', value: 1}

  - name: a blocked bucket pages and an isolated Redis port opens a ticket, but a brief creation does neither
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x5}
      - {series: 'zdynamo_buckets_unavailable{instance="a", why="blocked"}', values: 1x5}
      - {series: 'zdynamo_buckets_unavailable{instance="b", why="creating"}', values: 0x4 1}
      - {series: 'zdynamo_redis_isolated{instance="a"}', values: 1x5}
      - {series: 'zdynamo_redis_isolated{instance="b"}', values: 0x5}
      - {series: 'zdynamo_redis_gateways_down{instance="b"}', values: 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="ZdynamoBucketUnavailable", severity="page"}', value: 1}
          - {labels: '{alertname="ZdynamoRedisGatewayDown", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoRedisIsolated", severity="ticket"}', value: 1}

  - name: salvages, a kept store and an overdue scrub open tickets, and a blocked scrub pages
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x10}
      - {series: 'zdynamo_store_recent_salvages{instance="a"}', values: 2x10}
      - {series: 'zdynamo_store_damaged_kept{instance="a"}', values: 1x10}
      - {series: 'zdynamo_scrub_blocked{instance="a"}', values: 1x10}
      - {series: 'zdynamo_scrub_overdue{instance="a"}', values: 1x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="ZdynamoStoreSalvaged", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoDiskFailing", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoDamagedStoreKept", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoStoreDamaged", severity="page"}', value: 1}
          - {labels: '{alertname="ZdynamoScrubOverdue", severity="ticket"}', value: 1}

  - name: replicas that stay on one machine open a ticket
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x30}
      - {series: 'zdynamo_partitions_colocated{instance="a"}', values: 0x15 199x14}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="ZdynamoReplicasShareMachine", severity="ticket"}', value: 1}

  - name: a store whose copy would not fit above the reserve opens a ticket
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x140}
      - {series: 'zdynamo_store_disk_bytes{instance="a"}', values: 10000000000x140}
      - {series: 'zdynamo_store_reserved_bytes{instance="a"}', values: 268435456x140}
      - {series: 'zdynamo_store_free_bytes{instance="a"}', values: 10340000000x70 10330000000x70}
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples: []
      - expr: *firing
        eval_time: 140m
        exp_samples:
          - {labels: '{alertname="ZdynamoSalvageWouldNotFit", severity="ticket"}', value: 1}

  - name: a lasting backlog of reaping opens a ticket
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x20}
      - {series: 'zdynamo_reap_delay_seconds{instance="a", cause="blocked"}', values: 0+60x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="ZdynamoReapingBehind", severity="ticket"}', value: 1}

  - name: a slow disk and repeated write stalls open tickets, but brief ones do not
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x30}
      - {series: 'zdynamo_store_slow{instance="a"}', values: 0x8 1 0x4 1x15}
      - {series: 'zdynamo_store_write_stalls_total{instance="a"}', values: 0x8 1x5 2+1x15}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
        exp_samples: []
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="ZdynamoDiskSlow", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoWritesStalled", severity="ticket"}', value: 1}
