#!/usr/bin/env bash
# Goal: programs that know only etcd work: the JSON gateway call by call, and Patroni, which fails over and back.
# Needs: root, etcdctl, ip, python3, Patroni and PostgreSQL.
# Usage: tests/e2e/etcd-users.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

# The rigs have fixed ports, so they get a network namespace of their own.
rig=(timeout "$SLICE_MAX_S" unshare --net bash -c 'ip link set lo up && exec "$@"' _
    env POLYRAFT="$POLYRAFT" TIMEOUT_S=300 tests/etcd-users/with-server.sh polyraft)
# This rig has short timeouts, so it runs at a high priority for its few seconds.
NODES=1 nice -n -15 "${rig[@]}" tests/etcd-users/gateway.py
NODES=3 "${rig[@]}" tests/etcd-users/patroni_rig.py
