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
