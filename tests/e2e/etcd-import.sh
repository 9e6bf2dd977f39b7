#!/usr/bin/env bash
# Goal: an etcd's snapshot becomes a keyspace with the same keys, revisions, leases and users; a bad file changes nothing.
# Needs: etcd, or another one in ETCD; etcdctl and jq; ports 12779 to 12791.
# Usage: tests/e2e/etcd-import.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"
cd "$scratch"
# Passwords take long to check on a busy machine.
export ETCDCTL_API=3 ETCDCTL_DIAL_TIMEOUT=90s ETCDCTL_COMMAND_TIMEOUT=90s
readonly OLD=127.0.0.1:12779 NEW=127.0.0.1:12790

old() { etcdctl --endpoints "$OLD" "$@"; }
new() { etcdctl --endpoints "$NEW" "$@"; }
import() { "$POLYRAFT" keyspace import default "$@" --admin 127.0.0.1:12791 --token-file token; }

# describe old|new
describe() {
    "$1" --user root:secret get "" --from-key -w json | jq -S .kvs
    "$1" --user root:secret lease timetolive "$lease" --keys | sed 's/remaining([0-9]*s)//'
    "$1" --user root:secret role get readers
    "$1" --user reader:word get app/3
    "$1" --user reader:word get large 2>&1 | grep -o 'permission denied' | tail -1 || true
}

# refused WHY COMMAND...
refused() {
    if "${@:2}" >said 2>&1; then
        echo "accepted: ${*:2}"
        return 1
    fi
    grep "$1" said || { cat said && return 1; }
}

"${ETCD:-etcd}" --data-dir etcd --listen-client-urls "http://$OLD" --advertise-client-urls "http://$OLD" \
    --listen-peer-urls http://127.0.0.1:12780 >etcd.log 2>&1 &
"$POLYRAFT" certs init --cluster demo --dir certs >/dev/null
"$POLYRAFT" certs issue --dir certs --node 1 >/dev/null
(umask 077 && openssl rand -hex 24 >token)
cat >node.toml <<END
node_id = 1
data_dir = "data"
listen = "127.0.0.1:12789"
tls = { ca = "certs/ca.pem", cert = "certs/node-1.pem", key = "certs/node-1.key" }
cluster = { name = "demo", nodes = [{ id = 1, address = "127.0.0.1:12789" }], groups = [{ id = 1, name = "default" }] }
server = { client_listen = "$NEW", admin_listen = "127.0.0.1:12791", admin_access = { destroy_token_file = "token" } }
END
"$POLYRAFT" node --config node.toml 2>node.log &
for _ in $(seq 120); do
    old get any >/dev/null 2>&1 && new get any >/dev/null 2>&1 && break
    sleep 0.5
done

{
    lease="$(old lease grant 3600 | cut -d' ' -f2)"
    for number in $(seq 60); do old put "app/$((number % 20))" "$(head -c "$((number * 50))" /dev/zero | tr '\0' x)"; done
    old del app/7
    old compact 30
    head -c 1000000 /dev/urandom | old put large
    old put leased yes --lease "$lease"
    old del app/8
    old user add root:secret && old user grant-role root root
    old user add reader:word && old role add readers && old user grant-role reader readers
    old role grant-permission readers read app/ --prefix
    old auth enable
    old --user root:secret snapshot save snapshot.db
} >/dev/null

head -c 100000 snapshot.db >short.db
refused 'cut short' import short.db
gzip -k snapshot.db
refused 'not a snapshot of etcd' import snapshot.db.gz
{ head -c 500000 snapshot.db && printf changed && tail -c +500008 snapshot.db; } >changed.db
refused 'does not match the SHA-256' import changed.db
new put present yes
refused 'these hold data' import snapshot.db
import snapshot.db --replace | grep 'keys: 20, leases: 1, users: 2, roles: [12], authentication on'
describe old >old.txt
grep -q 'permission denied' old.txt
describe new | diff old.txt -
refused 'has been compacted' new --user root:secret get app/3 --rev 60

# polyraft's own snapshot.
new --user root:secret snapshot save own.db
import own.db --replace
describe new | diff old.txt -
new --user root:secret lease revoke "$lease"
[[ -z "$(new --user root:secret get leased)" ]]
echo "ok: $("${ETCD:-etcd}" --version | sed -n 1p)"
