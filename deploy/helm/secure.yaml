# Values for a cluster with every protection of `polyraft init`. Its Secrets: deploy/KUBERNETES.md, "A secure cluster in Kubernetes".

tls:
  admin: true
  etcd: true

adminTokens:
  roles: [read, operate, destroy, backup]
  strict: true

firstUsers:
  etcd: true
  kafka: true

kafka:
  enabled: true
  sasl: true
  tls:
    nodeCertificates: true
