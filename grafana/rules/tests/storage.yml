# Each alert of the group polyraft-storage is seen to fire for the node that is meant, for no other, and not too early.
rule_files: [../polyraft-alerts.yml, ../polyraft-recording.yml]
evaluation_interval: 1m
tests:
  # PolyraftFsyncSlow: all take up to 0.8 s at node 1, and a tenth at node 2
  - interval: 1m
    input_series:
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="1", le="0.1"}', values: '0+0x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="1", le="0.8"}', values: '0+60x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="1", le="+Inf"}', values: '0+60x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="2", le="0.1"}', values: '0+60x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="2", le="0.8"}', values: '0+60x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="2", le="+Inf"}', values: '0+60x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: PolyraftFsyncSlow, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftFsyncSlow
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: 'The disk of node 1 of demo syncs slowly'
              description: 'The 99th percentile of a sync of the journal is 793ms.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftFsyncSlow.md'
  # PolyraftFsyncVerySlow: all take up to 2 s at node 1, and a tenth at node 2
  - interval: 1m
    input_series:
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="1", le="0.1"}', values: '0+0x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="1", le="2"}', values: '0+60x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="1", le="+Inf"}', values: '0+60x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="2", le="0.1"}', values: '0+60x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="2", le="2"}', values: '0+60x60'}
      - {series: 'polyraft_log_sync_duration_seconds_bucket{cluster="demo", node="2", le="+Inf"}', values: '0+60x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: PolyraftFsyncVerySlow, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftFsyncVerySlow
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical'}
            exp_annotations:
              summary: 'The disk of node 1 of demo syncs very slowly'
              description: 'The 99th percentile of a sync of the journal is 1.981s: leaders lose their groups.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftFsyncVerySlow.md'
  # PolyraftLogCommitSlow: all take up to half a second at node 1, and a tenth at node 2
  - interval: 1m
    input_series:
      - {series: 'polyraft_log_commit_duration_seconds_bucket{cluster="demo", node="1", le="0.1"}', values: '0+0x60'}
      - {series: 'polyraft_log_commit_duration_seconds_bucket{cluster="demo", node="1", le="0.5"}', values: '0+60x60'}
      - {series: 'polyraft_log_commit_duration_seconds_bucket{cluster="demo", node="1", le="+Inf"}', values: '0+60x60'}
      - {series: 'polyraft_log_commit_duration_seconds_bucket{cluster="demo", node="2", le="0.1"}', values: '0+60x60'}
      - {series: 'polyraft_log_commit_duration_seconds_bucket{cluster="demo", node="2", le="0.5"}', values: '0+60x60'}
      - {series: 'polyraft_log_commit_duration_seconds_bucket{cluster="demo", node="2", le="+Inf"}', values: '0+60x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: PolyraftLogCommitSlow, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftLogCommitSlow
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: 'Commits of the journal are slow on node 1 of demo'
              description: 'The 99th percentile is 496ms; every proposal waits for one.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftLogCommitSlow.md'
  # PolyraftStateFlushSlow: all take up to 2 s at node 1, and a tenth at node 2
  - interval: 1m
    input_series:
      - {series: 'polyraft_state_flush_duration_seconds_bucket{cluster="demo", node="1", le="0.1"}', values: '0+0x60'}
      - {series: 'polyraft_state_flush_duration_seconds_bucket{cluster="demo", node="1", le="2"}', values: '0+60x60'}
      - {series: 'polyraft_state_flush_duration_seconds_bucket{cluster="demo", node="1", le="+Inf"}', values: '0+60x60'}
      - {series: 'polyraft_state_flush_duration_seconds_bucket{cluster="demo", node="2", le="0.1"}', values: '0+60x60'}
      - {series: 'polyraft_state_flush_duration_seconds_bucket{cluster="demo", node="2", le="2"}', values: '0+60x60'}
      - {series: 'polyraft_state_flush_duration_seconds_bucket{cluster="demo", node="2", le="+Inf"}', values: '0+60x60'}
    alert_rule_test:
      - {eval_time: 9m, alertname: PolyraftStateFlushSlow, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftStateFlushSlow
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: 'Applied state is slow to become durable on node 1 of demo'
              description: 'The 99th percentile of a flush is 1.981s. Nobody waits for it yet, but logs are not compacted before it.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftStateFlushSlow.md'
  # PolyraftDiskStalled: one commit at node 1 does not end
  - interval: 1m
    input_series:
      - {series: 'polyraft_log_commit_age_seconds{cluster="demo", node="1"}', values: '0+10x30'}
      - {series: 'polyraft_log_commit_age_seconds{cluster="demo", node="2"}', values: '4x30'}
    alert_rule_test:
      - {eval_time: 1m, alertname: PolyraftDiskStalled, exp_alerts: []}
      - eval_time: 5m
        alertname: PolyraftDiskStalled
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical'}
            exp_annotations:
              summary: 'The disk of node 1 of demo stands still'
              description: 'A commit of the journal has been under way for 50s. The node gives its leaderships away and acknowledges nothing.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftDiskStalled.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_log_full{cluster="demo", node="1"}', values: '0x4 1x300'}
      - {series: 'polyraft_log_full{cluster="demo", node="2"}', values: '0x300'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PolyraftLogFull, exp_alerts: []}
      - eval_time: 10m
        alertname: PolyraftLogFull
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical'}
            exp_annotations:
              summary: 'There is no room for the journal of node 1 of demo'
              description: 'Its disk or its map is full. The node acknowledges nothing until there is room, and then goes on by itself.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftLogFull.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_keyspaces_nearly_full{cluster="demo", node="1"}', values: '0x4 2x300'}
      - {series: 'polyraft_keyspaces_nearly_full{cluster="demo", node="2"}', values: '0x300'}
    alert_rule_test:
      - {eval_time: 10m, alertname: PolyraftKeyspaceNearlyFull, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftKeyspaceNearlyFull
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: '2 keyspaces on node 1 of demo are nearly full'
              description: 'They have reached four fifths of their quota. Once it is reached, puts are refused.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftKeyspaceNearlyFull.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_keyspaces_full{cluster="demo", node="1"}', values: '0x4 1x300'}
      - {series: 'polyraft_keyspaces_full{cluster="demo", node="2"}', values: '0x300'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PolyraftKeyspaceFull, exp_alerts: []}
      - eval_time: 10m
        alertname: PolyraftKeyspaceFull
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical'}
            exp_annotations:
              summary: '1 keyspaces on node 1 of demo are full'
              description: 'They have reached their quota, and refuse puts until they are compacted.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftKeyspaceFull.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_state_full{cluster="demo", node="1"}', values: '0x4 1x300'}
      - {series: 'polyraft_state_full{cluster="demo", node="2"}', values: '0x300'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PolyraftStateFull, exp_alerts: []}
      - eval_time: 10m
        alertname: PolyraftStateFull
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical'}
            exp_annotations:
              summary: 'There is no room for the state of node 1 of demo'
              description: 'Its disk or its map is full. Keyspaces that are written will soon wait until there is room.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftStateFull.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_storage_failed{cluster="demo", node="1", store="log"}', values: '0x4 1x300'}
      - {series: 'polyraft_storage_failed{cluster="demo", node="2", store="log"}', values: '0x300'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PolyraftStorageFailed, exp_alerts: []}
      - eval_time: 10m
        alertname: PolyraftStorageFailed
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical', store: 'log'}
            exp_annotations:
              summary: 'The log store of node 1 of demo has failed'
              description: 'A commit or sync failed. The process acknowledges nothing more until it is started again.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftStorageFailed.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_storage_used_bytes{cluster="demo", node="1", store="state"}', values: '850x300'}
      - {series: 'polyraft_storage_used_bytes{cluster="demo", node="2", store="state"}', values: '790x300'}
      - {series: 'polyraft_storage_map_limit_bytes{cluster="demo", node="1", store="state"}', values: '1000x300'}
      - {series: 'polyraft_storage_map_limit_bytes{cluster="demo", node="2", store="state"}', values: '1000x300'}
    alert_rule_test:
      - {eval_time: 9m, alertname: PolyraftMapHeadroomLow, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftMapHeadroomLow
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning', store: 'state'}
            exp_annotations:
              summary: 'The state map of node 1 of demo is 85% full'
              description: 'At its limit the store takes nothing more.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftMapHeadroomLow.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_storage_used_bytes{cluster="demo", node="1", store="state"}', values: '960x300'}
      - {series: 'polyraft_storage_used_bytes{cluster="demo", node="2", store="state"}', values: '890x300'}
      - {series: 'polyraft_storage_map_limit_bytes{cluster="demo", node="1", store="state"}', values: '1000x300'}
      - {series: 'polyraft_storage_map_limit_bytes{cluster="demo", node="2", store="state"}', values: '1000x300'}
    alert_rule_test:
      - {eval_time: 9m, alertname: PolyraftMapHeadroomGone, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftMapHeadroomGone
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical', store: 'state'}
            exp_annotations:
              summary: 'The state map of node 1 of demo is 96% full'
              description: 'At its limit the store takes nothing more, which is near.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftMapHeadroomGone.md'
  # PolyraftStorageGrowing: of 900 bytes: 480 in four hours, and 640 in use; or 240
  - interval: 1m
    input_series:
      - {series: 'polyraft_storage_used_bytes{cluster="demo", node="1", store="state"}', values: '0+2x300'}
      - {series: 'polyraft_storage_used_bytes{cluster="demo", node="2", store="state"}', values: '400+1x300'}
      - {series: 'polyraft_storage_map_limit_bytes{cluster="demo", node="1", store="state"}', values: '900x300'}
      - {series: 'polyraft_storage_map_limit_bytes{cluster="demo", node="2", store="state"}', values: '900x300'}
    alert_rule_test:
      - {eval_time: 1m, alertname: PolyraftStorageGrowing, exp_alerts: []}
      - eval_time: 4h10m
        alertname: PolyraftStorageGrowing
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning', store: 'state'}
            exp_annotations:
              summary: 'The state map of node 1 of demo will be full within four hours'
              description: 'If it grows as in the last four hours.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftStorageGrowing.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_journal_bytes{cluster="demo", node="1"}', values: '2500x300'}
      - {series: 'polyraft_journal_bytes{cluster="demo", node="2"}', values: '1900x300'}
      - {series: 'polyraft_journal_limit_bytes{cluster="demo", node="1"}', values: '1000x300'}
      - {series: 'polyraft_journal_limit_bytes{cluster="demo", node="2"}', values: '1000x300'}
    alert_rule_test:
      - {eval_time: 9m, alertname: PolyraftJournalNotCollected, exp_alerts: []}
      - eval_time: 20m
        alertname: PolyraftJournalNotCollected
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: 'The journal of node 1 of demo outgrows its limit'
              description: 'It holds 2.5 times what it should: some replica is away, or state is not flushed, so that nothing may be compacted.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftJournalNotCollected.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_checksum_failures_total{cluster="demo", node="1", store="log"}', values: '0x4 1x300'}
      - {series: 'polyraft_checksum_failures_total{cluster="demo", node="2", store="log"}', values: '0x300'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PolyraftChecksumFailures, exp_alerts: []}
      - eval_time: 10m
        alertname: PolyraftChecksumFailures
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical', store: 'log'}
            exp_annotations:
              summary: 'Damaged data was met in the log store of node 1 of demo'
              description: 'Counted since the process started. A damaged group is out of service on this node until a majority of its other replicas replaces it.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftChecksumFailures.md'
  - interval: 1m
    input_series:
      - {series: 'polyraft_storage_short{cluster="demo", node="1", store="state"}', values: '0x4 1x300'}
      - {series: 'polyraft_storage_short{cluster="demo", node="2", store="state"}', values: '0x300'}
    alert_rule_test:
      - {eval_time: 4m, alertname: PolyraftStorageShort, exp_alerts: []}
      - eval_time: 10m
        alertname: PolyraftStorageShort
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'critical', store: 'state'}
            exp_annotations:
              summary: 'The state store of node 1 of demo is short of space'
              description: 'Its disk or its map is nearly full. The node refuses puts and records; deletions and compactions go on.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftStorageShort.md'
  # PolyraftHistoryNotCompacted: it only grows at node 1, is compacted after an hour at node 2, and stands still at node 3
  - interval: 1m
    input_series:
      - {series: 'polyraft_history_revisions{cluster="demo", node="1"}', values: '0+10000x150'}
      - {series: 'polyraft_history_revisions{cluster="demo", node="2"}', values: '0+10000x66 600000+10000x83'}
      - {series: 'polyraft_history_revisions{cluster="demo", node="3"}', values: '500000x150'}
    alert_rule_test:
      - {eval_time: 95m, alertname: PolyraftHistoryNotCompacted, exp_alerts: []}
      - eval_time: 120m
        alertname: PolyraftHistoryNotCompacted
        exp_alerts:
          - exp_labels: {cluster: 'demo', node: '1', severity: 'warning'}
            exp_annotations:
              summary: 'Nobody compacts a keyspace on node 1 of demo'
              description: 'Its history has 1.2M revisions, and has only grown for hours.'
              runbook_url: 'https://runbooks.example/polyraft/PolyraftHistoryNotCompacted.md'
