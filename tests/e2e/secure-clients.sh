#!/usr/bin/env bash
# Goal: clients connect by TLS, each as the user of its certificate, to a keyspace that reaches its quota and recovers.
# Needs: openssl and etcdctl; ports 32679 to 32681.
# Usage: tests/e2e/secure-clients.sh PATH/TO/polyraft
set -euo pipefail
# shellcheck source=tests/e2e/setup.sh
source "$(dirname "$0")/setup.sh"

dir="$scratch/secure" port=32679 waited=0
"$POLYRAFT" certs init --cluster demo --dir "$dir"
"$POLYRAFT" certs issue --dir "$dir" --node 1
openssl req -x509 -newkey ed25519 -noenc -days 2 -subj /CN=clients -keyout "$dir/clients.key" -out "$dir/clients.pem"
for name in server root guest; do
    openssl req -newkey ed25519 -noenc -subj "/CN=$name" -keyout "$dir/$name.key" -out "$dir/$name.csr"
    openssl x509 -req -days 2 -in "$dir/$name.csr" -CA "$dir/clients.pem" -CAkey "$dir/clients.key" \
        -extfile <(echo subjectAltName=IP:127.0.0.1) -out "$dir/$name.pem"
done
cat >"$dir/node.toml" <<END
node_id = 1
data_dir = "$dir/data"
listen = "127.0.0.1:$((port + 1))"
tls = { ca = "$dir/ca.pem", cert = "$dir/node-1.pem", key = "$dir/node-1.key" }
cluster = { name = "demo", profile = "dev", nodes = [{ id = 1, address = "127.0.0.1:$((port + 1))" }], groups = [{ id = 1, name = "default" }] }
[server]
client_listen = "127.0.0.1:$port"
admin_listen = "127.0.0.1:$((port + 2))"
quota_per_keyspace = "64KiB"
client_tls = { cert = "$dir/server.pem", key = "$dir/server.key", ca = "$dir/clients.pem" }
END
"$POLYRAFT" node --config "$dir/node.toml" --check
"$POLYRAFT" node --config "$dir/node.toml" >"$dir/log" 2>&1 &
dev_pid="$!"
ctl=(env ETCDCTL_API=3 etcdctl --endpoints "https://127.0.0.1:$port" --cacert "$dir/clients.pem")
as() { "${ctl[@]}" --cert "$dir/$1.pem" --key "$dir/$1.key" "${@:2}"; }
until as root put greeting hello; do
    if ((++waited > 240)) || ! kill -0 "$dev_pid" 2>/dev/null; then
        cat "$dir/log"
        exit 1
    fi
    sleep 0.5
done
if "${ctl[@]}" get greeting; then
    echo "a client without a certificate was served"
    exit 1
fi
as root user add root --no-password
as root role add root
as root user grant-role root root
as root auth enable
[[ "$(as root get greeting --print-value-only)" == hello ]]
if as guest get greeting; then
    echo "a user without permission was served"
    exit 1
fi
for name in 1 2 3; do as root put large "$(head -c 30000 /dev/zero | tr '\0' x)" || true; done
if as root put greeting again; then
    echo "a full keyspace took a put"
    exit 1
fi
[[ "$(as root alarm list)" == *NOSPACE* ]]
deadline=$((SECONDS + 30))
until [[ "$("$POLYRAFT" cluster check --admin "127.0.0.1:$((port + 2))" 2>&1)" == *"reached its quota"* ]]; do
    if ((SECONDS > deadline)); then
        echo "cluster check does not name the quota"
        exit 1
    fi
    sleep 0.5
done
as root compact --physical "$(as root get greeting -w fields | awk '/"Revision"/ { print $3; exit }')"
as root put greeting again
[[ -z "$(as root alarm list)" ]]
