# Every value, with its default. values.schema.json refuses what is not here. ../secure.yaml turns every protection on.

image:
  repository: polyraft
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
# For a service that embeds polyraft: its binary in the image, such as /usr/local/bin/service. The nodes then get no cluster.groups
# and none of `server`. Put the table [server.service] into extraConfig.
program: ""

# Nodes, with the ids from firstNode on. Before you change these on a running cluster: deploy/KUBERNETES.md, "Changing the
# cluster in Kubernetes".
replicas: 3
firstNode: 1

cluster:
  # In every certificate and on every disk; it cannot be changed later.
  name: polyraft
  # dev | lan | low_latency | wan: deploy/CONFIGURATION.md, "Timing".
  profile: lan
  # The cluster version does not rise above this by itself, so that an upgrade can be undone: deploy/UPGRADE.md. 0: no hold.
  holdVersion: 0
  # Groups that exist from the first start: one etcd keyspace each.
  groups:
    - { id: 1, name: default }
  # The cluster's DNS domain, for the addresses of the nodes.
  domain: cluster.local

# Settings of the etcd API, as in [server] of deploy/node.example.toml: watch_progress_interval (clients such as Kubernetes
# expect 5s), quota_per_keyspace, answer_bytes_max, request_bytes_max, txn_ops_max, token_lifetime,
# auto_compaction_by_keyspace, operators_keyspace, keyspace_by_user.
server:
  # How much history each keyspace keeps: a time, a number such as "10000 revisions", or "off".
  auto_compaction: 1h
  # Certificates count only in their users' keyspaces, and `etcdctl member` needs an admin token.
  isolate_keyspaces: true

# Kafka's protocol: runtime/server/KAFKA.md. Releases without it refuse its settings, so upgrade the image first.
kafka:
  # It needs one of sasl, tls.clientCertificates and allowAnonymous.
  enabled: false
  port: 9092
  # Every client signs in, and gets only what it was granted. `polyraft kafka user` needs the role `operate` below, or `destroy` if
  # the roles are strict.
  sasl: false
  # Any client that reaches the port may read, write and delete every topic.
  allowAnonymous: false
  autoCreateTopics: true
  defaultPartitions: 1
  # For compacted topics, in MiB or GiB, such as "64MiB". "" means the default of deploy/CONFIGURATION.md.
  cleanerMemoryBytes: ""
  cleanerBytesPerSecond: ""
  tls:
    # Each node shows its own certificate, as with `tls` below.
    nodeCertificates: false
    # Instead, a Secret with tls.crt and tls.key, valid for the Service and for each advertised name. "" means none.
    secret: ""
    # Instead, the issuer of certificates.certManager makes that Secret.
    certManager: false
    # Every client needs a certificate from the authority in the Secret's ca.crt.
    clientCertificates: false
  # The host:port at which all clients reach a node, with {id} for its id: "kafka-{id}.example.com:9092". "" means the
  # DNS name of its pod, which only clients in this Kubernetes cluster resolve.
  advertise: ""
  # A Service per node, for the advertised names to point to.
  nodeServices:
    # ClusterIP | LoadBalancer. "" means none.
    type: ""
    # In their values, {id} is the node's id.
    annotations: {}

# The nodes' [labels], by which replicas are spread: deploy/KUBERNETES.md, "Zones in Kubernetes".
topology:
  # Take region and zone from each pod's machine. Needs Kubernetes 1.35.
  fromKubernetes: false
  # region, datacenter, zone, rack and weight by node id, such as { "1": { zone: a }, "2": { zone: b } }.
  nodes: {}

# As [in_sync] of deploy/node.example.toml: lag_entries_max, lag_time_max.
inSync: {}
# As [balance] there: by, interval, replace_after, leader_delay, moves_max, move_timeout, bytes_per_second, check_disk.
balance: {}

# Further tables of the nodes' configuration file, as TOML: [batching], [compression], [limits], [storage], [threads].
extraConfig: ""

certificates:
  # A Secret with ca.pem, crl.pem, and node-<id>.pem and node-<id>.key of every node: `polyraft certs`. A container
  # gets only its own key, and a new one only at a restart: deploy/KUBERNETES.md, "Certificates in Kubernetes".
  secret: polyraft-certs
  # Instead, cert-manager issues a certificate per node; it makes no revocation lists, and keeps the key when it renews.
  certManager:
    enabled: false
    issuer: { name: polyraft, kind: Issuer }
    duration: 2160h
    renewBefore: 720h

# TLS with each node's own certificate. That must be valid for its pod's DNS name and for localhost, as those of `polyraft init`
# and of certManager are. Those of `polyraft certs issue` have no host names.
tls:
  # Probes, the preStop hook, the ServiceMonitor and backups then use HTTPS.
  admin: false
  etcd: false

# The users that a cluster begins with.
firstUsers:
  # A Secret with the files of node-1/users, as `polyraft init` writes them.
  secret: polyraft-users
  # Every keyspace without authentication gets it, and a user `root` with the password of etcd-root.hash.
  etcd: false
  # A cluster that has never had a Kafka user gets that of kafka-admin.json. It needs kafka.sasl.
  kafka: false

# Who may use the admin interface: a Secret with a token of at least 32 characters per role. `read` is
# for Prometheus and people, `operate` adds nodes and reloads certificates, `destroy` removes nodes, `backup` reads and takes backups.
adminTokens:
  secret: polyraft-admin
  roles: [read]
  # `operate` can neither take backups, nor change a topic's settings or Kafka's users.
  strict: false

persistence:
  size: 20Gi
  # A local disk whose fsync tells the truth. "" means the default class.
  storageClass: ""
  # Of new volumes: ReadWriteOnce | ReadWriteOncePod, which only CSI drivers have.
  accessMode: ReadWriteOnce

# A CronJob that takes backups: deploy/BACKUP.md. It needs the role `backup` above, or `operate` if the roles are not strict.
backup:
  # A PersistentVolumeClaim of yours, for the files. "" means no backups.
  claim: ""
  schedule: "17 3 * * *"
  # Complete backups that are kept.
  keep: 7
  # Bytes per second.
  rate: 32MiB

resources:
  requests: { cpu: "1", memory: 1Gi }
  limits: { memory: 2Gi }

# Two nodes of one cluster on one machine fail together: required | preferred.
antiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

service:
  type: ClusterIP
  annotations: {}

# How long a stopping node serves on, while its address disappears from the Services.
preStopSeconds: 5
# The whole stop. 25 s are for handing leaderships over, finishing requests and writing what is left. For the rest of it,
# less preStopSeconds, a pod waits until every group has a quorum without it: `polyraft cluster check --without self`.
terminationGracePeriodSeconds: 300

podDisruptionBudget:
  enabled: true

networkPolicy:
  enabled: true
  # Who may reach the etcd API: a list of NetworkPolicyPeer. Users are asked for passwords only with firstUsers.etcd, or once
  # `etcdctl auth enable` was run in their keyspace.
  clients:
    - podSelector: {}
  # Who may reach Kafka's port, if it is enabled.
  kafkaClients:
    - podSelector: {}
  # Who may reach the admin interface.
  monitoring:
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: monitoring }

# These need the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
prometheusRule:
  enabled: false
  labels: {}
# ConfigMaps, as Grafana's sidecar finds them.
dashboards:
  enabled: false
  labels: { grafana_dashboard: "1" }
