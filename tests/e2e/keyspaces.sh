#!/usr/bin/env bash
# Goal: each of 256 keyspaces gets a leader and takes writes.
# Needs: `ledger` of tests/etcd-client in PROGRAMS (default: the binary's folder); ports 12379 to 12581.
# Usage: [PROGRAMS=DIR] tests/e2e/keyspaces.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

# Below the range of ephemeral ports: there, waiting for a port can connect to itself.
port=12379 waited=0
nodes="http://127.0.0.1:$port,http://127.0.0.1:$((port + 100)),http://127.0.0.1:$((port + 200))"
"$POLYRAFT" dev --keyspaces 256 --client-port "$port" --data-dir "$scratch/dev256" \
    >"$scratch/dev256.log" 2>&1 &
dev_pid="$!"
until (exec 3<>"/dev/tcp/127.0.0.1/$((port + 200))") 2>/dev/null; do
    if ((++waited > 600)) || ! kill -0 "$dev_pid" 2>/dev/null; then
        cat "$scratch/dev256.log"
        exit 1
    fi
    sleep 0.1
done
"$PROGRAMS/ledger" keyspaces --endpoints "$nodes" --count 256 --within-ms 300000
