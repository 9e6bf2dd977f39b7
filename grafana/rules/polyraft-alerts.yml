# Every alert has a page of its own below runbooks/. The last comparison of an expression decides: dashboards
# take their thresholds from it.
groups:
  - name: polyraft-nodes
    rules:
      - alert: PolyraftScrapeMissing
        expr: '(count(up{job="polyraft"}) or vector(0)) < 1'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'Prometheus knows no polyraft node'
          description: 'No target of the job polyraft is configured or discovered: every other alert is blind.'
          runbook_url: https://runbooks.example/polyraft/PolyraftScrapeMissing.md
      - alert: PolyraftNodeDown
        expr: up{job="polyraft"} < 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} cannot be scraped'
          description: 'The admin interface does not answer. Groups go on while a majority of their replicas does; logs grow meanwhile.'
          runbook_url: https://runbooks.example/polyraft/PolyraftNodeDown.md
      - alert: PolyraftNodesInsufficient
        expr: sum by (cluster) (up{job="polyraft"}) - floor(count by (cluster) (up{job="polyraft"}) / 2) < 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Cluster {{ $labels.cluster }} has no majority of nodes'
          description: 'Groups with a replica on every node take no writes and answer no linearizable reads.'
          runbook_url: https://runbooks.example/polyraft/PolyraftNodesInsufficient.md
      - alert: PolyraftNodeRestarting
        expr: changes(polyraft_process_start_timestamp_seconds[15m]) >= 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} keeps restarting'
          description: 'The process started {{ $value }} times in a quarter of an hour.'
          runbook_url: https://runbooks.example/polyraft/PolyraftNodeRestarting.md
  - name: polyraft-cluster
    rules:
      - alert: PolyraftGroupsWithoutQuorum
        expr: max by (cluster) (polyraft_cluster_groups_without_quorum) >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} groups of {{ $labels.cluster }} have no quorum'
          description: 'Most of their voters are down or out of service, as at least one node sees it. They take no writes and answer no linearizable reads.'
          runbook_url: https://runbooks.example/polyraft/PolyraftGroupsWithoutQuorum.md
      - alert: PolyraftGroupsRefuseWrites
        expr: max by (cluster) (polyraft_cluster_groups_refusing_writes) >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} groups of {{ $labels.cluster }} refuse writes'
          description: 'They have leaders, but too few voters in sync or with space, or leaders that cannot serve.'
          runbook_url: https://runbooks.example/polyraft/PolyraftGroupsRefuseWrites.md
      - alert: PolyraftNodeImpaired
        expr: polyraft_node_impaired >= 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} is impaired: {{ $labels.reason }}'
          description: 'It serves worse than it should. Other nodes have taken over where they do better.'
          runbook_url: https://runbooks.example/polyraft/PolyraftNodeImpaired.md
      - alert: PolyraftGroupsLackReplicas
        expr: max by (cluster) (polyraft_cluster_groups_lacking_replicas) >= 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} groups of {{ $labels.cluster }} lack live replicas'
          description: 'They have had fewer live voters than they should for a quarter of an hour. Another failure may cost them their quorum.'
          runbook_url: https://runbooks.example/polyraft/PolyraftGroupsLackReplicas.md
      - alert: PolyraftNodeFenced
        expr: polyraft_node_fenced >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} is fenced'
          description: 'Its data directory is an older copy, or it bootstrapped a second cluster. It serves nothing until an operator acts.'
          runbook_url: https://runbooks.example/polyraft/PolyraftNodeFenced.md
      - alert: PolyraftReplicaDiverged
        expr: polyraft_replicas_diverged >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} replicas on node {{ $labels.node }} of {{ $labels.cluster }} have diverged'
          description: 'Their committed logs contradict those of their leaders, or their rows differ from those of most voters. They are out of service and keep their data.'
          runbook_url: https://runbooks.example/polyraft/PolyraftReplicaDiverged.md
      - alert: PolyraftReplicasDiffer
        expr: increase(polyraft_replica_differences_total[1h]) >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} has found replicas that differ'
          description: 'Reads may have been wrong. Unless most voters agree, all replicas still serve.'
          runbook_url: https://runbooks.example/polyraft/PolyraftReplicasDiffer.md
      - alert: PolyraftBackupOld
        expr: time() - max by (cluster) (polyraft_backup_timestamp_seconds) >= 172800
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.cluster }} has no complete backup of the last two days'
          description: 'If most of its disks are lost, so is what was written since the last one.'
          runbook_url: https://runbooks.example/polyraft/PolyraftBackupOld.md
  - name: polyraft-topics
    rules:
      - alert: PolyraftPartitionsBelowMinimum
        expr: sum by (cluster) (polyraft_partitions_below_min_in_sync) >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} partitions of {{ $labels.cluster }} refuse writes'
          description: 'They have fewer voters in sync than the minimum of their topic.'
          runbook_url: https://runbooks.example/polyraft/PolyraftPartitionsBelowMinimum.md
      - alert: PolyraftReplicasOutOfSync
        expr: sum by (cluster) (polyraft_groups_under_replicated + polyraft_learners_out_of_sync) >= 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Replicas of {{ $labels.cluster }} are out of sync'
          description: 'Voters or permanent learners have been unreachable or too far behind for a quarter of an hour.'
          runbook_url: https://runbooks.example/polyraft/PolyraftReplicasOutOfSync.md
      - alert: PolyraftBalancingPaused
        expr: max by (cluster) (polyraft_balance_paused) >= 1
        for: 60m
        labels:
          severity: warning
        annotations:
          summary: 'Balancing of {{ $labels.cluster }} has been paused for an hour'
          description: 'The replicas of a dead node are not replaced, and full disks are not relieved.'
          runbook_url: https://runbooks.example/polyraft/PolyraftBalancingPaused.md
      - alert: PolyraftBalancingBlocked
        expr: max by (cluster) (polyraft_balance_warnings) >= 1
        for: 60m
        labels:
          severity: warning
        annotations:
          summary: 'The balancer of {{ $labels.cluster }} needs an operator'
          description: 'For an hour its plans have left a problem unsolved: a node that is down, a full disk, or a spread that cannot be met.'
          runbook_url: https://runbooks.example/polyraft/PolyraftBalancingBlocked.md
  - name: polyraft-raft
    rules:
      - alert: PolyraftGroupWithoutLeader
        expr: polyraft_groups_without_leader >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} knows no leader of {{ $value }} groups'
          description: 'Calls to these groups through this node wait and time out.'
          runbook_url: https://runbooks.example/polyraft/PolyraftGroupWithoutLeader.md
      - alert: PolyraftLeaderChangesHigh
        expr: increase(polyraft_leader_changes_total[15m]) / sum without (role) (polyraft_groups) >= 8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Leaders change often, as node {{ $labels.node }} of {{ $labels.cluster }} sees it'
          description: '{{ $value | humanize }} changes per group in a quarter of an hour; a change is seen twice, as a leader lost and as one found.'
          runbook_url: https://runbooks.example/polyraft/PolyraftLeaderChangesHigh.md
      - alert: PolyraftHeartbeatsLate
        expr: node:polyraft_heartbeat_interval:election_timeouts_5m > 0.5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Heartbeats of node {{ $labels.peer }} reach node {{ $labels.node }} of {{ $labels.cluster }} late'
          description: 'The 99th percentile of what passes between two is {{ $value | printf "%.2f" }} election timeouts; at 1 followers stand for election.'
          runbook_url: https://runbooks.example/polyraft/PolyraftHeartbeatsLate.md
      - alert: PolyraftReplicationLag
        expr: polyraft_replication_lag_max_entries > 5000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A follower is {{ $value }} entries behind its leader on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'It cannot keep up or is away. Logs grow up to their limit meanwhile; after that it needs a copy of the state.'
          runbook_url: https://runbooks.example/polyraft/PolyraftReplicationLag.md
      - alert: PolyraftChangesStuck
        expr: max by (cluster) (polyraft_changes_open) >= 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} changes of {{ $labels.cluster }} have been open for half an hour'
          description: 'A node that was added has not joined, one that was removed cannot leave, or a group lacks a replica that it should have.'
          runbook_url: https://runbooks.example/polyraft/PolyraftChangesStuck.md
      - alert: PolyraftGroupsFaulted
        expr: polyraft_groups_by_health{health="faulted"} >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} groups are out of service on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Their state machine failed, their data is damaged and nobody can replace it, or their actors died twelve times in a row. They stay so until the process is started again.'
          runbook_url: https://runbooks.example/polyraft/PolyraftGroupsFaulted.md
  - name: polyraft-proposals-and-reads
    rules:
      - alert: PolyraftProposalFailures
        expr: node:polyraft_proposals:failure_ratio_5m > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of proposals fail on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Callers get errors that are not mistakes of their own.'
          runbook_url: https://runbooks.example/polyraft/PolyraftProposalFailures.md
      - alert: PolyraftProposalFailuresMany
        expr: node:polyraft_proposals:failure_ratio_5m > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value | humanizePercentage }} of proposals fail on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Callers get errors that are not mistakes of their own, in a number that they notice.'
          runbook_url: https://runbooks.example/polyraft/PolyraftProposalFailuresMany.md
      - alert: PolyraftProposalsSlow
        expr: node:polyraft_proposal_duration_seconds:p99_5m > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Proposals are slow on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'The 99th percentile from a proposal to its outcome is {{ $value | humanizeDuration }}.'
          runbook_url: https://runbooks.example/polyraft/PolyraftProposalsSlow.md
      - alert: PolyraftProposalsPending
        expr: node:polyraft_proposals_pending:seconds_2m > 5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Proposals pile up on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'At the rate at which they are applied, those that wait take {{ $value | humanizeDuration }}.'
          runbook_url: https://runbooks.example/polyraft/PolyraftProposalsPending.md
      - alert: PolyraftReadFailures
        expr: node:polyraft_reads:failure_ratio_5m > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of reads fail on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Leadership cannot be confirmed in time, or the replica does not apply.'
          runbook_url: https://runbooks.example/polyraft/PolyraftReadFailures.md
      - alert: PolyraftReadsSlow
        expr: node:polyraft_read_duration_seconds:p99_5m > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Linearizable reads are slow on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'The 99th percentile is {{ $value | humanizeDuration }}.'
          runbook_url: https://runbooks.example/polyraft/PolyraftReadsSlow.md
      - alert: PolyraftRequestFailures
        expr: node:polyraft_requests:failure_ratio_5m > 0.01
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value | humanizePercentage }} of {{ $labels.method }} fail on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Clients of the etcd API get errors of the server.'
          runbook_url: https://runbooks.example/polyraft/PolyraftRequestFailures.md
      - alert: PolyraftRequestFailuresMany
        expr: node:polyraft_requests:failure_ratio_5m > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value | humanizePercentage }} of {{ $labels.method }} fail on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Clients of the etcd API get errors of the server, in a number that they notice.'
          runbook_url: https://runbooks.example/polyraft/PolyraftRequestFailuresMany.md
      - alert: PolyraftRequestsSlow
        expr: node:polyraft_request_duration_seconds:p99_5m > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.method }} is slow on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'The 99th percentile of requests to the etcd API is {{ $value | humanizeDuration }}.'
          runbook_url: https://runbooks.example/polyraft/PolyraftRequestsSlow.md
      - alert: PolyraftWatchersBehind
        expr: polyraft_watchers_behind >= 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} watchers on node {{ $labels.node }} of {{ $labels.cluster }} are behind'
          description: 'Their clients take events more slowly than they happen. A watch ends once what it lacks is compacted.'
          runbook_url: https://runbooks.example/polyraft/PolyraftWatchersBehind.md
      - alert: PolyraftLeasesOverdue
        expr: polyraft_lease_overdue_seconds > 10
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Leases that are over do not end on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'The keys of clients that have gone stay, and with them the locks that they held.'
          runbook_url: https://runbooks.example/polyraft/PolyraftLeasesOverdue.md
      - alert: PolyraftApplyLag
        expr: polyraft_apply_lag_max_entries > 1000
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'A group on node {{ $labels.node }} of {{ $labels.cluster }} applies {{ $value }} entries behind its log'
          description: 'Committed commands wait: callers on this node do, and linearizable reads with them.'
          runbook_url: https://runbooks.example/polyraft/PolyraftApplyLag.md
  - name: polyraft-storage
    rules:
      - alert: PolyraftFsyncSlow
        expr: node:polyraft_log_sync_duration_seconds:p99_5m > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The disk of node {{ $labels.node }} of {{ $labels.cluster }} syncs slowly'
          description: 'The 99th percentile of a sync of the journal is {{ $value | humanizeDuration }}.'
          runbook_url: https://runbooks.example/polyraft/PolyraftFsyncSlow.md
      - alert: PolyraftFsyncVerySlow
        expr: node:polyraft_log_sync_duration_seconds:p99_5m > 1
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: 'The disk of node {{ $labels.node }} of {{ $labels.cluster }} syncs very slowly'
          description: 'The 99th percentile of a sync of the journal is {{ $value | humanizeDuration }}: leaders lose their groups.'
          runbook_url: https://runbooks.example/polyraft/PolyraftFsyncVerySlow.md
      - alert: PolyraftLogCommitSlow
        expr: node:polyraft_log_commit_duration_seconds:p99_5m > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Commits of the journal are slow on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'The 99th percentile is {{ $value | humanizeDuration }}; every proposal waits for one.'
          runbook_url: https://runbooks.example/polyraft/PolyraftLogCommitSlow.md
      - alert: PolyraftStateFlushSlow
        expr: node:polyraft_state_flush_duration_seconds:p99_5m > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Applied state is slow to become durable on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'The 99th percentile of a flush is {{ $value | humanizeDuration }}. Nobody waits for it yet, but logs are not compacted before it.'
          runbook_url: https://runbooks.example/polyraft/PolyraftStateFlushSlow.md
      - alert: PolyraftDiskStalled
        expr: polyraft_log_commit_age_seconds > 5
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The disk of node {{ $labels.node }} of {{ $labels.cluster }} stands still'
          description: 'A commit of the journal has been under way for {{ $value | humanizeDuration }}. The node gives its leaderships away and acknowledges nothing.'
          runbook_url: https://runbooks.example/polyraft/PolyraftDiskStalled.md
      - alert: PolyraftLogFull
        expr: polyraft_log_full >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'There is no room for the journal of node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Its disk or its map is full. The node acknowledges nothing until there is room, and then goes on by itself.'
          runbook_url: https://runbooks.example/polyraft/PolyraftLogFull.md
      - alert: PolyraftStateFull
        expr: polyraft_state_full >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'There is no room for the state of node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Its disk or its map is full. Keyspaces that are written will soon wait until there is room.'
          runbook_url: https://runbooks.example/polyraft/PolyraftStateFull.md
      - alert: PolyraftKeyspaceNearlyFull
        expr: polyraft_keyspaces_nearly_full >= 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} keyspaces on node {{ $labels.node }} of {{ $labels.cluster }} are nearly full'
          description: 'They have reached four fifths of their quota. Once it is reached, puts are refused.'
          runbook_url: https://runbooks.example/polyraft/PolyraftKeyspaceNearlyFull.md
      - alert: PolyraftKeyspaceFull
        expr: polyraft_keyspaces_full >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} keyspaces on node {{ $labels.node }} of {{ $labels.cluster }} are full'
          description: 'They have reached their quota, and refuse puts until they are compacted.'
          runbook_url: https://runbooks.example/polyraft/PolyraftKeyspaceFull.md
      - alert: PolyraftStorageShort
        expr: polyraft_storage_short >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The {{ $labels.store }} store of node {{ $labels.node }} of {{ $labels.cluster }} is short of space'
          description: 'Its disk or its map is nearly full. The node refuses puts and records; deletions and compactions go on.'
          runbook_url: https://runbooks.example/polyraft/PolyraftStorageShort.md
      - alert: PolyraftHistoryNotCompacted
        expr: polyraft_history_revisions > 100000 and resets(polyraft_history_revisions[2h]) == 0 and delta(polyraft_history_revisions[2h]) > 0
        for: 90m
        labels:
          severity: warning
        annotations:
          summary: 'Nobody compacts a keyspace on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Its history has {{ $value | humanize }} revisions, and has only grown for hours.'
          runbook_url: https://runbooks.example/polyraft/PolyraftHistoryNotCompacted.md
      - alert: PolyraftStorageFailed
        expr: polyraft_storage_failed >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The {{ $labels.store }} store of node {{ $labels.node }} of {{ $labels.cluster }} has failed'
          description: 'A commit or sync failed. The process acknowledges nothing more until it is started again.'
          runbook_url: https://runbooks.example/polyraft/PolyraftStorageFailed.md
      - alert: PolyraftMapHeadroomLow
        expr: polyraft_storage_used_bytes / polyraft_storage_map_limit_bytes > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The {{ $labels.store }} map of node {{ $labels.node }} of {{ $labels.cluster }} is {{ $value | humanizePercentage }} full'
          description: 'At its limit the store takes nothing more.'
          runbook_url: https://runbooks.example/polyraft/PolyraftMapHeadroomLow.md
      - alert: PolyraftMapHeadroomGone
        expr: polyraft_storage_used_bytes / polyraft_storage_map_limit_bytes > 0.9
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: 'The {{ $labels.store }} map of node {{ $labels.node }} of {{ $labels.cluster }} is {{ $value | humanizePercentage }} full'
          description: 'At its limit the store takes nothing more, which is near.'
          runbook_url: https://runbooks.example/polyraft/PolyraftMapHeadroomGone.md
      - alert: PolyraftStorageGrowing
        expr: '(polyraft_storage_used_bytes + delta(polyraft_storage_used_bytes[4h])) / polyraft_storage_map_limit_bytes > 1'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The {{ $labels.store }} map of node {{ $labels.node }} of {{ $labels.cluster }} will be full within four hours'
          description: 'If it grows as in the last four hours.'
          runbook_url: https://runbooks.example/polyraft/PolyraftStorageGrowing.md
      - alert: PolyraftJournalNotCollected
        expr: polyraft_journal_bytes / polyraft_journal_limit_bytes > 2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The journal of node {{ $labels.node }} of {{ $labels.cluster }} outgrows its limit'
          description: 'It holds {{ $value | humanize }} times what it should: some replica is away, or state is not flushed, so that nothing may be compacted.'
          runbook_url: https://runbooks.example/polyraft/PolyraftJournalNotCollected.md
      - alert: PolyraftChecksumFailures
        expr: polyraft_checksum_failures_total >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Damaged data was met in the {{ $labels.store }} store of node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Counted since the process started. A damaged group is out of service on this node until a majority of its other replicas replaces it.'
          runbook_url: https://runbooks.example/polyraft/PolyraftChecksumFailures.md
      # The window and the grouping keep the wait going while a node restarts, even at another address.
      - alert: PolyraftScrubOverdue
        expr: max by (cluster, node) (last_over_time(polyraft_scrub_up_to_date[1h])) < 1
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: 'The scrub of node {{ $labels.node }} of {{ $labels.cluster }} is overdue'
          description: 'A round has been due for a day. Damage in cold data stays unnoticed, perhaps until no good copy is left.'
          runbook_url: https://runbooks.example/polyraft/PolyraftScrubOverdue.md
  - name: polyraft-links-and-certificates
    rules:
      - alert: PolyraftLinkDown
        expr: polyraft_link_up < 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} has no connection to node {{ $labels.peer }}'
          description: 'Groups led by one of the two do not reach their replica on the other.'
          runbook_url: https://runbooks.example/polyraft/PolyraftLinkDown.md
      - alert: PolyraftLinkFlapping
        expr: increase(polyraft_link_connects_total[10m]) >= 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The connection of node {{ $labels.node }} of {{ $labels.cluster }} to node {{ $labels.peer }} keeps breaking'
          description: 'It was made {{ $value | humanize }} times in ten minutes.'
          runbook_url: https://runbooks.example/polyraft/PolyraftLinkFlapping.md
      - alert: PolyraftLinkSlow
        expr: polyraft_link_round_trip_seconds > 0.15
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.peer }} is far from node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'A round trip takes {{ $value | humanizeDuration }}; every commit and every linearizable read takes one.'
          runbook_url: https://runbooks.example/polyraft/PolyraftLinkSlow.md
      - alert: PolyraftHandshakesRefused
        expr: sum by (cluster, node, reason) (increase(polyraft_handshake_failures_total{reason=~"no_certificate|untrusted_issuer|expired|not_yet_valid|revoked|bad_certificate|no_node_uri|wrong_cluster|wrong_node|unknown_peer|wrong_alpn"}[10m])) >= 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} refuses a peer: {{ $labels.reason }}'
          description: 'Somebody connects whose certificate does not say that it is a node of this cluster.'
          runbook_url: https://runbooks.example/polyraft/PolyraftHandshakesRefused.md
      - alert: PolyraftPeerDataReplaced
        expr: sum by (cluster, node, reason) (increase(polyraft_handshake_failures_total{reason=~"replaced_data|older_data"}[10m])) >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} refuses a peer: {{ $labels.reason }}'
          description: 'A node came back without its data, or with an older copy. It has forgotten its votes and is kept out.'
          runbook_url: https://runbooks.example/polyraft/PolyraftPeerDataReplaced.md
      - alert: PolyraftCertificateExpiring
        expr: polyraft_certificate_expiry_timestamp_seconds - time() < 1209600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The {{ $labels.certificate }} certificate of node {{ $labels.node }} of {{ $labels.cluster }} ends in {{ $value | humanizeDuration }}'
          description: 'Connections made after that are refused.'
          runbook_url: https://runbooks.example/polyraft/PolyraftCertificateExpiring.md
      - alert: PolyraftCertificateExpiringSoon
        expr: polyraft_certificate_expiry_timestamp_seconds - time() < 172800
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The {{ $labels.certificate }} certificate of node {{ $labels.node }} of {{ $labels.cluster }} ends in {{ $value | humanizeDuration }}'
          description: 'Connections made after that are refused: the node leaves the cluster at its next reconnect.'
          runbook_url: https://runbooks.example/polyraft/PolyraftCertificateExpiringSoon.md
      - alert: PolyraftCertificateReloadFailed
        expr: increase(polyraft_certificate_reloads_total{outcome="failed"}[15m]) >= 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.cluster }} could not take its new certificates'
          description: 'The files cannot be read or do not fit together. The ones before stay in use until they end.'
          runbook_url: https://runbooks.example/polyraft/PolyraftCertificateReloadFailed.md
  - name: polyraft-actors
    rules:
      - alert: PolyraftActorsRestarting
        expr: increase(polyraft_actor_restarts_total[10m]) >= 3
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'Actors of kind {{ $labels.actor }} keep dying on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: '{{ $value | humanize }} were started again in ten minutes; callers get unknown outcomes each time.'
          runbook_url: https://runbooks.example/polyraft/PolyraftActorsRestarting.md
      - alert: PolyraftMailboxPressure
        expr: max_over_time(polyraft_mailbox_high_water_messages[5m]) / polyraft_mailbox_capacity_messages > 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'A mailbox of kind {{ $labels.actor }} nearly filled on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'Its actor found {{ $value | humanizePercentage }} of its capacity waiting. Beyond it callers hear that the node is overloaded, and messages are dropped.'
          runbook_url: https://runbooks.example/polyraft/PolyraftMailboxPressure.md
      - alert: PolyraftFaultsInForce
        expr: polyraft_faults_in_force >= 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Injected faults act on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: '{{ $value }} faults were injected and not ended. Other alerts may be their effect.'
          runbook_url: https://runbooks.example/polyraft/PolyraftFaultsInForce.md
  - name: polyraft-kafka
    rules:
      - alert: PolyraftKafkaDiskFull
        expr: polyraft_kafka_disk_full >= 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The disk of node {{ $labels.node }} of {{ $labels.cluster }} takes no records'
          description: 'Partitions without enough other voters refuse producers. Consumers, retention and deletions go on.'
          runbook_url: https://runbooks.example/polyraft/PolyraftKafkaDiskFull.md
      - alert: PolyraftKafkaRecordsRefused
        expr: cluster:polyraft_kafka_errors:refused_rate_5m > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.cluster }} keeps refusing records: {{ $labels.error }}'
          description: '{{ $value | humanize }} batches a second get this error. Their producers drop them, or retry until they give up.'
          runbook_url: https://runbooks.example/polyraft/PolyraftKafkaRecordsRefused.md
      - alert: PolyraftKafkaRetentionOverdue
        expr: polyraft_kafka_retention_overdue_seconds > 60
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Retention is overdue on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'A partition has held a segment for {{ $value | humanizeDuration }} too long. Its disk space is not freed.'
          runbook_url: https://runbooks.example/polyraft/PolyraftKafkaRetentionOverdue.md
      - alert: PolyraftKafkaCompactionOverdue
        expr: polyraft_kafka_compaction_overdue_seconds > 60
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: 'Compaction is overdue on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'A partition has needed a pass for {{ $value | humanizeDuration }}. Its replaced records keep their disk space.'
          runbook_url: https://runbooks.example/polyraft/PolyraftKafkaCompactionOverdue.md
      - alert: PolyraftKafkaTransactionOpen
        expr: polyraft_kafka_transaction_oldest_seconds > 5 and resets(polyraft_kafka_transaction_oldest_seconds[1m]) == 0
        for: 16m
        labels:
          severity: warning
        annotations:
          summary: 'Transactions stay open on node {{ $labels.node }} of {{ $labels.cluster }}'
          description: 'The oldest is open for {{ $value | humanizeDuration }}. Readers of committed records wait for it.'
          runbook_url: https://runbooks.example/polyraft/PolyraftKafkaTransactionOpen.md
      - alert: PolyraftKafkaConsumerLagGrowing
        expr: consumer_group:polyraft_kafka_consumer_lag_records:growth_10m > 1000
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Consumer group {{ $labels.consumer_group }} at node {{ $labels.node }} of {{ $labels.cluster }} falls further behind'
          description: 'Its lag grew by {{ $value | humanize }} records or more in ten minutes. Retention may remove records that it has not read.'
          runbook_url: https://runbooks.example/polyraft/PolyraftKafkaConsumerLagGrowing.md
      - alert: PolyraftKafkaGroupsRebalancing
        expr: avg_over_time(polyraft_kafka_consumer_groups{state="rebalancing"}[10m]) > 0.5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Consumer groups at node {{ $labels.node }} of {{ $labels.cluster }} keep rebalancing'
          description: 'On average {{ $value | humanize }} groups are in a rebalance, during which their members may consume nothing.'
          runbook_url: https://runbooks.example/polyraft/PolyraftKafkaGroupsRebalancing.md
