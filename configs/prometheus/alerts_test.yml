# Run with: promtool test rules configs/prometheus/alerts_test.yml

rule_files: [alerts.yml]
evaluation_interval: 15s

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

  - name: owners that started empty page until their disks return
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x10}
      - {series: 'zdynamo_partitions_emptied{instance="a"}', values: 0 9x4 0x4}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="ZdynamoStartedEmpty", severity="page"}', value: 1}
      - expr: *firing
        eval_time: 8m
        exp_samples: []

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

  - name: a member whose target disappears opens a ticket until it is removed
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x20}
      - {series: 'up{job="zdynamo", instance="b"}', values: 1x5 stale}
      - {series: 'zdynamo_node_info{instance="b", node="b"}', values: 1x5 stale}
      - {series: 'zdynamo_member_alive{instance="a", member="b"}', values: 1x5 0x9 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="ZdynamoMemberMissing", severity="ticket"}', value: 1}
      - expr: *firing
        eval_time: 16m
        exp_samples: []

  - name: a running member that is not scraped opens a ticket
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x5}
      - {series: 'zdynamo_member_alive{instance="a", member="b"}', values: 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="ZdynamoMemberMissing", severity="ticket"}', value: 1}

  - name: two members that stay down page, even without their targets
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x5}
      - {series: 'zdynamo_members{instance="a", state="down"}', values: 0 2x4}
      - {series: 'zdynamo_member_alive{instance="a", member="b"}', values: 1 0x4}
      - {series: 'zdynamo_member_alive{instance="a", member="c"}', values: 1 0x4}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="ZdynamoMembersDown", severity="page"}', value: 1}

  - name: new pods that take three minutes to respond do not page
    interval: 15s
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x60}
      - {series: 'up{job="zdynamo", instance="b"}', values: _x20 0x12 1x28}
      - {series: 'up{job="zdynamo", instance="c"}', values: _x20 0x12 1x28}
    promql_expr_test:
      - expr: &paged group by (alertname) (count_over_time(ALERTS{alertstate="firing", severity="page"}[1h]))
        eval_time: 15m
        exp_samples: []

  - name: pods that never join or have left do not page
    interval: 15s
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x60}
      - {series: 'up{job="zdynamo", instance="b"}', values: _x20 0x40}
      - {series: 'up{job="zdynamo", instance="c"}', values: _x20 0x40}
      - {series: 'up{job="zdynamo", instance="d"}', values: 1x20 0x39}
      - {series: 'up{job="zdynamo", instance="e"}', values: 1x20 0x39}
      - {series: 'zdynamo_node_info{instance="a"}', values: 1x60}
      - {series: 'zdynamo_members{instance="a", state="alive"}', values: 1x60}
    promql_expr_test:
      - expr: *paged
        eval_time: 15m
        exp_samples: []

  - name: two new members that stop responding page
    interval: 15s
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x60}
      - {series: 'up{job="zdynamo", instance="b"}', values: _x20 1 0x39}
      - {series: 'up{job="zdynamo", instance="c"}', values: _x20 1 0x39}
      - {series: 'zdynamo_node_info{instance="a"}', values: 1x60}
      - {series: 'zdynamo_members{instance="a", state="alive"}', values: 1x19 3x40}
    promql_expr_test:
      - expr: *paged
        eval_time: 6m30s
        exp_samples:
          - {labels: '{alertname="ZdynamoNodesGone"}', value: 1}

  - name: the last failed scrapes of deleted pods do not page
    interval: 15s
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x60}
      - {series: 'up{job="zdynamo", instance="b"}', values: 1x20 0x2 stale}
      - {series: 'up{job="zdynamo", instance="c"}', values: 1x20 0x2 stale}
    promql_expr_test:
      - expr: *paged
        eval_time: 15m
        exp_samples: []

  - name: a new pod that starts while two members restart does not page
    interval: 15s
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x60}
      - {series: 'zdynamo_members{instance="d", state="down"}', values: _x20 2x2 0x37}
      - {series: 'zdynamo_member_alive{instance="d", member="b"}', values: _x20 0x2 1x37}
      - {series: 'zdynamo_member_alive{instance="d", member="c"}', values: _x20 0x2 1x37}
    promql_expr_test:
      - expr: *paged
        eval_time: 15m
        exp_samples: []

  - name: a crash loop opens a ticket, but the three restarts of a key rotation do not
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x11}
      - {series: 'zdynamo_uptime_seconds{instance="a"}', values: 900 5 65 5 65 5 65 5 65 5 65 5}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples: []
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="ZdynamoNodeRestarting", severity="ticket"}', value: 1}

  - name: restarting one zone directly after another fires nothing
    interval: 15s
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x80}
      - {series: 'up{job="zdynamo", instance="b"}', values: 1x4 0x2 1x80}
      - {series: 'up{job="zdynamo", instance="c"}', values: 1x4 0x2 1x80}
      - {series: 'up{job="zdynamo", instance="d"}', values: 1x7 0x2 1x80}
      - {series: 'up{job="zdynamo", instance="e"}', values: 1x7 0x2 1x80}
      - {series: 'zdynamo_member_alive{instance="a", member="b"}', values: 1x4 0x2 1x80}
      - {series: 'zdynamo_member_alive{instance="a", member="c"}', values: 1x4 0x2 1x80}
      - {series: 'zdynamo_member_alive{instance="a", member="d"}', values: 1x7 0x2 1x80}
      - {series: 'zdynamo_member_alive{instance="a", member="e"}', values: 1x7 0x2 1x80}
      - {series: 'zdynamo_node_info{instance="b", node="b"}', values: 1x4 stale _x2 1x80}
      - {series: 'zdynamo_node_info{instance="c", node="c"}', values: 1x4 stale _x2 1x80}
      - {series: 'zdynamo_node_info{instance="d", node="d"}', values: 1x7 stale _x2 1x80}
      - {series: 'zdynamo_node_info{instance="e", node="e"}', values: 1x7 stale _x2 1x80}
      - {series: 'zdynamo_members{instance="a", state="down"}', values: 0x4 2x5 0x80}
      - {series: 'zdynamo_uptime_seconds{instance="b"}', values: 900+15x4 stale _x2 1+15x80}
      - {series: 'zdynamo_hints_refused_total{instance="b"}', values: 0x4 stale _x2 7x80}
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 20m
        exp_samples: []

  - name: faults of the network, the clock and the configuration fire once they last
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x20}
      - {series: 'zdynamo_members{instance="a", state="unreachable"}', values: 0x9 1x10}
      - {series: 'zdynamo_peer_slow{instance="a", peer_name="b"}', values: 0x9 1x10}
      - {series: 'zdynamo_clock_state{instance="a", state="confirmed"}', values: 1x9 0x10}
      - {series: 'zdynamo_clock_state{instance="a", state="skewed"}', values: 0x9 1x10}
      - {series: 'zdynamo_buckets_differ{instance="a"}', values: 0x9 1x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="ZdynamoMemberUnreachable", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoPeerSlow", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoClockWrong", severity="page"}', value: 1}
          - {labels: '{alertname="ZdynamoConfigurationsDiffer", severity="ticket"}', value: 1}

  - name: an overload opens tickets, and missed quorums page
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x40}
      - {series: 'zdynamo_requests_total{instance="a", outcome="overloaded"}', values: 0x19 0+600x20}
      - {series: 'zdynamo_requests_total{instance="a", outcome="quorum_not_met"}', values: 0x19 0+60x20}
      - {series: 'zdynamo_loop_turn_seconds_sum{instance="a"}', values: 0+30x19 600+58x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="ZdynamoOverloaded", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoLoopBusy", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoQuorumMissed", severity="page"}', value: 1}

  - name: lasting denials open one ticket, but a burst and Redis health checks open none
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x20}
      - {series: 'zdynamo_requests_rejected_total{instance="a", why="denied"}', values: 0x2 500x8 500+6000x8}
      - {series: 'zdynamo_requests_rejected_total{instance="b", why="denied"}', values: 0x11 0+6000x8}
      - {series: 'zdynamo_requests_total{instance="b", kind="other", outcome="refused"}', values: 0x11 0+6000x8}
      - {series: 'zdynamo_redis_commands_total{instance="a", command="ping", outcome="denied"}', values: 0+600x20}
    promql_expr_test:
      - expr: count(count_over_time(ALERTS{alertstate="firing"}[12m]))
        eval_time: 12m
        exp_samples: []
      - expr: *firing
        eval_time: 17m
        exp_samples:
          - {labels: '{alertname="ZdynamoRequestsDenied", severity="ticket"}', value: 1}

  - name: a full disk pages, and its consequences open tickets
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x30}
      - {series: 'zdynamo_store_free_bytes{instance="a"}', values: 3000000000x9 200000000x20}
      - {series: 'zdynamo_records_refused_total{instance="a"}', values: 0x9 0+60x20}
      - {series: 'zdynamo_rebalance_lacks_space{instance="a"}', values: _x10 1x20}
      - {series: 'zdynamo_partitions_differing_seconds{instance="a"}', values: 0x9 0+60x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="ZdynamoDiskNearlyFull", severity="page"}', value: 1}
          - {labels: '{alertname="ZdynamoRecordsRefused", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoRebalanceStuck", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoReplicasDiffer", severity="ticket"}', value: 1}

  - name: a recovery and a handoff that do not finish open tickets
    interval: 1m
    input_series:
      - {series: 'up{job="zdynamo", instance="a"}', values: 1x61}
      - {series: 'zdynamo_partitions_recovering{instance="a"}', values: 12x61}
      - {series: 'zdynamo_hints_held_seconds{instance="a", target_name="b"}', values: 0+60x61}
      - {series: 'zdynamo_hints_refused_total{instance="a"}', values: 0x39 0+60x21}
    promql_expr_test:
      - expr: *firing
        eval_time: 29m
        exp_samples: []
      - expr: *firing
        eval_time: 61m
        exp_samples:
          - {labels: '{alertname="ZdynamoRecovering", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoHintsStay", severity="ticket"}', value: 1}
          - {labels: '{alertname="ZdynamoHintsRefused", severity="ticket"}', value: 1}
