# This alert waits for a day, so its test takes longer steps than those of storage.yml.
rule_files: [../polyraft-alerts.yml]
evaluation_interval: 10m
tests:
  # PolyraftScrubOverdue: rounds stop at node 1; node 2 restarts before its first one ends; node 3 restarts after a long one
  - interval: 10m
    input_series:
      - {series: 'polyraft_scrub_up_to_date{cluster="demo", node="1"}', values: '1x5 0x160'}
      - {series: 'polyraft_scrub_up_to_date{cluster="demo", node="2", instance="a"}', values: '0x70 stale'}
      - {series: 'polyraft_scrub_up_to_date{cluster="demo", node="2", instance="b"}', values: '_x73 0x90'}
      - {series: 'polyraft_scrub_up_to_date{cluster="demo", node="3"}', values: '0x100 1 stale 0x60'}
    alert_rule_test:
      - {eval_time: 23h, alertname: PolyraftScrubOverdue, exp_alerts: []}
      - eval_time: 26h
        alertname: PolyraftScrubOverdue
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: 'The scrub of node 1 of demo is overdue'
              description: 'A round has been due for a day. Damage in cold data stays unnoticed, perhaps until no good copy is left.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftScrubOverdue.md'
          - exp_labels: {cluster: 'demo', node: '2', severity: 'warning'}
            exp_annotations:
              summary: 'The scrub of node 2 of demo is overdue'
              description: 'A round has been due for a day. Damage in cold data stays unnoticed, perhaps until no good copy is left.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftScrubOverdue.md'
