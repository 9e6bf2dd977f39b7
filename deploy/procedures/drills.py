"""Drills: each brings about the situation of a procedure, runs the guide's commands, and checks their effect."""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from operator_shell import Operator, wait_for
from records import PARTITION, create_topic

NODES = (1, 2, 3)


def start_cluster(operator: Operator, count: int, unplugged: int | None = None) -> None:
    operator.host = {node: operator.machines.new() for node in NODES[:count]}
    operator.last_id = count
    if unplugged:
        operator.machines.unplug(operator.host[unplugged])
    operator.run("Certificates first")
    for node in NODES[count:]:
        for file in Path("certs").glob(f"node-{node}.*"):
            file.unlink()
    operator.run("Bootstrap a cluster")


def start_clients(operator: Operator) -> None:
    operator.run("Bootstrap a cluster", 2)
    wait_for("the topic", lambda: create_topic(operator.host[min(operator.host)]))
    operator.writer.acknowledged = {"default": set(), PARTITION: set()}


def create(operator: Operator, node: int, name: str, nodes: list[int]) -> None:
    operator.run("Place keyspaces", 1, node=node, name=name, nodes=",".join(map(str, nodes)))
    operator.writer.acknowledged[name] = set()


def founded(operator: Operator) -> None:
    """Three nodes whose files list all three; a keyspace on every node, and one on named nodes."""
    start_cluster(operator, 3)
    start_clients(operator)
    create(operator, 1, "orders", list(NODES))


def grown(operator: Operator) -> None:
    """The same from one node, whose file still lists only itself."""
    start_cluster(operator, 1)
    start_clients(operator)
    operator.verify()
    grow(operator, 1)
    grow(operator, 1)
    create(operator, 1, "orders", list(NODES))


def grow(operator: Operator, node: int) -> None:
    operator.last_id += 1
    operator.run("Grow", other=node, new=operator.last_id, machine=operator.machines.new())


def shrink(operator: Operator, node: int) -> None:
    machine = operator.host[node]
    operator.run("Shrink", node=node)
    operator.machines.destroy(machine)


def regain_three(operator: Operator, node: int) -> None:
    """Grows from two nodes, and the keyspace on named nodes gets its third replica back by itself."""
    grow(operator, node)
    operator.verify_health()
    placed = [it["nodes"] for it in operator.get(node, "/cluster")["keyspaces"] if it["name"] == "orders"]
    assert placed == [sorted(operator.host)], placed


def shrink_to_two(operator: Operator, node: int) -> None:
    shrink(operator, node)
    operator.verify()
    regain_three(operator, min(operator.host))


def replace_machine(operator: Operator, node: int) -> None:
    """The new node joins by the one that goes; at the end it loses its disk, and its `join` leads nowhere."""
    grow(operator, node)
    shrink(operator, node)
    if node == NODES[-1]:
        operator.run("Replace a disk", node=operator.last_id)


def move_machine(operator: Operator, node: int) -> None:
    old = operator.host[node]
    operator.run("Move a node to another machine", node=node, machine=operator.machines.new())
    operator.machines.destroy(old)


def change_addresses(operator: Operator, node: int) -> None:
    operator.run("Change all addresses", 1)
    operator.host = {member: operator.machines.renumber(machine) for member, machine in operator.host.items()}
    operator.run("Change all addresses", 2, other=node)


def replace_disk(operator: Operator, node: int) -> None:
    operator.run("Replace a disk", node=node)


def join_first_node(operator: Operator, node: int) -> None:
    check = "polyraft node --config /etc/polyraft/node.toml --check 2>&1 | grep 'bootstraps a new cluster'"
    assert operator.ask(node, check) is None
    operator.ask(node, "sed -i /^explicit_bootstrap/d /etc/polyraft/node.toml")
    assert (operator.ask(node, check) is not None) == (node == 1)
    operator.run("Grow", 2, node=node)
    assert operator.ask(node, check) is None
    operator.run("Replace a disk", node=node)


def give_up(operator: Operator, node: int) -> None:
    """In both orders that the guide allows: the cluster grows before, or afterwards."""
    operator.machines.destroy(operator.host[node])
    wait_for("the loss of the links", lambda: operator.is_cut_off(node))
    other, grows_first = operator.other(node), node == 2
    if grows_first:
        grow(operator, other)
    operator.run("Give up a node", node=node)
    if not grows_first:
        regain_three(operator, other)
    # A failure does not wait for a check, so the next one must not come before the replicas are there.
    operator.verify_health()


def drain(operator: Operator, node: int) -> None:
    operator.run("Work on a machine", 1, node=node)
    assert operator.ask(node, "polyraft status") is None
    operator.run("Work on a machine", 2, node=node)


def place_keyspaces(operator: Operator, node: int) -> None:
    """A keyspace is created with a replica on the node, moved off it, and removed."""
    if len(operator.host) == len(NODES):
        grow(operator, node)
    others = [other for other in operator.host if other != node]
    create(operator, node, "users", [node, *others[:2]])
    operator.verify()
    operator.run("Place keyspaces", 2, node=node, name="users", nodes=",".join(map(str, others)))
    assert [k["nodes"] for k in operator.get(node, "/cluster")["keyspaces"] if k["name"] == "users"] == [others]
    operator.verify()
    del operator.writer.acknowledged["users"]
    operator.run("Place keyspaces", 3, node=node, name="users")


def restore_all(operator: Operator, node: int) -> None:
    """Writes after the backup must be found missing, which also shows that a loss would be noticed."""
    before, committed = operator.writer.ledger(), operator.writer.consumer.committed
    operator.run("Back up and restore the cluster", 1)
    operator.verify()
    after = operator.writer.ledger()
    operator.writer.consumer.floor = committed
    operator.run("Back up and restore the cluster", 2)
    assert operator.lost(node, after) > 0
    operator.writer.acknowledged = before


def older_copy(operator: Operator, node: int) -> None:
    operator.run("Back up a node", node=node)
    operator.verify()
    mistake = """on $other polyraft cluster check --without $node --wait 4m
        on $node systemctl stop polyraft
        on $node find /var/lib/polyraft -mindepth 1 -delete
        on $node tar -C /var/lib/polyraft -x < node-$node.tar
        on $node systemctl start polyraft || echo it has ended already"""
    operator.shell(mistake, node=node)
    wait_for("the fence", lambda: operator.ask(node, "cat /var/lib/polyraft/fenced"))
    assert operator.ask(node, "curl -f 127.0.0.1:2381/readyz") is None
    # systemd would restart it. The stand-in does not, which leaves that to the guide's commands.
    wait_for("the node's own end", lambda: operator.ask(node, "curl 127.0.0.1:2381/livez") is None)
    operator.run("A fenced node", node=node)


def upgrade(operator: Operator, node: int) -> None:
    def holds() -> dict[str, int]:
        return dict(operator.get(node, "/cluster?stale=true")["health"]["version_holds"])

    operator.run("Hold the version", node=node, version=10)
    operator.run("Replace the binary", node=node)
    assert holds()[str(node)] == 10
    operator.run("Go back", node=node)
    assert str(node) not in holds()
    operator.run("Raise the version", node=node)


def renew(operator: Operator, node: int) -> None:
    before = operator.get(node, "/status")["certificates"]["leaf"]
    operator.run("Renew a certificate", node=node)
    assert operator.get(node, "/status")["certificates"]["leaf"] != before


def revoke(operator: Operator, node: int) -> None:
    operator.run("Revoke a certificate", node=node)
    wait_for("the loss of the links", lambda: operator.is_cut_off(node))
    renew(operator, node)


def replace_authority(operator: Operator, node: int) -> None:
    (before,) = operator.get(node, "/status")["certificates"]["authorities"]
    operator.run("Replace the authority")
    (after,) = operator.get(node, "/status")["certificates"]["authorities"]
    assert after != before


def everyday(operator: Operator, node: int) -> None:
    """The blocks that change nothing of the cluster."""
    operator.ask(node, "mkdir -p /etc/bash_completion.d /usr/local/share/man/man1")
    for heading in ("Configuration", "The command line", "Tuning", "Is it safe to stop a node?"):
        # On a busy machine a check may find a node late for a moment.
        commands = f"set -e; {operator.block(heading)}"
        wait_for(f"the success of {heading!r}", lambda: operator.ask(node, commands))
    before = Path("tokens/operate").read_text().strip()
    operator.run("Replace a token")
    old = f"curl -f -X POST -H 'Authorization: Bearer {before}' 127.0.0.1:2381/certificates/reload"
    wait_for("the old token's refusal", lambda: operator.ask(node, old) is None)
    if node == 1:
        operator.shell(f"(cd certs\n{operator.block('An authority of your own')})\nbring 1 certs/node-1.*; reload 1")
        assert "node 1" in operator.get(1, "/status")["certificates"]["leaf"]["subject"]


def stranded(operator: Operator, node: int) -> None:
    """Both peers are replaced while the node is stopped."""
    peers = [peer for peer in operator.host if peer != node]
    operator.shell("on $node systemctl stop polyraft", node=node)
    for _ in NODES:
        grow(operator, peers[0])
    for peer in peers:
        machine = operator.host[peer]
        remove = "on $other polyraft cluster remove $node --yes --accept-fewer-replicas $destroy; unset host[$node]"
        operator.shell(remove, node=peer, other=operator.last_id)
        operator.machines.destroy(machine)
    operator.shell("on $node systemctl start polyraft", node=node)
    assert operator.ask(node, "curl -f 127.0.0.1:2381/readyz") is None
    operator.run("A node that finds none of its peers", node=node)


def found_without(operator: Operator, node: int) -> None:
    start_cluster(operator, 3, unplugged=node)
    operator.machines.destroy(operator.host[node])
    operator.run("Nodes that wait for others", node=node)
    start_clients(operator)
    operator.verify_health()
    operator.shell("rm certs/node-$new.*", new=node)
    operator.run("Grow", other=min(operator.host), new=node, machine=operator.machines.new())
    operator.verify_health()


Step = Callable[[Operator, int], None]
Origin = Callable[[Operator], None]


class Drill(NamedTuple):
    """One cluster, and steps that are each done on these nodes in turn."""

    origin: Origin | None
    steps: tuple[Step, ...]
    nodes: tuple[int, ...] = NODES

    def name(self) -> str:
        parts = [self.origin.__name__] if self.origin else []
        parts.append("+".join(step.__name__ for step in self.steps))
        return ":".join(parts + [str(node) for node in self.nodes if self.nodes != NODES])

    def run(self, operator: Operator) -> None:
        """The next node follows as soon as the guide's commands have ended and the writes are read back."""
        if self.origin:
            self.origin(operator)
            operator.verify_health()
        for step in self.steps:
            for node in self.nodes:
                print(f"=== {step.__name__}, node {node}")
                step(operator, node)
                operator.verify()
            if self.origin:
                operator.verify_health()


# The longest first. Steps that leave the members as they were may share a cluster.
TOURS: tuple[tuple[Step, ...], ...] = (
    (older_copy,),
    (replace_disk,),
    (replace_machine,),
    (everyday, renew, revoke, replace_authority, place_keyspaces),
    (restore_all, change_addresses),
    (upgrade, drain, move_machine),
    (give_up,),
    (shrink_to_two,),
)
DRILLS = [
    *(Drill(origin, steps) for steps in TOURS for origin in (grown, founded)),
    *(Drill(origin, (stranded,), (node,)) for node in NODES for origin in (grown, founded)),
    Drill(grown, (join_first_node,), (1,)),
    *(Drill(None, (found_without,), (node,)) for node in NODES),
]
