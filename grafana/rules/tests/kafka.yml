# Each alert of the group polyraft-kafka fires for its cause, and not too early. The cluster "spare" has what must not count.
rule_files: [../polyraft-recording.yml, ../polyraft-alerts.yml]
evaluation_interval: 1m
group_eval_order: [polyraft-recording, polyraft-kafka]
tests:
  # PolyraftKafkaDiskFull: a disk that is full for a moment does not count
  - interval: 1m
    input_series:
      - {series: 'polyraft_kafka_disk_full{cluster="demo", node="1"}', values: '0x4 1x20'}
      - {series: 'polyraft_kafka_disk_full{cluster="spare", node="1"}', values: '0x4 1 0x20'}
    alert_rule_test:
      - {eval_time: 5m, alertname: PolyraftKafkaDiskFull, exp_alerts: []}
      - eval_time: 6m
        alertname: PolyraftKafkaDiskFull
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical'}
            exp_annotations:
              summary: 'The disk of node 1 of demo takes no records'
              description: 'Partitions without enough other voters refuse producers. Consumers, retention and deletions go on.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftKafkaDiskFull.md'
  # PolyraftKafkaRecordsRefused: neither a burst counts, nor errors of consumers, nor a producer's search for the leader
  - interval: 1m
    input_series:
      - {series: 'polyraft_kafka_errors_total{cluster="demo", node="1", api="Produce", error="invalid"}', values: '0x4 60+60x30'}
      - {series: 'polyraft_kafka_errors_total{cluster="spare", node="1", api="Produce", error="sequence"}', values: '0x4 6000x30'}
      - {series: 'polyraft_kafka_errors_total{cluster="spare", node="1", api="Produce", error="not_leader"}', values: '0+600x35'}
      - {series: 'polyraft_kafka_errors_total{cluster="spare", node="1", api="Fetch", error="denied"}', values: '0+600x35'}
    alert_rule_test:
      - {eval_time: 14m, alertname: PolyraftKafkaRecordsRefused, exp_alerts: []}
      - eval_time: 15m
        alertname: PolyraftKafkaRecordsRefused
        exp_alerts:
          - exp_labels: {cluster: 'demo', error: 'invalid', severity: 'warning'}
            exp_annotations:
              summary: 'demo keeps refusing records: invalid'
              description: '1 batches a second get this error. Their producers drop them, or retry until they give up.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftKafkaRecordsRefused.md'
  # PolyraftKafkaRetentionOverdue: a backlog whose segments are removed one by one does not count
  - interval: 1m
    input_series:
      - {series: 'polyraft_kafka_retention_overdue_seconds{cluster="demo", node="1"}', values: '0x4 120+60x20'}
      - {series: 'polyraft_kafka_retention_overdue_seconds{cluster="spare", node="1"}', values: '0x4 120+60x5 0 120+60x5 0x10'}
    alert_rule_test:
      - {eval_time: 14m, alertname: PolyraftKafkaRetentionOverdue, exp_alerts: []}
      - eval_time: 15m
        alertname: PolyraftKafkaRetentionOverdue
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: 'Retention is overdue on node 1 of demo'
              description: 'A partition has held a segment for 12m 0s too long. Its disk space is not freed.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftKafkaRetentionOverdue.md'
  # PolyraftKafkaCompactionOverdue: passes of half an hour do not count
  - interval: 1m
    input_series:
      - {series: 'polyraft_kafka_compaction_overdue_seconds{cluster="demo", node="1"}', values: '0x4 120+60x70'}
      - {series: 'polyraft_kafka_compaction_overdue_seconds{cluster="spare", node="1"}', values: '0+60x30 0+60x30 0+60x30'}
    alert_rule_test:
      - {eval_time: 64m, alertname: PolyraftKafkaCompactionOverdue, exp_alerts: []}
      - eval_time: 65m
        alertname: PolyraftKafkaCompactionOverdue
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: 'Compaction is overdue on node 1 of demo'
              description: 'A partition has needed a pass for 1h 2m 0s. Its replaced records keep their disk space.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftKafkaCompactionOverdue.md'
  # PolyraftKafkaTransactionOpen: transactions of ten minutes, one after the other, do not count
  - interval: 30s
    input_series:
      - {series: 'polyraft_kafka_transaction_oldest_seconds{cluster="demo", node="1"}', values: '0+30x60'}
      - {series: 'polyraft_kafka_transaction_oldest_seconds{cluster="spare", node="1"}', values: '30+30x19 30+30x19 30+30x19'}
    alert_rule_test:
      - {eval_time: 16m, alertname: PolyraftKafkaTransactionOpen, exp_alerts: []}
      - eval_time: 18m
        alertname: PolyraftKafkaTransactionOpen
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: 'Transactions stay open on node 1 of demo'
              description: 'The oldest is open for 18m 0s. Readers of committed records wait for it.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftKafkaTransactionOpen.md'
  # PolyraftKafkaConsumerLagGrowing: a lag that is large and steady, that jumps once, or that rises and falls does not count, and hides no other
  - interval: 1m
    input_series:
      - {series: 'polyraft_kafka_consumer_lag_records{cluster="demo", node="1", consumer_group="billing"}', values: '0x20 1000+1000x40'}
      - {series: 'polyraft_kafka_consumer_lag_records{cluster="demo", node="1", consumer_group="abandoned"}', values: '900000x60'}
      - {series: 'polyraft_kafka_consumer_lag_records{consumer_group="a", cluster="spare", node="1"}', values: '900000x60'}
      - {series: 'polyraft_kafka_consumer_lag_records{consumer_group="a", cluster="spare", node="2"}', values: '0x20 900000x40'}
      - {series: 'polyraft_kafka_consumer_lag_records{consumer_group="a", cluster="spare", node="3"}', values: '0+50000x7 0+50000x7 0+50000x7 0+50000x7 0+50000x7 0+50000x7 0+50000x7 0+50000x7'}
    alert_rule_test:
      - {eval_time: 41m, alertname: PolyraftKafkaConsumerLagGrowing, exp_alerts: []}
      - eval_time: 42m
        alertname: PolyraftKafkaConsumerLagGrowing
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', consumer_group: 'billing', severity: 'warning'}
            exp_annotations:
              summary: 'Consumer group billing at node 1 of demo falls further behind'
              description: 'Its lag grew by 10k records or more in ten minutes. Retention may remove records that it has not read.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftKafkaConsumerLagGrowing.md'
  # PolyraftKafkaGroupsRebalancing: the rebalances of a rollout do not count
  - interval: 1m
    input_series:
      - {series: 'polyraft_kafka_consumer_groups{cluster="demo", node="1", state="rebalancing"}', values: '0x20 1x40'}
      - {series: 'polyraft_kafka_consumer_groups{cluster="spare", node="1", state="rebalancing"}', values: '0x20 1x9 0x30'}
      - {series: 'polyraft_kafka_consumer_groups{cluster="spare", node="1", state="stable"}', values: '5x60'}
    alert_rule_test:
      - {eval_time: 40m, alertname: PolyraftKafkaGroupsRebalancing, exp_alerts: []}
      - eval_time: 41m
        alertname: PolyraftKafkaGroupsRebalancing
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', state: 'rebalancing', severity: 'warning'}
            exp_annotations:
              summary: 'Consumer groups at node 1 of demo keep rebalancing'
              description: 'On average 1 groups are in a rebalance, during which their members may consume nothing.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftKafkaGroupsRebalancing.md'
