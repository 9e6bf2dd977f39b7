#!/usr/bin/env bash
# Goal: runtime/service/docs/tutorial.md works as it stands, and its processes have all that an operator needs.
# Method: its blocks of commands in one shell. Further checks run between them, against the same processes.
# Needs: curl, jq, Python, Prometheus and the built example `bank`. With TUTORIAL=path or git it needs cargo and the registry of crates
# instead of the example: the crate is then built outside of the repository, upgraded, and given a fault that chaos must find.
# Usage: [TUTORIAL=path|git] tests/e2e/tutorial.sh PATH/TO/polyraft
# shellcheck disable=SC2016,SC2086,SC2154 # The page defines `admin`, which is several words, and `pid`.
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

root="$PWD" page="$PWD/runtime/service/docs/tutorial.md" source="${TUTORIAL:-}"
# The builds share their dependencies, and are fast enough for the scenarios' time limits.
export CARGO_BUILD_BUILD_DIR="${CARGO_TARGET_DIR:-$root/target}/ci/tutorial" CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_DEBUG=none
export CARGO_INCREMENTAL=0 URL="file://$root" PATH="$scratch/bin:$PATH"
unset CARGO_TARGET_DIR
mkdir "$scratch/bin" && ln -s "$POLYRAFT" "$scratch/bin/polyraft" && ln -s "$root" "$scratch/polyraft"
cd "$scratch"
trap 'echo "FAILED: $BASH_COMMAND"; tail -n 5 node-*.log; [[ -z "${workload:-}" ]] || kill "$workload"' ERR
set -E

# follow HEADING NUMBER: a command before `&&` must not fail either.
follow() {
    local block
    echo "--- $1"
    block="$(commands "$page" "## $1" "$2" | sed '/() {\|^(/! s/ && /; /g')"
    [[ -n "$block" ]]
    eval "$block"
}

# refuses TEXT COMMAND...: the command fails, and says this.
refuses() {
    if "${@:2}" >said 2>&1; then
        echo "accepted: ${*:2}"
        return 1
    fi
    grep -F -- "$1" said || { cat said && return 1; }
}

# shows PORT/PATH TEXT: within a minute, the page has this.
shows() {
    timeout 60 bash -c 'until curl -s "127.0.0.1:$0" | grep -F -- "$1"; do sleep 0.2; done' "$@"
}

make_crate() {
    awk '/^```/ { inside = /^```rust/; next } inside' "$page" >main.rs
    diff main.rs <(tail -n +3 "$root/runtime/service/examples/bank/main.rs")
    (($(sed -n '/^fn main/,$p' main.rs | wc -l) <= 25))
    if [[ -z "$source" ]]; then
        mkdir -p bank/target/debug && cd bank
        cp "$PROGRAMS/examples/bank" target/debug/ && cp "$root/runtime/service/examples/bank/workload.py" .
        return
    fi
    follow "Make the crate" 1
    follow "Make the crate" "$([[ "$source" == git ]] && echo 3 || echo 2)"
    cp ../main.rs src/main.rs
    (($(rustfmt --edition 2024 <src/main.rs | sed -n '/^fn main/,$p' | wc -l) <= 25))
    follow "Make the crate" 4
    if cargo tree --edges normal --prefix none | grep -E 'etcd|kafka|tonic'; then
        return 1
    fi
}

check_the_process() {
    ./bank-1 node --config node-1.toml --check | grep -x 'amount_max = 1000'
    refuses 'server.service.amount_mxa' env POLYRAFT_SERVER__SERVICE__AMOUNT_MXA=1 ./bank-1 node --config node-1.toml
    refuses 'cannot listen on 127.0.0.1:24711' ./bank-1 node --config node-1.toml
    ask 127.0.0.1:24721/ | grep -c '<html'
    ask 127.0.0.1:24721/summary | jq -e .node
    refuses 401 curl -sSf -X POST 127.0.0.1:24721/bank/version
    polyraft certs rotate --dir certs --node 1
    kill -HUP "${pid[1]}"
    timeout 60 bash -c 'until grep "certificates reloaded" node-1.log; do sleep 0.1; done'
}

# The shipped unit's command starts the program, which tells systemd that it is ready and alive.
check_the_unit() {
    local command
    command="$(sed -n 's#^ExecStart=\(.*\)/etc/polyraft/node.toml#\1node-3.toml#p' "$root/deploy/systemd/polyraft.service")"
    stop 3
    python3 -uc 'import socket; s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); s.bind("notify"); s.settimeout(60)
while b"STOPPING" not in (said := s.recv(999)): print(said.decode())' >notified &
    timeout 60 bash -c 'until [[ -S notify ]]; do sleep 0.1; done'
    PROGRAM="$PWD/bank-1" NOTIFY_SOCKET="$PWD/notify" WATCHDOG_USEC=4000000 bash -c "exec $command" 2>>node-3.log &
    pid[3]="$!"
    timeout 60 bash -c 'until grep -qx READY=1 notified && grep -qx WATCHDOG=1 notified; do sleep 0.1; done'
    stop 3
    start bank-1 3
    polyraft cluster check --wait 2m $admin
}

check_commands() {
    polyraft status $admin
    polyraft groups $admin --by cost
    polyraft balance $admin
    polyraft cluster raise-version $admin
    polyraft topic create more --kind bank --partitions 2 $admin
    polyraft topic add-partitions more --total 3 $admin
    polyraft topic move-leader more --partition 0 --to 2 $admin
    polyraft topic alter more --min-in-sync 3 $admin
    polyraft topic list $admin | grep more
    polyraft topic delete more --yes $admin
    refuses 'has no service' polyraft topic create more --kind bnak $admin
    refuses 'no state machine' polyraft keyspace create more $admin
    polyraft cluster drain 2 $admin
    polyraft cluster drain 2 --end $admin
    polyraft cluster replace --group accounts/0 --node 3 --yes $admin
    polyraft cluster check --wait 2m $admin
}

# A stock node joins. It gets none of the bank's replicas, and on the bank's data it serves nothing.
check_other_program() {
    polyraft certs issue --dir certs --node 4
    sed '/^\[server.service\]/,$d; s/^node_id = 3/node_id = 4/; /^listen\|_listen\|^data_dir\|^cert\|^key/ s/3\([".]\)/4\1/
        /^nodes = /,/^]/ c nodes = [{ id = 4, address = "127.0.0.1:24704" }]\njoin = ["127.0.0.1:24701"]' node-3.toml >node-4.toml
    polyraft cluster add 4 127.0.0.1:24704 $admin
    start ../bin/polyraft 4
    ask 127.0.0.1:24724/readyz
    polyraft cluster check --wait 2m $admin
    refuses 'nodes 4 have no state machine for kind "bank"' polyraft topic create wide --voters 4 $admin
    [[ "$(ask 127.0.0.1:24724/status | jq '[.groups[] | select(.name | startswith("__t/"))] | length')" == 0 ]]
    polyraft cluster remove 4 --yes $admin
    stop 4

    stop 3
    polyraft inspect data-3 --verify
    # On another port: the workload would take etcd's 404 for an answer of the bank.
    sed '/^\[server.service\]/,$d; s/:24713/:24714/' node-3.toml >node-9.toml
    start ../bin/polyraft 9
    shows 24723/readyz 'no state machine for kind'
    stop 9
    start bank-1 3
    polyraft cluster check --wait 2m $admin
}

# Some series exist only on a node that has taken a fault.
check_series() {
    stop 3
    (umask 077 && head -c 24 /dev/urandom | base64 >chaos-token)
    ./bank-1 node --config node-3.toml --chaos --chaos-token-file chaos-token 2>>node-3.log &
    pid[3]="$!"
    ask -H "Authorization: Bearer $(<token)" --json '{"kind":"link","peer":1,"direction":"out","delay":"1ms"}' 127.0.0.1:24723/chaos/faults
    "$root/tests/e2e/series.py" 127.0.0.1:2472{1,2,3}
}

# A node whose topic is gone says so. One whose topic does not fit keeps running, so that an operator can mend that.
check_a_wrong_topic() {
    polyraft topic delete accounts --yes $admin
    shows 24721/readyz/bank 'does not exist'
    refuses 'no client of kind "bank" is served on' polyraft cluster check $admin
    polyraft topic create accounts --partitions 2 $admin
    stop 1
    start bank-1 1
    shows 24721/readyz/bank 'has 2 partitions, not 4'
    polyraft topic alter accounts --set polyraft.key.partitions=4 $admin
    shows 24722/readyz/bank 'has no partition 2'
    polyraft cluster restore backups --replace --yes $admin
    for n in 1 2 3; do ask "127.0.0.1:2472$n/readyz/bank"; done
    ask 127.0.0.1:24711/accounts/ada | grep -x 70
}

check_recovery() {
    stop 2
    stop 3
    polyraft cluster recover --dead 2,3 --plan plan.json $admin
    polyraft cluster recover --apply plan.json --yes $admin
    for n in 2 3; do rm -r "data-$n" && start bank-1 $n; done
    polyraft cluster check --wait 3m $admin
    ask 127.0.0.1:24713/accounts/ada | grep -x 70
}

check_rollback() {
    stop 3
    start bank-1 3
    shows 24723/readyz 'the group needs 2'
    ask 127.0.0.1:24711/accounts/bo | grep -x 30
}

check_double_credit() {
    sed -i 's/number > get(state, &last_credited)?/true/' src/accounts.rs
    cargo build
    refuses 'the books do not balance' \
        polyraft chaos run ../polyraft/deploy/chaos/scenarios/rolling-kill9.toml --program target/debug/bank -- ./workload.py
    grep -x 'verdict: violated' said
}

# under_load COMMAND...: the books balance afterwards.
under_load() {
    local workload
    exec {input}> >(CHAOS_CLIENTS=127.0.0.1:24711,127.0.0.1:24712,127.0.0.1:24713 exec ./workload.py >books 2>&1)
    workload="$!"
    # Nodes that are started meanwhile must not keep the workload's input open.
    "$@" {input}>&-
    exec {input}>&-
    wait "$workload" || true
    grep -x 'the books balance' books || { cat books && return 1; }
}

make_crate
follow "Start three nodes" 1
follow "Use it" 1
follow "Operate it" 1
check_the_process
check_the_unit
under_load check_commands
under_load check_other_program
follow "Restore a backup" 1
polyraft backup verify backups
polyraft backup list backups
polyraft cluster backup backups $admin
under_load check_series
check_a_wrong_topic
check_recovery
if [[ -n "$source" ]]; then
    under_load follow "Upgrade the machine" 1
    check_rollback
fi
follow "Break it" 1
if [[ "$source" == path ]]; then
    check_double_credit
fi
