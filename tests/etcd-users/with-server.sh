#!/bin/bash
# Starts a fresh server on loopback, runs COMMAND with $ENDPOINTS (host:port,…) and $KIND set, and stops the server.
# usage: [NODES=3] [PORT=24100] [ETCD=etcd] [POLYRAFT=polyraft] [ETCDCTL=etcdctl] with-server.sh etcd|polyraft COMMAND…
# Node n: clients at PORT + 100(n-1), peers one above. Data and logs: $SERVER_DIR (default: a new temp folder, removed).
export KIND=$1 ETCDCTL_API=3; shift
NODES=${NODES:-1} PORT=${PORT:-24100} ETCDCTL=${ETCDCTL:-etcdctl}
D=${SERVER_DIR:-$(mktemp -d)}; mkdir -p "$D"
client() { echo $((PORT + 100 * ($1 - 1))); }
peer() { echo $((PORT + 100 * ($1 - 1) + 1)); }
ENDPOINTS=$(for n in $(seq "$NODES"); do echo "127.0.0.1:$(client "$n")"; done | paste -sd,); export ENDPOINTS
for n in $(seq "$NODES"); do
    (: < "/dev/tcp/127.0.0.1/$(client "$n")") 2> /dev/null && { echo "port $(client "$n") is taken" >&2; exit 2; }
done
pids=()
stop() {
    kill "${pids[@]}" 2>/dev/null; wait "${pids[@]}" 2>/dev/null
    [ -n "$SERVER_DIR" ] || rm -rf "$D"
}
trap stop EXIT; trap 'exit 130' INT TERM
case $KIND in
etcd)
    all=$(for n in $(seq "$NODES"); do echo "n$n=http://127.0.0.1:$(peer "$n")"; done | paste -sd,)
    read -ra flags <<< "${ETCD_FLAGS:-}"
    for n in $(seq "$NODES"); do
        "${ETCD:-etcd}" --name "n$n" --data-dir "$D/n$n" --logger zap --log-level "${ETCD_LEVEL:-warn}" \
            --listen-client-urls "http://127.0.0.1:$(client "$n")" --advertise-client-urls "http://127.0.0.1:$(client "$n")" \
            --listen-peer-urls "http://127.0.0.1:$(peer "$n")" --initial-advertise-peer-urls "http://127.0.0.1:$(peer "$n")" \
            --initial-cluster "$all" --initial-cluster-state new "${flags[@]}" > "$D/n$n.log" 2>&1 &
        pids+=($!)
    done ;;
polyraft)
    "${POLYRAFT:-polyraft}" dev --nodes "$NODES" --keyspaces 1 --client-port "$PORT" --data-dir "$D/data" > "$D/log" 2>&1 &
    pids+=($!) ;;
*) echo "etcd or polyraft, not '$KIND'" >&2; exit 2 ;;
esac
for try in $(seq 100); do
    "$ETCDCTL" --endpoints "$ENDPOINTS" --command-timeout 1s endpoint health > /dev/null 2>&1 && break
    if ! kill -0 "${pids[@]}" 2> /dev/null || [ "$try" -eq 100 ]; then
        echo "the server did not get healthy:" >&2; tail -n 5 "$D"/*log >&2; exit 2
    fi
    sleep 0.2
done
"$@"
