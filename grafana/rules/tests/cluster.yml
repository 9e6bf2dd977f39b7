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
              description: 'Their committed logs contradict those of their leaders, so acknowledged writes may be lost. They are out of service and keep their data.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftReplicaDiverged.md'
