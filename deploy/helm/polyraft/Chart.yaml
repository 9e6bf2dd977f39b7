apiVersion: v2
name: polyraft
description: A polyraft cluster, with its monitoring
type: application
version: 0.1.3
appVersion: 0.1.3
# Pods that begin at ordinal 1, a label with the ordinal, and a sleep before the stop.
kubeVersion: ">=1.30.0-0"
keywords: [raft, etcd, database]
