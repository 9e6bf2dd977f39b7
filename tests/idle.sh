#!/usr/bin/env bash
# What groups cost in which nothing happens: three nodes in one process, a while after their start.
#
#   tests/idle.sh target/release/polyraft 10000
set -euo pipefail

readonly binary="${1:?the binary}" keyspaces="${2:?how many keyspaces}" port="${PORT:-22379}"
# Preferred leaders take over after 30 s. The measurement spans two surveys of 10,000 groups.
readonly SETTLE_S=70 MEASURE_S=60

dir="$(mktemp -d)"
"$binary" dev --keyspaces "$keyspaces" --client-port "$port" --data-dir "$dir/data" >"$dir/log" 2>&1 &
pid="$!"
trap 'kill "$pid" && wait "$pid" || true; rm -rf "$dir"' EXIT

# Hundredths of a second that the process has computed.
computed() {
    awk '{ print $14 + $15 }' "/proc/$pid/stat"
}

until grep -q etcdctl "$dir/log"; do
    kill -0 "$pid"
    sleep 0.1
done
echo "all led after $SECONDS s"
sleep "$SETTLE_S"
before="$(computed)" lines="$(wc -l <"$dir/log")"
sleep "$MEASURE_S"
awk -v spent="$(($(computed) - before))" -v seconds="$MEASURE_S" \
    'BEGIN { printf "%.1f %% of a core\n", spent / seconds }'
awk '/^VmRSS/ { printf "%d MiB\n", $2 / 1024 }' "/proc/$pid/status"
echo "$(($(wc -l <"$dir/log") - lines)) log lines in $MEASURE_S s"
echo "$(curl -fsS "http://127.0.0.1:$((port + 2))/metrics" | grep -c '^polyraft_') metric series"
