# Each alert of the group polyraft-topics fires once per cluster, and not too early. In the cluster "spare" its cause passes in time.
rule_files: [../polyraft-alerts.yml, ../polyraft-recording.yml]
evaluation_interval: 1m
tests:
  # PolyraftPartitionsBelowMinimum: by polyraft_partitions_below_min_in_sync
  - interval: 1m
    input_series:
      - {series: 'polyraft_partitions_below_min_in_sync{cluster="demo", node="1"}', values: '0x4 1x70'}
      - {series: 'polyraft_partitions_below_min_in_sync{cluster="demo", node="2"}', values: '0x4 1x70'}
      - {series: 'polyraft_partitions_below_min_in_sync{cluster="spare", node="1"}', values: '0x4 1 0x10'}
    alert_rule_test:
      - {eval_time: 5m, alertname: PolyraftPartitionsBelowMinimum, exp_alerts: []}
      - eval_time: 6m
        alertname: PolyraftPartitionsBelowMinimum
        exp_alerts:
          - exp_labels: {cluster: 'demo', severity: 'critical'}
            exp_annotations:
              summary: '2 partitions of demo refuse writes'
              description: 'They have fewer voters in sync than the minimum of their topic.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftPartitionsBelowMinimum.md'
  # PolyraftReplicasOutOfSync: by polyraft_groups_under_replicated
  - interval: 1m
    input_series:
      - {series: 'polyraft_groups_under_replicated{cluster="demo", node="1"}', values: '0x4 1x70'}
      - {series: 'polyraft_groups_under_replicated{cluster="demo", node="2"}', values: '0x4 1x70'}
      - {series: 'polyraft_groups_under_replicated{cluster="spare", node="1"}', values: '0x4 1x14 0x10'}
      - {series: 'polyraft_learners_out_of_sync{cluster="demo", node="1"}', values: '0x75'}
      - {series: 'polyraft_learners_out_of_sync{cluster="demo", node="2"}', values: '0x75'}
      - {series: 'polyraft_learners_out_of_sync{cluster="spare", node="1"}', values: '0x75'}
    alert_rule_test:
      - {eval_time: 19m, alertname: PolyraftReplicasOutOfSync, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftReplicasOutOfSync
        exp_alerts:
          - exp_labels: {cluster: 'demo', severity: 'warning'}
            exp_annotations:
              summary: 'Replicas of demo are out of sync'
              description: 'Voters or permanent learners have been unreachable or too far behind for a quarter of an hour.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftReplicasOutOfSync.md'
  # PolyraftReplicasOutOfSync: by polyraft_learners_out_of_sync
  - interval: 1m
    input_series:
      - {series: 'polyraft_groups_under_replicated{cluster="demo", node="1"}', values: '0x75'}
      - {series: 'polyraft_groups_under_replicated{cluster="demo", node="2"}', values: '0x75'}
      - {series: 'polyraft_groups_under_replicated{cluster="spare", node="1"}', values: '0x75'}
      - {series: 'polyraft_learners_out_of_sync{cluster="demo", node="1"}', values: '0x4 1x70'}
      - {series: 'polyraft_learners_out_of_sync{cluster="demo", node="2"}', values: '0x4 1x70'}
      - {series: 'polyraft_learners_out_of_sync{cluster="spare", node="1"}', values: '0x4 1x14 0x10'}
    alert_rule_test:
      - {eval_time: 19m, alertname: PolyraftReplicasOutOfSync, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftReplicasOutOfSync
        exp_alerts:
          - exp_labels: {cluster: 'demo', severity: 'warning'}
            exp_annotations:
              summary: 'Replicas of demo are out of sync'
              description: 'Voters or permanent learners have been unreachable or too far behind for a quarter of an hour.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftReplicasOutOfSync.md'
  # PolyraftBalancingPaused: by polyraft_balance_paused
  - interval: 1m
    input_series:
      - {series: 'polyraft_balance_paused{cluster="demo", node="1"}', values: '0x4 1x70'}
      - {series: 'polyraft_balance_paused{cluster="demo", node="2"}', values: '0x4 1x70'}
      - {series: 'polyraft_balance_paused{cluster="spare", node="1"}', values: '0x4 1x59 0x10'}
    alert_rule_test:
      - {eval_time: 64m, alertname: PolyraftBalancingPaused, exp_alerts: []}
      - eval_time: 65m
        alertname: PolyraftBalancingPaused
        exp_alerts:
          - exp_labels: {cluster: 'demo', severity: 'warning'}
            exp_annotations:
              summary: 'Balancing of demo has been paused for an hour'
              description: 'The replicas of a dead node are not replaced, and full disks are not relieved.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftBalancingPaused.md'
  # PolyraftBalancingBlocked: by polyraft_balance_warnings
  - interval: 1m
    input_series:
      - {series: 'polyraft_balance_warnings{cluster="demo", node="1"}', values: '0x4 1x70'}
      - {series: 'polyraft_balance_warnings{cluster="demo", node="2"}', values: '0x4 1x70'}
      - {series: 'polyraft_balance_warnings{cluster="spare", node="1"}', values: '0x4 1x59 0x10'}
    alert_rule_test:
      - {eval_time: 64m, alertname: PolyraftBalancingBlocked, exp_alerts: []}
      - eval_time: 65m
        alertname: PolyraftBalancingBlocked
        exp_alerts:
          - exp_labels: {cluster: 'demo', severity: 'warning'}
            exp_annotations:
              summary: 'The balancer of demo needs an operator'
              description: 'For an hour its plans have left a problem unsolved: a node that is down, a full disk, or a spread that cannot be met.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftBalancingBlocked.md'
  # Too few replicas are a failure of the cluster; a mode that it does not have yet is a mistake of the caller
  - interval: 1m
    input_series:
      - {series: 'polyraft_proposals_total{cluster="demo", node="1", outcome="applied"}', values: '0+60x10'}
      - {series: 'polyraft_proposals_total{cluster="demo", node="1", outcome="not_enough_replicas"}', values: '0+60x10'}
      - {series: 'polyraft_proposals_total{cluster="demo", node="1", outcome="not_replicated"}', values: '0+60x10'}
      - {series: 'polyraft_proposals_total{cluster="demo", node="1", outcome="older_cluster"}', values: '0+60x10'}
    promql_expr_test:
      - expr: round(100 * node:polyraft_proposals:failure_ratio_5m)
        eval_time: 10m
        exp_samples: [{labels: '{cluster="demo", node="1"}', value: 50}]
