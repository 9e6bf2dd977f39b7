//! etcd's flags and `ETCD_*` variables, and what takes their place here.
//!
//! Promise: none of them is ignored in silence, and no value is shown: some are secrets.

/// Flags of etcd 3.4 to 3.7, and what to do instead. A `*` at the end stands for any ending. The first row that fits counts.
const ADVICE: &[(&str, &str)] = &[
    ("config-file", "use `polyraft node --config FILE`; deploy/node.example.toml has every key"),
    ("name", "set node_id, a number"),
    ("data-dir", "set data_dir; polyraft cannot read a directory of etcd"),
    ("wal-dir", "there is no such setting: the log is in data_dir"),
    (
        "listen-client-urls listen-client-http-urls",
        "set server.client_listen; one port serves gRPC and JSON",
    ),
    ("advertise-client-urls", "set server.client_urls"),
    ("listen-peer-urls", "set listen, a UDP address"),
    ("initial-advertise-peer-urls initial-cluster discovery*", "list the nodes in cluster.nodes"),
    ("initial-cluster-state", "set cluster.join on a node that joins a running cluster"),
    ("initial-cluster-token", "set cluster.name"),
    (
        "heartbeat-interval election-timeout",
        "set cluster.profile, or single values in cluster.timing",
    ),
    ("quota-backend-bytes", "set server.quota_per_keyspace"),
    ("max-request-bytes", "set server.request_bytes_max"),
    ("max-txn-ops", "set server.txn_ops_max"),
    ("auto-compaction-*", "set server.auto_compaction, as in \"1h\" or \"10000 revisions\""),
    ("watch-progress-notify-interval", "set server.watch_progress_interval"),
    ("auth-token-ttl", "set server.token_lifetime"),
    ("auth-token", "none is needed: tokens are signed, and valid on every node"),
    ("bcrypt-cost", "none is needed: the cost is 10"),
    // Not of etcd itself, but of its common images.
    (
        "root-password*",
        "authentication stays off until `etcdctl user add root` and `etcdctl auth enable`",
    ),
    ("cert-file", "set server.client_tls.cert"),
    ("key-file", "set server.client_tls.key"),
    ("trusted-ca-file client-cert-auth", "set server.client_tls.ca"),
    ("client-crl-file", "set server.client_tls.crl"),
    (
        "auto-tls self-signed-cert-validity",
        "there is no such setting: give server.client_tls a certificate",
    ),
    ("peer-cert-file peer-client-cert-file", "set tls.cert; `polyraft certs` makes it"),
    ("peer-key-file peer-client-key-file", "set tls.key; `polyraft certs` makes it"),
    ("peer-trusted-ca-file", "set tls.ca; `polyraft certs` makes it"),
    ("peer-crl-file", "set tls.crl"),
    (
        "peer-*",
        "none is needed: nodes always use mutual TLS, with certificates that name cluster and node",
    ),
    (
        "client-cert-allowed-hostname",
        "there is no such setting: every certificate of server.client_tls.ca is accepted",
    ),
    (
        "cipher-suites tls-min-version tls-max-version",
        "there is no such setting: clients get TLS 1.2 and 1.3 with AEAD ciphers",
    ),
    (
        "cors host-whitelist",
        "there is no such setting: put a proxy in front of server.client_listen",
    ),
    ("listen-metrics-urls", "set server.admin_listen; server.client_listen has /metrics too"),
    ("log-level debug log-package-levels", "set the variable RUST_LOG"),
    ("log-format", "use --log-format text or --log-format json"),
    (
        "logger log-output* enable-log-rotation log-rotation-config-json",
        "there is no such setting: the log goes to the standard error stream",
    ),
    (
        "enable-distributed-tracing distributed-tracing-*",
        "set the variable OTEL_EXPORTER_OTLP_ENDPOINT, in a build with the feature otlp",
    ),
    ("snapshot-catchup-entries", "set limits.catch_up_bytes"),
    ("force-new-cluster", "there is no such setting: see `polyraft cluster remove --dead`"),
    (
        "max-concurrent-streams grpc-keepalive-*",
        "none is needed: the value is fixed, and listed in runtime/LIMITS.md",
    ),
    (
        "unsafe-no-fsync enable-pprof enable-v2* v2-deprecation proxy* memory-mlock socket-reuse-port corrupt-check-time \
         initial-corrupt-check compact-hash-check-* enable-lease-checkpoint* feature-gates",
        "there is no such setting, and no such feature",
    ),
    (
        "snapshot-count max-snapshots max-wals backend-* initial-election-tick-advance pre-vote strict-reconfig-check \
         socket-reuse-address enable-grpc-gateway raft-read-timeout raft-write-timeout client-cert-file client-key-file \
         metrics warning-* compaction-* bootstrap-defrag-threshold-megabytes max-learners downgrade-check-time \
         txn-mode-write-with-shared-buffer wait-cluster-ready-timeout stop-grpc-service-on-defrag",
        "none is needed",
    ),
];

fn advice_for(flag: &str) -> Option<&'static str> {
    let flag = flag.strip_prefix("experimental-").unwrap_or(flag);
    let fits = |name: &str| name.strip_suffix('*').map_or(name == flag, |it| flag.starts_with(it));
    ADVICE.iter().find(|(names, _)| names.split(' ').any(fits)).map(|(_, advice)| *advice)
}

/// A line for each of etcd's flags in a command line that was refused, without the program's name. Empty if the command is
/// another one than `node`.
pub fn for_arguments(arguments: &[String]) -> Vec<String> {
    if arguments.first().is_some_and(|first| first != "node" && !first.starts_with('-')) {
        return Vec::new();
    }
    let line = |(at, argument): (usize, &String)| {
        let flag = argument.strip_prefix('-')?.trim_start_matches('-');
        let next = arguments.get(at + 1).map_or("", String::as_str);
        let (flag, value) = flag.split_once('=').unwrap_or((flag, next));
        let is_own = flag == "log-format" && matches!(value, "text" | "json");
        let advice = advice_for(flag).filter(|_| !is_own)?;
        Some(format!("--{flag} is a flag of etcd: {advice}"))
    };
    arguments.iter().enumerate().filter_map(line).collect()
}

/// A line for each of etcd's variables in the environment. Others that begin alike are left alone: Kubernetes sets some for a
/// service called `etcd`.
pub fn for_variables() -> Vec<String> {
    let line = |name: String| {
        let advice = advice_for(&name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"))?;
        Some(format!("{name} is a variable of etcd, and is not read: {advice}"))
    };
    std::env::vars_os().filter_map(|(name, _)| line(name.into_string().ok()?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(command: &str) -> Vec<String> {
        for_arguments(&command.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn every_flag_is_named_without_its_value() {
        let wanted = [
            "--name is a flag of etcd: set node_id, a number",
            "--discovery-password is a flag of etcd: list the nodes in cluster.nodes",
            "--experimental-compaction-batch-limit is a flag of etcd: none is needed",
        ];
        let flags = "-name a --discovery-password=secret --experimental-compaction-batch-limit 5";
        assert_eq!([lines(flags), lines(&format!("node {flags}"))], [wanted; 2]);
    }

    #[test]
    fn polyrafts_own_flags_are_left_alone() {
        for command in
            ["dev --data-dir a --what", "node --log-format json --what", "--log-format=text"]
        {
            assert_eq!(lines(command), [""; 0], "{command}");
        }
    }
}
