#!/usr/bin/env bash
# Runs the chart on a real Kubernetes of one machine, and changes its cluster while a client writes:
#
#     deploy/kubernetes/check.sh PATH/polyraft [PATH/ledger]
#
# The commands are those of deploy/KUBERNETES.md and BACKUP.md. First a secure cluster is installed, gets new certificates and a
# fourth node, and is backed up. No running container may have a private key other than its node's.
#
# Then, with the default values: install three nodes, upgrade them, grow to five, go on
# with the last three, and back them up. Each step prints the longest time without an acknowledged write. No such write may be lost, and no
# `preStop` hook may fail. With `ledger`, a program of tests/etcd-client, eight more clients write as fast as they can,
# and the cluster is also restarted and grown a second time.
#
# Needs root, Debian's containerd, runc, containernetworking-plugins (or CNI_BIN), etcd-server, etcd-client, iptables, iproute2, curl,
# jq and openssl, and in PATH conda-forge's kubernetes-server, kubernetes-client, kubernetes-helm and coredns. Tested with
# Kubernetes 1.34. Runs in a sandbox (../procedures/sandbox.sh); ends with 77 if the machine cannot run containers.
# With kcat in PATH, Kafka's first user also writes and reads a record.
# Not here: several machines, network policies, cert-manager, Prometheus, and the image as the Containerfile builds it.
set -euo pipefail
source "$(dirname "$0")/../procedures/sandbox.sh"
readonly CNI_BIN="${CNI_BIN:-/usr/lib/cni}" NODE=10.99.0.1 DNS=10.96.0.10
readonly SERVICE=http://db-polyraft.default.svc.cluster.local:2379

if [[ "${1:-}" != --inside ]]; then
    (($# == 1 || $# == 2)) || usage
    needs "$@" kube-{apiserver,controller-manager,scheduler,proxy} kubelet kubectl helm etcd etcdctl coredns containerd ctr \
        openssl "$CNI_BIN/bridge"
    sandboxed "$(realpath "$1")" "${2:+$(realpath "$2")}"
fi

ledger="$4"
furnish "$2" "$3"
export KUBECONFIG="$dir/kubeconfig"

state() {
    kubectl logs --selector app.kubernetes.io/instance=db --prefix --tail 15 | cut -c -300
    kubectl get events --field-selector type=Warning | tail -n 8
    kubectl get pods
    tail -n 8 commands.log
}

# ---- one machine ------------------------------------------------------------------------------

# The kubelet sets these for the whole kernel.
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys \
    kernel/keys/root_maxbytes; do
    cat "/proc/sys/$setting" >"${setting//\//.}"
    mount --bind "${setting//\//.}" "/proc/sys/$setting"
done

ip address add "$DNS/32" dev lo
ip link add node type bridge
ip address add "$NODE/24" dev node
ip link set node up
ip route add default dev node
echo "nameserver $DNS" >/etc/resolv.conf
mkdir cni

# ---- Kubernetes -------------------------------------------------------------------------------

openssl genrsa -out account.key 2048 2>/dev/null
openssl rsa -in account.key -pubout -out account.pub 2>/dev/null
echo 'secret,admin,1,"system:masters"' >tokens
cat >kubeconfig <<END
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}],
 clusters: [{name: c, cluster: {server: "https://$NODE:6443", insecure-skip-tls-verify: true}}],
 users: [{name: u, user: {token: secret}}]}
END
cat >containerd.toml <<END
version = 2
root = "$dir/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
restrict_oom_score_adj = true
cni = { bin_dir = "$CNI_BIN", conf_dir = "$dir/cni" }
END
cat >cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "isGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.88.0.0/16"}]],
 "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
enforceNodeAllocatable: []
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
failSwapOn: false
clusterDNS: [$DNS]
clusterDomain: cluster.local
volumePluginDir: $dir/plugins
END
cat >proxy.yaml <<END
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clusterCIDR: 10.88.0.0/16
clientConnection: {kubeconfig: $KUBECONFIG}
conntrack: {maxPerCore: 0}
END
cat >Corefile <<END
. {
    bind $DNS
    kubernetes cluster.local {
        kubeconfig $KUBECONFIG c
        ttl 5
    }
}
END

start etcd etcd --data-dir etcd
until_it_works curl -fs 127.0.0.1:2379/health
start apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address="$NODE" --cert-dir=apiserver \
    --service-cluster-ip-range=10.96.0.0/16 --service-account-issuer=https://kubernetes.default.svc \
    --service-account-key-file=account.pub --service-account-signing-key-file=account.key \
    --authorization-mode=RBAC --token-auth-file=tokens --kubelet-preferred-address-types=InternalIP
start containerd containerd --config containerd.toml
until_it_works kubectl get --raw /readyz
start controllers kube-controller-manager --kubeconfig="$KUBECONFIG" --cert-dir=controllers --leader-elect=false \
    --service-account-private-key-file=account.key --flex-volume-plugin-dir="$dir/plugins" --node-monitor-grace-period=1h
start scheduler kube-scheduler --kubeconfig="$KUBECONFIG" --leader-elect=false
start proxy kube-proxy --config=proxy.yaml --hostname-override=machine
start dns coredns -conf Corefile
start kubelet kubelet --config=kubelet.yaml --kubeconfig="$KUBECONFIG" --root-dir="$dir/kubelet" --cert-dir=kubelet-certs \
    --hostname-override=machine --node-ip="$NODE"
until_it_works kubectl wait --for=condition=Ready node/machine

# ---- images and disks -------------------------------------------------------------------------

version="$(sed -n 's/^appVersion: *"\?\([^"]*\)"\?$/\1/p' "$repository/deploy/helm/polyraft/Chart.yaml")"
add_programs roots/polyraft polyraft
image "docker.io/library/polyraft:$version" roots/polyraft '["polyraft"]' | ctr --namespace k8s.io images import - >/dev/null
add_programs roots/pause sleep
image docker.io/library/pause:1 roots/pause '["sleep", "infinity"]' | ctr --namespace k8s.io images import - >/dev/null

for disk in {1..13}; do
    mkdir -p "disks/$disk"
    echo "{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk-$disk}, spec: {capacity: {storage: 20Gi},
        accessModes: [ReadWriteOnce], local: {path: $dir/disks/$disk}, nodeAffinity: {required: {nodeSelectorTerms: [
        {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [machine]}]}]}}}}"
    echo ---
done | kubectl apply -f - >/dev/null

# ---- clients ----------------------------------------------------------------------------------

# Five puts per second through the Service. The file `writes` gets the time and the key of each acknowledged one.
write() {
    local number=0 key
    until [[ -e finished ]]; do
        # Twelve letters and digits are base64, as the gateway wants it.
        printf -v key 'key%09d' "$((++number))"
        if curl -fs -m 5 -o /dev/null "$SERVICE/v3/kv/put" -d "{\"key\": \"$key\"}"; then
            echo "$EPOCHREALTIME $key" >>writes
        fi
        sleep 0.2
    done
}

write_fast() {
    until [[ -e finished ]]; do
        # It fails if nothing was acknowledged, which `step` judges.
        "$ledger" put-load --endpoints "$SERVICE" --seconds 20 --clients 8 --ledger fast-writes || true
    done
}

has_writes() { # more than this number
    (($(wc -l <writes) > $1))
}

has_snapshot() {
    curl -fs -m 60 "$SERVICE/v3/maintenance/snapshot" -d '{}' | tail -n 1 | jq -e '.result.blob | length == 44'
}

host() { # node
    echo "db-polyraft-$1.db-polyraft-peers.default.svc.cluster.local"
}

address() { # node
    echo "http://$(host "$1"):2379"
}

verify() { # nodes: each reads every acknowledged write
    local node lost endpoints=""
    for node in "$@"; do
        until_it_works curl -fsS -m 60 -o keys.json "$(address "$node")/v3/kv/range" \
            -d '{"key": "key0", "range_end": "kez0", "keys_only": true}'
        lost="$(comm -23 <(cut -d' ' -f2 writes | sort) <(jq -r '.kvs[].key' keys.json | sort) | wc -l)"
        ((lost == 0)) || fail "node $node lacks $lost acknowledged writes"
        endpoints+="$(address "$node"),"
    done
    echo "nodes $* have all $(wc -l <writes) acknowledged writes"
    [[ -z "$ledger" ]] || "$ledger" verify --endpoints "${endpoints%,}" --ledger fast-writes || fail "ledger verify"
}

# ---- private keys -----------------------------------------------------------------------------

# Prints the pod and the checksum of every private key that a running container can see, on any of its mounts.
keys_in_containers() {
    local container pid pod
    while read -r container pid; do
        pod="$(ctr --namespace k8s.io containers info "$container" | jq -r '.Labels["io.kubernetes.pod.name"]')"
        { grep -rIlZ --exclude-dir={proc,sys} --devices=skip '^-----BEGIN .*PRIVATE KEY' "/proc/$pid/root/" || true; } |
            xargs -0r sha256sum | awk -v pod="$pod" '{ print pod, $1 }'
    done < <(ctr --namespace k8s.io tasks list | awk '$3 == "RUNNING" { print $1, $2 }') | sort
}

has_own_keys_only() { # the authority's folder, nodes
    local node
    diff <(keys_in_containers) <(for node in "${@:2}"; do
        echo "db-polyraft-$node $(sha256sum <"$1/node-$node.key" | cut -d' ' -f1)"
    done | sort)
}

check_keys() { # the authority's folder, nodes
    has_own_keys_only "$@" >keys.log || fail "the containers' private keys"
    echo "the containers of nodes ${*:2} each have their own private key, and no other"
}

check_that_keys_are_noticed() { # the authority's folder, nodes
    echo '{apiVersion: v1, kind: Pod, metadata: {name: all-keys}, spec: {automountServiceAccountToken: false,
        containers: [{name: a, image: "pause:1", volumeMounts: [{name: a, mountPath: /a}]}],
        volumes: [{name: a, secret: {secretName: polyraft-certs}}]}}' | kubectl apply -f - >/dev/null
    until_it_works kubectl wait --for=condition=Ready pod/all-keys
    (($(keys_in_containers | grep -c '^all-keys ') == $# - 1)) || fail "a pod that mounts the whole Secret is not noticed"
    kubectl delete pod all-keys --grace-period=1 >/dev/null
}

# ---- the steps --------------------------------------------------------------------------------

# What one busy machine needs beyond the text.
echo '{antiAffinity: preferred, resources: {requests: {cpu: 100m, memory: 256Mi}}}' >machine.yaml
helm() {
    [[ "$1" != install ]] || set -- "$@" --values machine.yaml
    command helm "$@"
}
export -f helm
ln -s "$repository/deploy" deploy

documented() { # heading, number, edit: runs that block of commands
    block "$1" "$2" | sed "${3:-}" >commands
    timeout "$((2 * WAIT_MAX_S))" bash -euxo pipefail commands >commands.log 2>&1 || fail "block $2 below $1"
}

check_hooks() { # name of the step
    kubectl get events --field-selector reason=FailedPreStopHook --no-headers >hooks.log 2>/dev/null
    [[ ! -s hooks.log ]] || fail "$1: a preStop hook failed"
}

back_up() {
    echo '{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: backups},
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}' | kubectl apply -f - >/dev/null
    documented '## Backups in Kubernetes' 1
    polyraft backup verify "disks/$(kubectl get pvc backups -o 'jsonpath={.spec.volumeName}' | cut -d- -f2)" || fail "the backup"
}

step() { # name, command…: runs it, and says what the client saw meanwhile
    local first began="$SECONDS"
    first="$(wc -l <writes)"
    "${@:2}"
    until_it_works has_writes "$(wc -l <writes)"
    check_hooks "$1"
    tail -n "+$first" writes | awk -v step="$1, $((SECONDS - began)) s" '
        NR > 1 && $1 - last > pause { pause = $1 - last } { last = $1 }
        END { printf "%s: %d writes acknowledged, the longest pause was %.1f s\n", step, NR - 1, pause }'
}

restart() {
    kubectl rollout restart statefulset/db-polyraft >/dev/null
    kubectl rollout status statefulset/db-polyraft --timeout=20m >/dev/null || fail "the restart"
}

is_held() {
    kubectl exec db-polyraft-3 -- polyraft cluster status --token-file /etc/polyraft/tokens/read | grep 'held by nodes 1,2,3'
}

upgrade() {
    # The new image is the same under another tag.
    ctr --namespace k8s.io images tag docker.io/library/polyraft:{"$version",next} >/dev/null
    documented '## Upgrades in Kubernetes' 1 '1i tag=next version=10'
    [[ "$(kubectl get pods -o 'jsonpath={..spec.containers[0].image}')" == "polyraft:next polyraft:next polyraft:next" ]] ||
        fail "not every pod has the new image"
    until_it_works is_held
    documented '## Upgrades in Kubernetes' 2
}

# ---- a secure cluster -------------------------------------------------------------------------

as_operator() { # command…
    # shellcheck source=/dev/null # `polyraft init` writes it.
    (source shop/operator/env && "$@")
}

prints() { # text, command…: the command may fail
    "${@:2}" >output.log 2>&1 || true
    grep -F -- "$1" output.log
}

shows_its_certificate() { # node: on all three ports, that of the authority's folder
    local port
    for port in 2379 2381 9092; do
        openssl s_client -connect "$(host "$1"):$port" -verify_hostname "$(host "$1")" -verify_return_error \
            -CAfile shop/operator/ca.pem </dev/null | openssl x509 | cmp - <(openssl x509 -in "shop/authority/node-$1.pem") || return
    done
}

metrics() { # node: as the ServiceMonitor asks for them
    curl -fsS --cacert shop/operator/ca.pem --connect-to "localhost:2381:$(host "$1"):2381" https://localhost:2381/metrics \
        -H @<(echo -n 'Authorization: Bearer ' && kubectl get secret polyraft-admin -o 'jsonpath={.data.read}' | base64 -d)
}

has_failed_reload() { # node
    metrics "$1" | grep -E '^polyraft_certificate_reloads_total.*"failed".* [1-9]'
}

check_access() {
    until_it_works as_operator etcdctl put hello world
    until_it_works prints 'user name is empty' \
        curl -sS --cacert shop/operator/ca.pem "https://$(host 2):2379/v3/kv/put" -d '{"key": "YQ=="}'
    until_it_works prints backup_token_file as_operator polyraft cluster backup refused
    until_it_works as_operator sh -c 'polyraft kafka user list | grep -w admin'
    until_it_works prints polyraft_ metrics 3
    if command -v kcat >/dev/null; then
        until_it_works as_operator sh -c 'echo hello | kcat -P -t greetings'
        until_it_works prints hello as_operator kcat -C -e -t greetings
        echo "Kafka's first user writes and reads"
    fi
    echo "etcd serves root and no stranger, and the role operate takes no backup"
}

containers() {
    kubectl get pods -o 'jsonpath={..containerID}'
}

# Node 1 gets a certificate for its old key, as from cert-manager. Node 2 gets a new key.
check_renewal_without_restart() {
    local before
    before="$(containers)"
    openssl req -new -key shop/authority/node-1.key -subj '/CN=node 1' \
        -addext "subjectAltName=URI:polyraft://shop/node/1,DNS:$(host 1),DNS:localhost" |
        openssl x509 -req -CA shop/authority/ca.pem -CAkey shop/authority/ca.key -days 300 -copy_extensions copy \
            -out shop/authority/node-1.pem 2>renewal.log || fail "the renewal"
    polyraft certs rotate --dir shop/authority --node 2 >/dev/null
    documented '## Certificates in Kubernetes' 1 '/certs rotate\|rollout/d; s#[$]dir#shop/authority#g'
    until_it_works shows_its_certificate 1
    until_it_works has_failed_reload 2
    until_it_works as_operator etcdctl put hello again
    until_it_works kubectl wait --for=condition=Ready pod/db-polyraft-2
    [[ "$(containers)" == "$before" ]] || fail "a container has restarted"
    echo "without a restart, a certificate for the same key is used, and one for a new key is reported"
}

remove_cluster() {
    # The last pods would wait for a quorum.
    kubectl delete statefulset db-polyraft --cascade=orphan
    kubectl delete job,pod --all --grace-period=1
    helm uninstall db
    kubectl delete pvc,secret --all
    kubectl delete events --all
}

documented '## A secure cluster in Kubernetes' 1
echo "a secure cluster is installed after $SECONDS s"
check_keys shop/authority 1 2 3
check_that_keys_are_noticed shop/authority 1 2 3
check_access
check_renewal_without_restart
documented '## Certificates in Kubernetes' 1 '1i dir=shop/authority'
for node in 1 2 3; do until_it_works shows_its_certificate "$node"; done
polyraft init shop "$(host 4)" --add >/dev/null
mv shop/node-4/certs/*.key shop/authority
documented '## Changing the cluster in Kubernetes' 1 '/certs issue/d; s#certs/#shop/authority/#g; s/4 5;/4;/; s/replicas=5/replicas=4/'
until_it_works shows_its_certificate 4
check_keys shop/authority 1 2 3 4
back_up
check_hooks "the secure cluster"
remove_cluster >removal.log 2>&1 || fail "the removal of the secure cluster"

# ---- a cluster with the default values --------------------------------------------------------

documented '## Certificates first' 1
documented '## Install the chart' 1
echo "installed after $SECONDS s"
check_keys certs 1 2 3

touch writes
write &
clients=("$!")
if [[ -n "$ledger" ]]; then
    write_fast >load.log 2>&1 &
    clients+=("$!")
fi
until_it_works has_writes 0
# A pod has no temporary directory. The last part of a snapshot is its hash, of 32 bytes.
until_it_works has_snapshot
[[ -z "$ledger" ]] || step "restart" restart
step "upgrade" upgrade
step "grow to 5" documented '## Changing the cluster in Kubernetes' 1
# The chart protects the pods that are ready.
until_it_works kubectl wait --for=condition=Ready pod/db-polyraft-{4,5}
if helm upgrade db deploy/helm/polyraft --reuse-values --set replicas=3 >upgrade.log 2>&1; then
    fail "members are stopped"
fi
grep -o 'node [45] would be stopped.*' upgrade.log || fail "the upgrade failed for another reason"
step "shrink to 3" documented '## Changing the cluster in Kubernetes' 2
members=(3 4 5)
if [[ -n "$ledger" ]]; then
    step "grow to 5 again" documented '## Changing the cluster in Kubernetes' 1 's/4 5;/6 7;/'
    members+=(6 7)
fi
check_keys certs "${members[@]}"
step "backup" back_up
touch finished
wait "${clients[@]}"
kubectl exec db-polyraft-3 -- polyraft cluster status --token-file /etc/polyraft/tokens/read
verify "${members[@]}"
