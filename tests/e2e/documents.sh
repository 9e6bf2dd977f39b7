#!/usr/bin/env bash
# Goal: the commands of README.md's quick start and of deploy/README.md's cluster on one machine work in an empty folder.
# Needs: etcdctl; the ports that those commands use, among them 2379.
# Usage: tests/e2e/documents.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

dir="$scratch/documented"
mkdir -p "$dir/target/release"
cp -R deploy "$dir"
cp "$POLYRAFT" "$dir/target/release/polyraft"
commands README.md '## Quick start' 1 >"$dir/start"
commands README.md '## Quick start' 2 >"$dir/try"
commands deploy/README.md '## A cluster on one machine' 1 >"$dir/three"
grep -q 'polyraft dev' "$dir/start"
grep -q etcdctl "$dir/try"
grep -q etcdctl "$dir/three"
cd "$dir"
export PATH="$dir/target/release:$PATH" ETCDCTL_API=3
served() {
    until etcdctl --endpoints 127.0.0.1:2371,127.0.0.1:2372,127.0.0.1:2373 endpoint health; do sleep 1; done
}
reloaded() {
    until grep -q 'certificates reloaded' node-1.log; do sleep 1; done
}
export -f served reloaded
bash -euo pipefail start >dev.log 2>&1 &
dev_pid="$!"
trap 'pkill -P "$dev_pid" || true; clean_up' EXIT
until grep -q 'etcdctl' dev.log; do
    kill -0 "$dev_pid" || { cat dev.log; exit 1; }
    sleep 1
done
timeout 300 bash -euxo pipefail try
pkill -P "$dev_pid"
wait "$dev_pid" || true
# shellcheck disable=SC2016 # The inner shell expands it.
timeout 300 bash -euxo pipefail -c 'trap "kill \$(jobs -p) || true; wait" EXIT; source ./three'
