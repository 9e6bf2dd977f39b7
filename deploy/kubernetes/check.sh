#!/usr/bin/env bash
# Runs the chart on a real Kubernetes of one machine, and changes its cluster while a client writes:
#
#     deploy/kubernetes/check.sh PATH/polyraft [PATH/ledger]
#
# The commands are those of deploy/KUBERNETES.md and BACKUP.md: install three nodes, upgrade them, grow to five, go on
# with the last three, and back them up. Each step prints the longest time without an acknowledged write. No such write may be lost, and no
# `preStop` hook may fail. With `ledger`, a program of tests/etcd-client, eight more clients write as fast as they can,
# and the cluster is also restarted and grown a second time.
#
# Needs root, Debian's containerd, runc, containernetworking-plugins (or CNI_BIN), etcd-server, iptables, iproute2, curl,
# jq and openssl, and in PATH conda-forge's kubernetes-server, kubernetes-client, kubernetes-helm and coredns. Tested with
# Kubernetes 1.34. Runs in a sandbox (../procedures/sandbox.sh); ends with 77 if the machine cannot run containers.
# Not here: several machines, network policies, and the image as the Containerfile builds it.
set -euo pipefail
source "$(dirname "$0")/../procedures/sandbox.sh"
readonly CNI_BIN="${CNI_BIN:-/usr/lib/cni}" NODE=10.99.0.1 DNS=10.96.0.10
readonly SERVICE=http://db-polyraft.default.svc.cluster.local:2379

if [[ "${1:-}" != --inside ]]; then
    (($# == 1 || $# == 2)) || usage
    needs "$@" kube-{apiserver,controller-manager,scheduler,proxy} kubelet kubectl helm etcd coredns containerd ctr \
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

for disk in 1 2 3 4 5 6 7 8; do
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

address() { # node
    echo "http://db-polyraft-$1.db-polyraft-peers.default.svc.cluster.local:2379"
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

step() { # name, command…: runs it, and says what the client saw meanwhile
    local first began="$SECONDS"
    first="$(wc -l <writes)"
    "${@:2}"
    until_it_works has_writes "$(wc -l <writes)"
    kubectl get events --field-selector reason=FailedPreStopHook --no-headers >hooks.log 2>/dev/null
    [[ ! -s hooks.log ]] || fail "$1: a preStop hook failed"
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

documented '## Certificates first' 1
documented '## Install the chart' 1
echo "installed after $SECONDS s"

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
echo '{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: backups},
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}' | kubectl apply -f - >/dev/null
step "backup" documented '## Backups in Kubernetes' 1
polyraft backup verify "disks/$(kubectl get pvc backups -o 'jsonpath={.spec.volumeName}' | cut -d- -f2)" || fail "the backup"
touch finished
wait "${clients[@]}"
kubectl exec db-polyraft-3 -- polyraft cluster status --token-file /etc/polyraft/tokens/read
verify "${members[@]}"
