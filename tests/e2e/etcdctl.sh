#!/usr/bin/env bash
# Goal: etcd's own command line works on `polyraft dev`. An etcd is mirrored into it by the documented command, and
# another etcd is restored from its snapshot.
# Needs: etcd and etcdctl; ports 32379 to 32581.
# Usage: tests/e2e/etcdctl.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

# Whether the three nodes of a dev cluster on this client port know every leader and every peer.
all_ready() {
    local node status
    for node in 0 1 2; do
        status="$("$POLYRAFT" status --admin "127.0.0.1:$(($1 + 100 * node + 2))" --json 2>/dev/null)" ||
            return 1
        [[ "$status" == *'"leader":'* && "$status" != *'"leader":null'* ]] || return 1
        [[ "$status" != *'"connected":false'* ]] || return 1
    done
}

# mirrored_etcd PORT POLYRAFT: the documented command copies an etcd's keys, and the keys that are put meanwhile.
mirrored_etcd() {
    local from="127.0.0.1:$1" ctl=(env ETCDCTL_API=3 etcdctl --endpoints) etcd_pid mirror_pid key
    timeout 300 etcd --data-dir "$scratch/mirrored" --listen-client-urls "http://$from" \
        --advertise-client-urls "http://$from" --listen-peer-urls "http://127.0.0.1:$(($1 + 1))" \
        >"$scratch/mirrored.log" 2>&1 &
    etcd_pid="$!"
    until "${ctl[@]}" "$from" put moved/before yes; do
        kill -0 "$etcd_pid"
        sleep 0.5
    done
    commands runtime/server/ETCD.md '## Moving from etcd, and back' 1 |
        sed "s/ETCD/$from/; s/POLYRAFT/$2/" >"$scratch/mirror"
    ETCDCTL_API=3 timeout 300 bash -x "$scratch/mirror" &
    mirror_pid="$!"
    for key in before meanwhile; do
        "${ctl[@]}" "$from" put "moved/$key" yes
        until [[ "$("${ctl[@]}" "$2" get "moved/$key" --print-value-only)" == yes ]]; do
            kill -0 "$mirror_pid"
            sleep 0.5
        done
    done
    kill "$mirror_pid" "$etcd_pid"
}

# An etcd that was restored from a snapshot knows the keyspace's users.
restored_etcd() {
    local at="http://127.0.0.1:$1" etcd_pid waited=0 ctl=(env ETCDCTL_API=3 etcdctl --endpoints "127.0.0.1:$1")
    etcd --data-dir "$2" --listen-client-urls "$at" --advertise-client-urls "$at" \
        --listen-peer-urls "http://127.0.0.1:$(($1 + 1))" >"$scratch/restored.log" 2>&1 &
    etcd_pid="$!"
    until "${ctl[@]}" --user root:secret get answered --print-value-only 2>/dev/null | grep -x yes; do
        if ((++waited > 240)); then
            tail "$scratch/restored.log"
            kill "$etcd_pid"
            return 1
        fi
        sleep 0.5
    done
    if "${ctl[@]}" --user root:guess get answered; then
        echo "etcd took a wrong password"
        kill "$etcd_pid"
        return 1
    fi
    kill "$etcd_pid"
}

port=32379 waited=0
# Scheme and slash reach the server in `:authority`, as people type them.
nodes="http://127.0.0.1:$port/,127.0.0.1:$((port + 100)),http://127.0.0.1:$((port + 200))"
# Signing in is part of dialling, which has 2 s by default: too little on a busy machine.
ctl=(env ETCDCTL_API=3 etcdctl --endpoints "$nodes" --dial-timeout 60s --command-timeout 60s)
"$POLYRAFT" dev --keyspaces 2 --client-port "$port" \
    --data-dir "$scratch/dev" >"$scratch/dev.log" 2>&1 &
dev_pid="$!"
# Every node says that it knows the leaders: until then links are still being made and replaced,
# and a proposal on one of them may end unknown.
until all_ready "$port"; do
    if ((++waited > 240)) || ! kill -0 "$dev_pid" 2>/dev/null; then
        cat "$scratch/dev.log"
        exit 1
    fi
    sleep 0.5
done
"${ctl[@]}" put greeting hello
value="$("${ctl[@]}" get greeting --print-value-only)"
[[ "$value" == hello ]]
"${ctl[@]}" put greetings/de hallo
[[ "$("${ctl[@]}" get --prefix greeting --keys-only | grep -c greeting)" == 2 ]]
# Compares, then puts; etcdctl separates the three lists by empty lines.
value="$(printf 'value("greeting") = "hello"\n\nput answered yes\n\nput answered no\n\n' |
    "${ctl[@]}" txn)"
[[ "$value" == SUCCESS* ]]
[[ "$("${ctl[@]}" get answered --print-value-only)" == yes ]]
[[ "$("${ctl[@]}" del greeting)" == 1 ]]
[[ -z "$("${ctl[@]}" get greeting)" ]]
"${ctl[@]}" compact 3
if "${ctl[@]}" get answered --rev 2; then
    echo "a compacted revision was served"
    exit 1
fi
"${ctl[@]}" endpoint status
"${ctl[@]}" endpoint health
"${ctl[@]}" endpoint hashkv --cluster
# A watch tells what was there before it; a key goes with its lease; etcd's own tool restores a snapshot.
value="$(sed "/^yes\$/q" < <(timeout 60 "${ctl[@]}" watch answered --rev 4 2>/dev/null))"
[[ "$value" == *PUT*answered*yes* ]]
value="$("${ctl[@]}" lease grant 600 | cut -d' ' -f2)"
"${ctl[@]}" put --lease "$value" leased gone
"${ctl[@]}" lease revoke "$value"
[[ -z "$("${ctl[@]}" get leased)" ]]
[[ "$("${ctl[@]}" lock door echo inside)" == inside ]]
ctl[4]="127.0.0.1:$port"
mirrored_etcd "$((port + 20))" "${ctl[4]}"
"${ctl[@]}" user add root:secret
"${ctl[@]}" user grant-role root root
"${ctl[@]}" auth enable
"${ctl[@]}" --user root:secret snapshot save "$scratch/snapshot"
"${ctl[@]}" snapshot restore "$scratch/snapshot" --data-dir "$scratch/restored"
restored_etcd "$((port + 10))" "$scratch/restored"
