#!/bin/bash
# A Kubernetes API server moves from etcd to a polyraft cluster by import. Do its controllers go on, and does it store, list in
# pages, and watch every change?
#
#     tests/kubernetes.sh PATH/polyraft
#
# Needs kube-apiserver, kube-controller-manager, kubectl, etcd and etcdctl in PATH, jq and openssl. Everything is on loopback, from
# PORT (24400) on, and ends with the script. There is no scheduler: pods stay pending.
set -u -o pipefail
readonly OBJECTS=200
binary=$(realpath "$1") port=${PORT:-24400}
dir=$(mktemp -d) && cd "$dir" || exit 2
running=()
finish() {
    kill "${running[@]}" 2> /dev/null
    wait "${running[@]}" 2> /dev/null
    rm -rf "$dir"
}
trap finish EXIT
fail() {
    echo "FAILED: $*"
    tail -5 cluster.log server.log 2> /dev/null
    exit 1
}
until_it_works() { # what, command…
    local what=$1
    shift
    for _ in $(seq 240); do
        "$@" > /dev/null 2>&1 && return
        sleep 0.5
    done
    fail "$what"
}

(umask 077 && openssl rand -hex 24 > token)
"$binary" dev --nodes 3 --keyspaces 1 --client-port "$port" --data-dir "$dir/data" --chaos --chaos-token-file token > cluster.log 2>&1 &
running+=($!)
old="http://127.0.0.1:$((port + 80))"
etcd --data-dir etcd --listen-client-urls "$old" --advertise-client-urls "$old" \
    --listen-peer-urls "http://127.0.0.1:$((port + 81))" > etcd.log 2>&1 &
running+=($!)
endpoints=$(for node in 0 1 2; do echo "http://127.0.0.1:$((port + 100 * node))"; done | paste -sd,)
until_it_works "the cluster does not serve" curl --fail --silent "http://127.0.0.1:$port/health"

openssl genrsa -out account.key 2048 2> /dev/null && openssl rsa -in account.key -pubout -out account.pub 2> /dev/null
echo 'secret,admin,1,"system:masters"' > tokens
kube() {
    kubectl --kubeconfig=config --cache-dir=cache "$@"
}
serve() { # endpoints
    kube-apiserver --etcd-servers="$1" --bind-address=127.0.0.1 --secure-port=$((port + 90)) --cert-dir=certs \
        --service-cluster-ip-range=10.0.0.0/24 --service-account-issuer=https://kubernetes.default.svc \
        --service-account-key-file=account.pub --service-account-signing-key-file=account.key \
        --authorization-mode=RBAC --token-auth-file=tokens --disable-admission-plugins=ServiceAccount > server.log 2>&1 &
    server=$! running+=($!)
    until_it_works "the API server does not get ready" kube get --raw /readyz
}
has_pods() {
    [ "$(kube get pods --no-headers | wc -l)" = "$1" ]
}
objects() {
    kube get pods,replicasets,deployments,clusterroles -o json | jq -c '.items[].metadata | [.uid, .resourceVersion]'
}
{
    kube config set-cluster one --server="https://127.0.0.1:$((port + 90))" --insecure-skip-tls-verify
    kube config set-credentials admin --token=secret
    kube config set-context one --cluster=one --user=admin && kube config use-context one
} > /dev/null

serve "$old"
kube-controller-manager --kubeconfig=config --controllers=deployment,replicaset --leader-elect=false --secure-port=0 -v=3 \
    > controllers.log 2>&1 &
controllers=$! running+=($!)
kube create deployment before --image=none --replicas=5 > /dev/null
until_it_works "the controllers make no pods" has_pods 5
sleep 5
objects > objects.before
revision=$(kube get --raw /api/v1/pods | jq -r .metadata.resourceVersion)
{ kill -KILL "$server" && wait "$server"; } 2> /dev/null
ETCDCTL_API=3 etcdctl --endpoints "$old" snapshot save snapshot.db > /dev/null 2>&1 || fail "a snapshot"
"$binary" keyspace import default snapshot.db --admin "127.0.0.1:$((port + 2))" --token-file token || fail "the import"
# The controllers miss the next changes, and must find them by listing again.
kill -STOP "$controllers"
serve "$endpoints"
objects | cmp -s - objects.before || { kill -CONT "$controllers"; fail "objects have changed"; }
kube get --raw "/api/v1/pods?watch=1&timeoutSeconds=5&resourceVersion=$revision" > old-watch 2>&1
kube delete "$(kube get pods -o name | head -1)" > /dev/null
kube create deployment after --image=none --replicas=3 > /dev/null
kill -CONT "$controllers"
grep -q Expired old-watch || fail "a watch from before goes on: $(cat old-watch)"
until_it_works "the controllers have missed a change" has_pods 8
echo "moved: $(wc -l < objects.before) objects are as they were; the controllers have listed again, and missed nothing"
echo "ready: $(kube version 2> /dev/null | tail -1)"

kube create namespace demo > /dev/null || fail "a namespace"
kube --namespace demo get configmaps --watch --output-watch-events > watched 2> /dev/null &
running+=($!)
sleep 1
for number in $(seq "$OBJECTS"); do
    printf -- '---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: m%s}\ndata: {n: "%s"}\n' "$number" "$number"
done > objects.yaml
kube --namespace demo apply -f objects.yaml > /dev/null || fail "$OBJECTS objects"
kube --namespace demo patch configmap m1 -p '{"data":{"n":"changed"}}' > /dev/null || fail "a change"
kube --namespace demo delete configmap m2 > /dev/null || fail "a deletion"
listed=$(kube --namespace demo get configmaps --chunk-size=50 --no-headers | wc -l)
[ "$listed" = $((OBJECTS - 1)) ] || fail "$listed objects are listed"
seen() {
    [ "$(grep -c '^ADDED' watched) $(grep -c '^MODIFIED' watched) $(grep -c '^DELETED' watched)" = "$OBJECTS 1 1" ]
}
until_it_works "a watch has missed or repeated something: $(cut -d' ' -f1 watched | sort | uniq -c | paste -sd' ')" seen
kube get --raw /healthz/etcd > /dev/null || fail "the API server's own check"
echo "ok: $OBJECTS objects written, listed in pages, and watched, each once"
