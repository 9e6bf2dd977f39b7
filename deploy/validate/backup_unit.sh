#!/usr/bin/env bash
# Runs the node's and the backup's units under a real systemd, with a cluster of one node:
#
#     deploy/validate/backup_unit.sh PATH/polyraft
#
# Once with files that are written by hand, once with those of `polyraft init`. Each backup must verify, and the backup's unit must
# not see the node's private key. Needs root, systemd, runc, iptables, iproute2, curl and jq.
# Runs in a sandbox (../procedures/sandbox.sh), and ends with 77 if the machine cannot make one. Not here: the timer.
set -euo pipefail
source "$(dirname "$0")/../procedures/sandbox.sh"
readonly UNITS=/etc/systemd/system BACKUPS=/var/lib/polyraft-backups

if [[ "${1:-}" != --inside ]]; then
    (($# == 1)) || usage
    needs "$1" /lib/systemd/systemd
    sandboxed "$(realpath "$1")"
fi

furnish "$2" "$3"

state() {
    tail -n 30 /run/units.log
    manager systemctl status --no-pager polyraft polyraft-backup
}

# ---- a machine with systemd -------------------------------------------------------------------

mkdir usr-bin usr-bin-scratch
mount -t overlay bin -o lowerdir=/usr/bin,upperdir=usr-bin,workdir=usr-bin-scratch /usr/bin
# systemd gets these units and no others: those of a boot would change the machine that runs this check.
mount -t tmpfs -o mode=755 units "$UNITS"
for target in sysinit basic; do
    printf '[Unit]\nDefaultDependencies=no\n' >"$UNITS/$target.target"
done
mkdir "$UNITS/service.d" /run/no-generators
printf '[Service]\nStandardOutput=append:/run/units.log\n' >"$UNITS/service.d/log.conf"

# shellcheck disable=SC2016 # The inner shell expands it.
unshare --pid --mount --fork --mount-proc sh -ec '
    mount --bind -o ro /proc/sys /proc/sys
    mount -t tmpfs sandbox /tmp
    [ ! -e /dev/console ] || mount --bind /dev/null /dev/console
    exec env -i container=sandbox SYSTEMD_UNIT_PATH="$0" SYSTEMD_GENERATOR_PATH=/run/no-generators \
        SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/run/no-generators /lib/systemd/systemd --unit=basic.target --log-target=null' \
    "$UNITS" >systemd.log 2>&1 &
parent="$!"

manager() { # command…: runs it where systemd is process 1
    nsenter --target "$(pgrep --parent "$parent")" --pid --mount "$@"
}

systemctl() {
    manager systemctl "$@"
}

until_it_works systemctl is-active basic.target
cp bin/polyraft polyraft
ln -s "$repository/deploy" deploy
eval "$(block '## systemd' 1)" >install.log 2>&1
install -m 0644 deploy/systemd/polyraft-backup.service "$UNITS"
mkdir "$UNITS/polyraft-backup.service.d"
printf '[Service]\nExecStartPre=/bin/sh -c "! cat /etc/polyraft/certs/node-1.key"\n' >"$UNITS/polyraft-backup.service.d/key.conf"
systemctl daemon-reload

start_node() { # arguments of curl that ask whether it is ready
    chgrp -R polyraft /etc/polyraft
    systemctl start polyraft || fail "the node's start"
    until_it_works curl -fsS "$@"
}

back_up() { # name of the cluster
    systemctl start polyraft-backup || fail "the backup of $1"
    polyraft backup verify "$BACKUPS" | grep "\"$1\"" || fail "the backup of $1 does not verify"
}

# ---- files that are written by hand -----------------------------------------------------------

polyraft certs init --cluster demo --dir certs >/dev/null
polyraft certs issue --dir certs --node 1 >/dev/null
install -m 0640 certs/{ca.pem,crl.pem,node-1.pem,node-1.key} /etc/polyraft/certs
head -c 24 /dev/urandom | base64 | install -D -m 0640 /dev/stdin /etc/polyraft/tokens/operate
cat >/etc/polyraft/node.toml <<END
node_id = 1
data_dir = "/var/lib/polyraft"
listen = "127.0.0.1:7400"
tls = { ca = "/etc/polyraft/certs/ca.pem", cert = "/etc/polyraft/certs/node-1.pem", key = "/etc/polyraft/certs/node-1.key" }
server.admin_access.operate_token_file = "/etc/polyraft/tokens/operate"

[cluster]
name = "demo"
profile = "lan"
nodes = [{ id = 1, address = "127.0.0.1:7400" }]
groups = [{ id = 1, name = "default" }]
END
start_node 127.0.0.1:2381/readyz
back_up demo
systemctl stop polyraft
find /etc/polyraft /var/lib/polyraft "$BACKUPS" -mindepth 1 -delete

# ---- those of init ----------------------------------------------------------------------------

echo '127.0.0.1 localhost db-1' >/etc/hosts
polyraft init shop db-1 >/dev/null
tar -c -C shop/node-1 . | tar -x -C /etc/polyraft --no-same-owner
touch /var/lib/polyraft/serve-alone
start_node --cacert shop/operator/ca.pem https://db-1:2381/readyz
back_up shop
