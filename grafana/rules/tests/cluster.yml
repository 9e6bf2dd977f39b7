# Each alert of the group polyraft-cluster is seen to fire where it is meant, nowhere else, and not too early.
rule_files: [../polyraft-alerts.yml, ../polyraft-recording.yml]
evaluation_interval: 1m
tests:
  # PolyraftGroupsWithoutQuorum: one alert, though two nodes see it; in another cluster it passes in time
  - interval: 1m
    input_series:
      - {series: 'polyraft_cluster_groups_without_quorum{cluster="demo", node="1"}', values: '0x4 2x40'}
      - {series: 'polyraft_cluster_groups_without_quorum{cluster="demo", node="2"}', values: '0x4 1x40'}
      - {series: 'polyraft_cluster_groups_without_quorum{cluster="spare", node="1"}', values: '0x4 1 0x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: PolyraftGroupsWithoutQuorum, exp_alerts: []}
      - eval_time: 6m
        alertname: PolyraftGroupsWithoutQuorum
        exp_alerts:
          - exp_labels: {cluster: 'demo', severity: 'critical'}
            exp_annotations:
              summary: '2 groups of demo have no quorum'
              description: 'Most of their voters are down or out of service, as at least one node sees it. They take no writes and answer no linearizable reads.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftGroupsWithoutQuorum.md'
  # PolyraftGroupsRefuseWrites: one alert, though two nodes see it; in another cluster it passes in time
  - interval: 1m
    input_series:
      - {series: 'polyraft_cluster_groups_refusing_writes{cluster="demo", node="1"}', values: '0x4 2x40'}
      - {series: 'polyraft_cluster_groups_refusing_writes{cluster="demo", node="2"}', values: '0x4 1x40'}
      - {series: 'polyraft_cluster_groups_refusing_writes{cluster="spare", node="1"}', values: '0x4 1 0x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: PolyraftGroupsRefuseWrites, exp_alerts: []}
      - eval_time: 6m
        alertname: PolyraftGroupsRefuseWrites
        exp_alerts:
          - exp_labels: {cluster: 'demo', severity: 'critical'}
            exp_annotations:
              summary: '2 groups of demo refuse writes'
              description: 'They have leaders, but too few voters in sync or with space, or leaders that cannot serve.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftGroupsRefuseWrites.md'
  # PolyraftNodeImpaired: the clock of node 1; the link of node 2 returns in time
  - interval: 1m
    input_series:
      - {series: 'polyraft_node_impaired{cluster="demo", node="1", reason="wrong_clock"}', values: '0x4 1x40'}
      - {series: 'polyraft_node_impaired{cluster="demo", node="2", reason="broken_link"}', values: '0x4 1x3 0x40'}
    alert_rule_test:
      - {eval_time: 9m, alertname: PolyraftNodeImpaired, exp_alerts: []}
      - eval_time: 10m
        alertname: PolyraftNodeImpaired
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', reason: 'wrong_clock', severity: 'warning'}
            exp_annotations:
              summary: 'Node 1 of demo is impaired: wrong_clock'
              description: 'It serves worse than it should. Other nodes have taken over where they do better.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftNodeImpaired.md'
  # PolyraftGroupsLackReplicas: one alert, though two nodes see it; in another cluster it passes in time
  - interval: 1m
    input_series:
      - {series: 'polyraft_cluster_groups_lacking_replicas{cluster="demo", node="1"}', values: '0x4 2x40'}
      - {series: 'polyraft_cluster_groups_lacking_replicas{cluster="demo", node="2"}', values: '0x4 1x40'}
      - {series: 'polyraft_cluster_groups_lacking_replicas{cluster="spare", node="1"}', values: '0x4 1x14 0x40'}
    alert_rule_test:
      - {eval_time: 19m, alertname: PolyraftGroupsLackReplicas, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftGroupsLackReplicas
        exp_alerts:
          - exp_labels: {cluster: 'demo', severity: 'warning'}
            exp_annotations:
              summary: '2 groups of demo lack live replicas'
              description: 'They have had fewer live voters than they should for a quarter of an hour. Another failure may cost them their quorum.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftGroupsLackReplicas.md'
  # PolyraftNodeFenced: node 1, after five minutes
  - interval: 1m
    input_series:
      - {series: 'polyraft_node_fenced{cluster="demo", node="1"}', values: '0x4 1x40'}
      - {series: 'polyraft_node_fenced{cluster="demo", node="2"}', values: '0x45'}
    alert_rule_test:
      - {eval_time: 5m, alertname: PolyraftNodeFenced, exp_alerts: []}
      - eval_time: 6m
        alertname: PolyraftNodeFenced
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical'}
            exp_annotations:
              summary: 'Node 1 of demo is fenced'
              description: 'Its data directory is an older copy, or it bootstrapped a second cluster. It serves nothing until an operator acts.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftNodeFenced.md'
  # PolyraftReplicaDiverged: node 1, after five minutes
  - interval: 1m
    input_series:
      - {series: 'polyraft_replicas_diverged{cluster="demo", node="1"}', values: '0x4 2x40'}
      - {series: 'polyraft_replicas_diverged{cluster="demo", node="2"}', values: '0x45'}
    alert_rule_test:
      - {eval_time: 5m, alertname: PolyraftReplicaDiverged, exp_alerts: []}
      - eval_time: 6m
        alertname: PolyraftReplicaDiverged
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical'}
            exp_annotations:
              summary: '2 replicas on node 1 of demo have diverged'
              description: 'Their committed logs contradict those of their leaders, or their rows differ from those of most voters. They are out of service and keep their data.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftReplicaDiverged.md'
  # PolyraftReplicasDiffer: for an hour
  - interval: 1m
    input_series:
      - {series: 'polyraft_replica_differences_total{cluster="demo", node="1"}', values: '0x4 1x80'}
      - {series: 'polyraft_replica_differences_total{cluster="demo", node="2"}', values: '0x85'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PolyraftReplicasDiffer, exp_alerts: []}
      - eval_time: 7m
        alertname: PolyraftReplicasDiffer
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical'}
            exp_annotations:
              summary: 'Node 1 of demo has found replicas that differ'
              description: 'Reads may have been wrong. Unless most voters agree, all replicas still serve.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftReplicasDiffer.md'
      - {eval_time: 70m, alertname: PolyraftReplicasDiffer, exp_alerts: []}
  # PolyraftBackupOld: one node of the other cluster knows of a later backup
  - interval: 4m
    input_series:
      - {series: 'polyraft_backup_timestamp_seconds{cluster="demo", node="1"}', values: '0x800'}
      - {series: 'polyraft_backup_timestamp_seconds{cluster="spare", node="1"}', values: '0x800'}
      - {series: 'polyraft_backup_timestamp_seconds{cluster="spare", node="2"}', values: '0x360 86400x440'}
    alert_rule_test:
      - {eval_time: 49h, alertname: PolyraftBackupOld, exp_alerts: []}
      - eval_time: 51h
        alertname: PolyraftBackupOld
        exp_alerts:
          - exp_labels: {cluster: 'demo', severity: 'warning'}
            exp_annotations:
              summary: 'demo has no complete backup of the last two days'
              description: 'If most of its disks are lost, so is what was written since the last one.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftBackupOld.md'
