#!/usr/bin/env bash
# Runs the commands below "Container" and "Compose" in deploy/INSTALL.md, taken from its text:
#
#     deploy/container/check.sh PATH/polyraft
#
# The Containerfile, compose.yaml and the commands are the real ones. The engine is Podman, also for `docker compose`.
# THE BASE IMAGES ARE STAND-INS under the real names, made of this machine's programs, and nothing is compiled:
#
#     rust         a shell, and a `cargo` that hands over the given binary
#     debian       a shell, and the few programs that compose.yaml calls
#     distroless   the binary's libraries
#     prometheus   Debian's Prometheus
#     grafana      sleeps
#
# So this does not show that those images exist, that the `dist` profile builds, or that Grafana starts.
#
# Needs root, Debian's podman, runc, netavark, aardvark-dns, prometheus, etcd-client, iptables, iproute2, curl, jq and git,
# and in PATH conda-forge's docker-cli and docker-compose. Tested with Podman 4.3 and Compose 2.33. Runs in a sandbox
# (../procedures/sandbox.sh); ends with 77 if the machine cannot run containers.
set -euo pipefail
source "$(dirname "$0")/../procedures/sandbox.sh"

if [[ "${1:-}" != --inside ]]; then
    (($# == 1)) || usage
    needs "$1" podman docker docker-compose prometheus etcdctl git
    sandboxed "$(realpath "$1")"
fi

# The build context is the files as they are now, committed or not, without what was built.
files="$(git -C "$repository" ls-files --cached --others --exclude-standard)"
furnish "$2" "$3"
mkdir tree
tar -C "$repository" --ignore-failed-read --verbatim-files-from -T - -c <<<"$files" | tar -x -C tree
export ETCDCTL_API=3

state() {
    podman ps --all
    tail -n 15 commands.log | cut -c -300
}

# ---- the engine -------------------------------------------------------------------------------

rm -rf /etc/containers/{containers.conf*,storage.conf,networks}
cat >/etc/containers/containers.conf <<END
[containers]
# The default is above the hard limit of some machines.
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=$(ulimit -Hu):$(ulimit -Hu)"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
[network]
network_backend = "netavark"
END
printf '%s\n' '[storage]' 'driver = "overlay"' 'runroot = "/run/containers/storage"' \
    'graphroot = "/var/lib/containers/storage"' >/etc/containers/storage.conf
mkdir -p .docker/cli-plugins
echo "{}" >.docker/config.json
ln -s "$(command -v docker-compose)" .docker/cli-plugins/
# Podman has no BuildKit.
export DOCKER_CONFIG="$dir/.docker" DOCKER_HOST=unix:///run/podman.sock DOCKER_BUILDKIT=0
unset DOCKER_CONTEXT CONTAINER_HOST

# ---- the stand-ins ----------------------------------------------------------------------------

stand_in() { # part of a name that the Containerfile or compose.yaml has, entry point as JSON
    local name
    name="$(grep -ohE "[a-z.]+\.io/[^ ]*$1[^ ]*" tree/deploy/{container/Containerfile,compose/compose.yaml})"
    image "$name" "roots/$1" "$2" | podman load --quiet
}

add_shell() { # root folder, programs
    add_programs "$1" sh "${@:2}"
    mkdir "$1/bin"
    ln -s /usr/local/bin/sh "$1/bin/sh"
}

add_shell roots/rust cp grep install
cp bin/polyraft roots/rust/built
cat >roots/rust/usr/local/bin/cargo <<'END'
#!/bin/sh -eu
while [ "$#" != 0 ]; do
    case "$1" in
        --profile) profile="$2" ;;
        --bin) name="$2" ;;
    esac
    shift
done
grep -qxF "[profile.$profile]" Cargo.toml
install -D /built "target/$profile/$name"
END
chmod +x roots/rust/usr/local/bin/cargo
stand_in rust '[]'

add_shell roots/debian: base64 chmod chown head
add_libraries roots/debian: bin/polyraft
stand_in debian: '[]'

mkdir roots/distroless
add_libraries roots/distroless bin/polyraft
stand_in distroless '[]'

add_programs roots/prometheus prometheus
install -d -o 65534 roots/prometheus/prometheus
stand_in prometheus '["prometheus", "--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]'

add_programs roots/grafana sleep
stand_in grafana '["sleep", "infinity"]'

# ---- the commands -----------------------------------------------------------------------------

# Both blocks have a command that runs until it is stopped.
in_a_terminal() { # commands
    (cd tree && exec bash -euxo pipefail -c "$1") >commands.log 2>&1 &
    terminal="$!"
}

meanwhile() { # command…: it works before the terminal's commands have ended
    kill -0 "$terminal" 2>/dev/null || { fail "the commands ended before: $*" >&3; }
    "$@"
}
exec 3>&1

has_greeting() { # port
    [[ "$(etcdctl --endpoints "127.0.0.1:$1" get hello --print-value-only)" == world ]]
}

is_scraped() {
    curl -fsS 127.0.0.1:9090/api/v1/query -d 'query=count(polyraft_cluster_version)' | jq -e '.data.result[0].value[1] == "3"'
}

stop_nodes() { # containers: each ends well
    podman stop --time "$WAIT_MAX_S" "$@" >/dev/null
    [[ "$(podman inspect --format '{{.State.ExitCode}}' "$@" | sort -u)" == 0 ]] || fail "a node ended with an error"
}

container() {
    local commands
    commands="$(block '## Container' 1)"
    rm -rf /etc/polyraft
    polyraft certs init --cluster dev --dir /etc/polyraft/certs >/dev/null
    polyraft certs issue --dir /etc/polyraft/certs --node 1 >/dev/null
    sed 's#"certs/#"/etc/polyraft/certs/#; s#^data_dir = .*#data_dir = "/var/lib/polyraft"#' \
        tree/deploy/examples/dev.toml >/etc/polyraft/node.toml
    mkdir /srv/polyraft
    chown -R 65532:65532 /etc/polyraft /srv/polyraft
    in_a_terminal "$commands"
    until_it_works meanwhile etcdctl put hello world
    until_it_works meanwhile etcdctl snapshot save snapshot.db
    stop_nodes "$(podman ps --quiet)"
    wait "$terminal" || fail "the commands below Container"
    # Another container finds the data.
    in_a_terminal "$(sed '/^podman build/d' <<<"$commands")"
    until_it_works meanwhile has_greeting 2379
    stop_nodes "$(podman ps --quiet)"
    echo "Container: built, served, stopped well and kept its data, after $SECONDS s"
    # polyraft itself stands in for a service's binary.
    podman build --quiet -f tree/deploy/container/Containerfile.service --build-arg PROGRAM=polyraft -t service bin
    in_a_terminal "$(sed '/^podman build/d; s/ polyraft:[0-9.]*$/ service/' <<<"$commands")"
    until_it_works meanwhile has_greeting 2379
    [[ "$(podman inspect --format '{{.Path}}' "$(podman ps --quiet)")" == /usr/local/bin/service ]] || fail "another program runs"
    stop_nodes "$(podman ps --quiet)"
    echo "Containerfile.service: its program served and stopped well, after $SECONDS s"
}

compose() {
    local commands port
    commands="$(block '## Compose' 1)"
    start engine podman system service --time 0 "$DOCKER_HOST"
    until_it_works docker version
    in_a_terminal "$(head -n 1 <<<"$commands")"
    until_it_works meanwhile bash -euc "$(tail -n +2 <<<"$commands")"
    for port in 2379 2479 2579; do
        until_it_works meanwhile has_greeting "$port"
    done
    until_it_works meanwhile is_scraped
    stop_nodes polyraft-node-{1,2,3}-1
    echo "Compose: three nodes served, were scraped and stopped well, after $SECONDS s"
}

container
compose
