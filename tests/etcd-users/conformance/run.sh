#!/bin/bash
# etcd's own tests, from Debian's golang-etcd-server-dev, against a server of another process: a fresh one for each test.
# usage: run.sh etcd|polyraft|refuser [FILE]     FILE: lines of "binary test"; default: tests.txt; `all`: all there are
# NODES=1, JOBS=2 at once from PORT=24100 on. Prints one line per test and the total.
# For polyraft, a test that ends as a line of differences.txt says is counted as an intended difference.
# The tests are built once, into WORK (default: target/etcd-conformance of the repository).
here=$(cd "$(dirname "$0")" && pwd); kind=$1 list=${2:-$here/tests.txt} sources=/usr/share/gocode/src/go.etcd.io/etcd
W=$(realpath -m "${WORK:-$here/../../../target/etcd-conformance}")
# Each test runs in a folder of its own, where a relative path would not find the binary.
[[ ${POLYRAFT:-} != */* ]] || POLYRAFT=$(realpath "$POLYRAFT")
export W here kind PORT=${PORT:-24100}; mkdir -p "$W/clientv3/integration" "$W/integration"
build() { GO111MODULE=off GOFLAGS='' GOPATH=/usr/share/gocode go "$@"; }
[ -x "$W/refuser" ] || {
    echo "{\"Replace\": {\"$sources/integration/cluster_direct.go\": \"$here/external.go\"}}" > "$W/overlay.json"
    build test -c -overlay "$W/overlay.json" -o "$W/client" go.etcd.io/etcd/clientv3/integration &&
        build test -c -overlay "$W/overlay.json" -o "$W/server" go.etcd.io/etcd/integration &&
        (cd "$here/refuser" && build build -o "$W/refuser" .) || exit 2
    ln -sfn "$sources/integration/fixtures" "$W/integration/fixtures"
}
if [ "$list" = all ]; then
    list=$W/all; (for b in client server; do (cd "$W/integration" && "$W/$b" -test.list '^Test' | grep ^Test | sed "s/^/$b /"); done) > "$list"
fi
one() { # binary, test, number of the job slot
    P=$((PORT + $3 * 300)); D=$(mktemp -d -p "$W"); ln -s "$W/integration/fixtures" "$D/fixtures"
    mkdir -p "$D/clientv3/integration" "$D/integration"; ln -s "$W/integration/fixtures" "$D/integration/fixtures"
    cd "$D/clientv3/integration" && ln -s "$W/integration/fixtures" fixtures
    run=(env TMPDIR="$D" "$W/$1" -test.run "^$2\$" -test.timeout "${LIMIT:-40}s")
    if [ "$kind" = refuser ]; then
        export ENDPOINTS=127.0.0.1:$P
        "$W/refuser" & server=$!; sleep 0.2; "${run[@]}" > "$D/log" 2>&1; kill "$server"; wait "$server" 2> /dev/null
    else NODES=${NODES:-1} PORT=$P "$here/../with-server.sh" "$kind" "${run[@]}" > "$D/log" 2>&1; fi
    # by what it prints, as the exit code also counts goroutines that the client left behind
    if grep -aq '^PASS' "$D/log" && ! grep -aq 'no tests to run' "$D/log"; then echo "ok   $1 $2"
    else
        result="$1 $2: $(grep -aE '_test.go:[0-9]+:|^panic|not get healthy|taken|no tests' "$D/log" | head -1 | cut -c1-230)"
        if [ "$kind" = polyraft ] && sed -E 's/: +[a-z0-9_]+\.go:[0-9]+:/:/' <<< "$result" | grep -qxFf "$here/differences.txt"
        then echo "diff $result"; else echo "FAIL $result"; fi
    fi
    cd "$W" && rm -rf "$D"
}
export -f one
slots=${JOBS:-2}
for slot in $(seq 0 $((slots - 1))); do
    awk "NF && (NR % $slots) == $slot" "$list" | while read -r binary name; do one "$binary" "$name" "$slot" < /dev/null; done &
done | tee "$W/result-$kind"
awk '{n[$1]++} END {printf "%d passed, %d differ as intended, %d failed\n", n["ok"], n["diff"], n["FAIL"]; exit n["FAIL"] > 0}' "$W/result-$kind"
