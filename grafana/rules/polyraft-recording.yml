# Figures that alerts and dashboards share, a name per question: level:metric:operation.
groups:
  - name: polyraft-recording
    rules:
      # ---- what callers see ----------------------------------------------------------------------
      - record: node:polyraft_proposals:failure_ratio_5m
        expr: |
          sum by (cluster, node) (rate(polyraft_proposals_total{outcome=~"not_leader|overloaded|expired|superseded|unknown|timed_out|faulted|not_enough_replicas|not_replicated"}[5m]))
            / clamp_min(sum by (cluster, node) (rate(polyraft_proposals_total[5m])), 0.001)
      - record: node:polyraft_reads:failure_ratio_5m
        expr: |
          sum by (cluster, node) (rate(polyraft_reads_total{outcome=~"timed_out|overloaded|faulted"}[5m]))
            / clamp_min(sum by (cluster, node) (rate(polyraft_reads_total[5m])), 0.001)
      - record: node:polyraft_requests:failure_ratio_5m
        expr: |
          sum by (cluster, node, method) (rate(polyraft_requests_total{code=~"Unknown|DeadlineExceeded|ResourceExhausted|FailedPrecondition|Internal|Unavailable|DataLoss"}[5m]))
            / clamp_min(sum by (cluster, node, method) (rate(polyraft_requests_total[5m])), 0.001)
      - record: node:polyraft_proposal_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, node, le) (rate(polyraft_proposal_duration_seconds_bucket[5m])))
      - record: node:polyraft_read_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, node, le) (rate(polyraft_read_duration_seconds_bucket{consistency="linearizable"}[5m])))
      - record: node:polyraft_request_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, node, method, le) (rate(polyraft_request_duration_seconds_bucket[5m])))
      # Pending proposals in seconds of the work that is done: by Little's law, how long one waits.
      - record: node:polyraft_proposals_pending:seconds_2m
        expr: |
          sum by (cluster, node) (polyraft_proposals_pending)
            / clamp_min(sum by (cluster, node) (rate(polyraft_proposals_total{outcome="applied"}[2m])), 0.001)
      # ---- disks ---------------------------------------------------------------------------------
      - record: node:polyraft_log_sync_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, node, le) (rate(polyraft_log_sync_duration_seconds_bucket[5m])))
      - record: node:polyraft_log_commit_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, node, le) (rate(polyraft_log_commit_duration_seconds_bucket[5m])))
      - record: node:polyraft_state_flush_duration_seconds:p99_5m
        expr: histogram_quantile(0.99, sum by (cluster, node, le) (rate(polyraft_state_flush_duration_seconds_bucket[5m])))
      # ---- heartbeats ----------------------------------------------------------------------------
      # What passes between two heartbeats, in election timeouts: at 1 a follower stands for election.
      - record: node:polyraft_heartbeat_interval:election_timeouts_5m
        expr: |
          histogram_quantile(0.99, sum by (cluster, node, peer, le) (rate(polyraft_heartbeat_interval_seconds_bucket[5m])))
            / on (cluster, node) group_left () max by (cluster, node) (polyraft_config_election_timeout_seconds)
      # ---- Kafka ---------------------------------------------------------------------------------
      # The lowest recent lag, less the highest of ten minutes before: a lag that rises and falls has no growth.
      - record: node:polyraft_kafka_consumer_lag_max_records:growth_10m
        expr: |
          min_over_time(polyraft_kafka_consumer_lag_max_records[5m])
            - max_over_time(polyraft_kafka_consumer_lag_max_records[5m] offset 15m)
      - record: consumer_group:polyraft_kafka_consumer_lag_records:growth_10m
        expr: |
          min_over_time(polyraft_kafka_consumer_lag_records[5m])
            - max_over_time(polyraft_kafka_consumer_lag_records[5m] offset 15m)
      # Errors that a producer cannot cure by finding the leader. The alerts on proposals watch timeouts and missing replicas.
      - record: cluster:polyraft_kafka_errors:refused_rate_5m
        expr: sum by (cluster, error) (rate(polyraft_kafka_errors_total{api="Produce", error=~"storage|invalid|denied|sequence|other"}[5m]))
