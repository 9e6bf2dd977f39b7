#!/usr/bin/env bash
# Runs the chart on a real Kubernetes of one machine, and changes its cluster while clients write:
#
#     deploy/kubernetes/check.sh PATH/polyraft PATH/ledger
#
# The commands are those of deploy/README.md, taken from its text: install three nodes, restart them, upgrade them, grow to
# five, go on with the last three, grow again. Each step prints the longest time without an acknowledged write;
# no such write may be lost.
#
# Needs root, python3, openssl, iproute2 and these in PATH: kube-apiserver, kube-controller-manager, kube-scheduler, kubelet,
# kube-proxy, kubectl, helm, etcd, coredns, containerd, ctr, runc, iptables. CNI_BIN has the plugins bridge, host-local and
# loopback. `ledger` is a program of tests/etcd-client. Tested with Kubernetes 1.34 and control groups of version 1.
#
# Clients write for LOAD_SECONDS (600), which must be enough for all steps. Everything runs in namespaces of its own for
# processes, mounts and network, and ends with the script.
# Not here: several machines, network policies, and images as the Containerfile builds them.
set -euo pipefail
readonly CNI_BIN="${CNI_BIN:-/usr/lib/cni}" LOAD_SECONDS="${LOAD_SECONDS:-600}"
readonly NODE=10.99.0.1 DNS=10.96.0.10 CGROUP=polyraft-check

if [[ "${1:-}" != --inside ]]; then
    (($# == 2)) || { sed -n '2,/^$/s/^# \?//p' "$0" >&2; exit 2; }
    dir="$(mktemp -d)"
    finish() {
        kill -KILL "$inside" 2>/dev/null && sleep 1
        find /sys/fs/cgroup -depth -type d -path "*/$CGROUP*" -exec rmdir {} + 2>/dev/null || true
        rm -rf "$dir"
    }
    trap finish EXIT
    trap 'exit 130' INT TERM
    unshare --net --mount --pid --fork --kill-child --mount-proc --propagation slave \
        "$(realpath "$0")" --inside "$dir" "$(realpath "$1")" "$(realpath "$2")" &
    inside="$!"
    wait "$inside"
    exit
fi

dir="$2" polyraft="$3" ledger="$4"
repository="$(realpath "$(dirname "$0")/../..")"
cd "$dir"
export HOME="$dir" KUBECONFIG="$dir/kubeconfig"

fail() {
    echo "FAILED: $*"
    kubectl get pods || true
    tail -n 3 ./*.log
    exit 1
}
start() { # name, command…: a process that runs until the script ends
    "${@:2}" >"$1.log" 2>&1 &
}
until_it_works() {
    for _ in $(seq 240); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.5
    done
    fail "$*"
}

# ---- one machine ------------------------------------------------------------------------------

# What these programs write elsewhere stays in this folder.
mount --make-rshared /
mkdir -p var/lib var/log opt bin cni
mount --bind var/lib /var/lib
mount --bind var/log /var/log
mount --bind opt /opt
mount -t tmpfs run /run
# The kubelet sets these for the whole kernel.
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys \
    kernel/keys/root_maxbytes; do
    cat "/proc/sys/$setting" >"${setting//\//.}"
    mount --bind "${setting//\//.}" "/proc/sys/$setting"
done
for hierarchy in /sys/fs/cgroup/*/; do
    mkdir -p "$hierarchy$CGROUP" 2>/dev/null || true
done
for file in cpuset.cpus cpuset.mems; do
    cat "/sys/fs/cgroup/cpuset/$file" >"/sys/fs/cgroup/cpuset/$CGROUP/$file"
done

ip link set lo up
ip address add "$DNS/32" dev lo
ip link add node type bridge
ip address add "$NODE/24" dev node
ip link set node up
ip route add default dev node
echo 1 >/proc/sys/net/ipv4/ip_forward
echo "nameserver $DNS" >resolv.conf
mount --bind resolv.conf /etc/resolv.conf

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
cgroupRoot: /$CGROUP
enforceNodeAllocatable: []
evictionHard: {memory.available: 1Mi}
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

start etcd etcd --data-dir etcd --unsafe-no-fsync
start apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address="$NODE" --cert-dir=apiserver \
    --service-cluster-ip-range=10.96.0.0/16 --service-account-issuer=https://kubernetes.default.svc \
    --service-account-key-file=account.pub --service-account-signing-key-file=account.key \
    --authorization-mode=RBAC --token-auth-file=tokens --kubelet-preferred-address-types=InternalIP
start containerd containerd --config containerd.toml
until_it_works kubectl get --raw /readyz
start controllers kube-controller-manager --kubeconfig="$KUBECONFIG" --cert-dir=controllers --leader-elect=false \
    --service-account-private-key-file=account.key --flex-volume-plugin-dir="$dir/plugins"
start scheduler kube-scheduler --kubeconfig="$KUBECONFIG" --leader-elect=false
start proxy kube-proxy --config=proxy.yaml --hostname-override=machine
start dns coredns -conf Corefile
start kubelet kubelet --config=kubelet.yaml --kubeconfig="$KUBECONFIG" --root-dir="$dir/kubelet" --cert-dir=kubelet-certs \
    --hostname-override=machine --node-ip="$NODE"
until_it_works kubectl wait --for=condition=Ready node/machine

# ---- images and disks -------------------------------------------------------------------------

image() { # name, program, arguments as JSON: it, its libraries and a user
    local root="image/${1%:*}" library
    mkdir -p "$root"/{etc,usr/local/bin,var/lib/polyraft}
    cp "$2" "$root/usr/local/bin/"
    while read -r library; do
        mkdir -p "$root$(dirname "$library")"
        cp -L "$library" "$root$library"
    done < <(ldd "$2" | grep -o '/[^ ]*')
    echo 'nonroot:x:65532:65532::/:/' >"$root/etc/passwd"
    tar -C "$root" -cf image/layer.tar .
    echo "{\"architecture\": \"amd64\", \"os\": \"linux\", \"config\": {\"Env\": [\"PATH=/usr/local/bin\"],
        \"Entrypoint\": [\"/usr/local/bin/${2##*/}\"], \"Cmd\": $3}, \"rootfs\": {\"type\": \"layers\",
        \"diff_ids\": [\"sha256:$(sha256sum image/layer.tar | cut -d' ' -f1)\"]}}" >image/config.json
    echo "[{\"Config\": \"config.json\", \"RepoTags\": [\"docker.io/library/$1\"], \"Layers\": [\"layer.tar\"]}]" \
        >image/manifest.json
    tar -C image -c manifest.json config.json layer.tar | ctr --namespace k8s.io images import - >/dev/null
}
cp "$polyraft" bin/polyraft
image "polyraft:$(sed -n 's/^appVersion: *"\?\([^"]*\)"\?$/\1/p' "$repository/deploy/helm/polyraft/Chart.yaml")" bin/polyraft '[]'
image pause:1 "$(command -v sleep)" '["infinity"]'

for disk in 1 2 3 4 5 6 7; do
    mkdir -p "disks/$disk"
    echo "{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk-$disk}, spec: {capacity: {storage: 20Gi},
        accessModes: [ReadWriteOnce], local: {path: $dir/disks/$disk}, nodeAffinity: {required: {nodeSelectorTerms: [
        {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [machine]}]}]}}}}" |
        kubectl apply -f - >/dev/null
done

# ---- the steps --------------------------------------------------------------------------------

# What one machine needs beyond the text.
echo '{antiAffinity: preferred, resources: {requests: {cpu: 100m, memory: 256Mi}}}' >machine.yaml
helm() {
    [[ "$1" != install ]] || set -- "$@" --values machine.yaml
    local code=0
    command helm "$@" 2>helm.log || code="$?"
    grep -v 'symbolic link' helm.log >&2 || true
    return "$code"
}
export -f helm
export PATH="$dir/bin:$PATH"
ln -s "$repository/deploy" deploy

readme() { # heading, number, edit: runs that block of commands below it
    awk -v heading="$1" -v number="$2" '/^##/ { here = ($0 == heading) }
        /^```/ { inside = here && /^```sh/ && ++n == number; next }
        inside' deploy/README.md >commands
    [[ -s commands ]] || fail "no commands below $1"
    sed -i "${3:-}" commands
    bash -euo pipefail commands >commands.log 2>&1 || fail "the commands below $1"
}
readonly PAUSE='
import sys, time
seen, pause, count = time.time(), 0, 0
for line in sys.stdin:
    if line.startswith("ack"):
        now = time.time()
        seen, pause, count = now, max(pause, now - seen), count + 1
print(f"{sys.argv[1]}: {count} writes acknowledged, the longest pause was {pause:.2f} s")'
step() { # name, command…: what the clients see meanwhile
    "${@:2}" &
    tail -n 0 --pid="$!" -f writes | python3 -c "$PAUSE" "$1"
    wait "$!"
    kill -0 "$load" 2>/dev/null || fail "the load ended before the step: raise LOAD_SECONDS"
}
restart() {
    kubectl rollout restart statefulset/db-polyraft >/dev/null
    kubectl rollout status statefulset/db-polyraft >/dev/null
}

readme '## Certificates first' 1
readme '## Kubernetes' 1
echo "installed: $(kubectl get pods --no-headers | grep -c 1/1) nodes are ready"

"$ledger" put-load --endpoints http://db-polyraft.default.svc.cluster.local:2379 --seconds "$LOAD_SECONDS" --clients 8 \
    --ledger writes >load.log 2>&1 &
load="$!"
until_it_works grep -q ^ack writes
step "restart" restart
step "upgrade" readme '### Upgrades in Kubernetes' 1 's/--reuse-values/& --set podAnnotations.upgraded=yes/'
step "grow to 5" readme '### Changing the cluster in Kubernetes' 1
if helm upgrade db deploy/helm/polyraft --reuse-values --set replicas=3 >upgrade.log 2>&1; then
    fail "members are stopped"
fi
grep -o 'node 4 would be stopped.*' upgrade.log
step "shrink to 3" readme '### Changing the cluster in Kubernetes' 2
step "grow to 5 again" readme '### Changing the cluster in Kubernetes' 1 's/4 5;/6 7;/'
wait "$load"
cat load.log
kubectl exec db-polyraft-3 -- polyraft cluster status --token-file /etc/polyraft/tokens/read
endpoints="$(printf 'http://db-polyraft-%s.db-polyraft-peers.default.svc.cluster.local:2379,' 3 4 5 6 7)"
# Its reads time out where other programs have the processors.
for _ in 1 2 3; do
    "$ledger" verify --endpoints "${endpoints%,}" --ledger writes && exit
done
fail "the writes are not as they were acknowledged, or cannot be read"
