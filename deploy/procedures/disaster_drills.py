"""Drills of BACKUP.md and RECOVERY.md. Writes are lost here, and each drill checks that only the announced ones are."""

import json
import shutil
from pathlib import Path

from drills import Drill, founded, grown, regain_three, start_cluster
from operator_shell import Operator, wait_for
from records import PARTITION, TOPIC
from writer import keys

BACKUPS = "/var/backups/polyraft"


def read(operator: Operator, node: int, keyspace: str) -> set[str]:
    return wait_for(f"{keyspace} at node {node}", lambda: keys(operator.host[node], keyspace))


def lose_others(operator: Operator, node: int) -> list[int]:
    """Kills the other nodes, after they have acknowledged writes that this one lacks."""
    dead = [other for other in operator.host if other != node]
    committed = operator.writer.consumer.committed
    # This node has that commit by the time that further writes are read back.
    operator.verify()
    operator.writer.consumer.floor = committed
    operator.machines.unplug(operator.host[node])
    for keyspace, written in operator.writer.acknowledged.items():
        wanted = len(written) + 3
        wait_for(f"a write to {keyspace}", lambda: len(written) >= wanted)
    for other in dead:
        operator.machines.kill(operator.host[other])
    operator.machines.plug(operator.host[node])
    wait_for("the loss of the links", lambda: not any(it["connected"] for it in operator.get(node, "/status")["peers"]))
    return dead


def recover(operator: Operator, node: int, dead: list[int]) -> None:
    """Steps 1 to 4. What is lost is compared with the plan, and a restore warns of the survivors' copy."""
    for heading in ("1. Keep the dead nodes down", "2. Save what is left", "3. Make a plan"):
        operator.run(heading, node=node, dead=",".join(map(str, dead)))
    plan, ledger = json.loads(operator.ask(node, "cat /var/tmp/recovery.json") or ""), operator.writer.ledger()
    operator.run("4. Apply it", node=node)
    for keyspace, written in ledger.items():
        (since,) = [it["fate"]["recovered"]["written_ms"] / 1000 for it in plan["groups"] if it["title"] == keyspace]
        lost = written - read(operator, node, keyspace)
        foreseen = {key for key in written if operator.writer.times[key] >= since}
        print(f"{keyspace}: {len(lost)} of {len(written)} writes are lost; the plan's time covers {len(foreseen)}")
        # The last write that was kept is acknowledged after the time at which it was proposed.
        assert lost and lost <= foreseen and len(foreseen) <= len(lost) + 2
        operator.writer.acknowledged[keyspace] -= lost
    (group,) = [it["group"] for it in plan["groups"] if it["title"] == "orders"]
    restore = f"polyraft cluster restore {BACKUPS}-survivors --group id:{group} --as default --replace --dry-run"
    told = wait_for("a dry run", lambda: operator.ask(node, f"{restore} --token-file /etc/polyraft/tokens/destroy"))
    assert 'may lack acknowledged writes:\n  "orders"\n' in told, told


def recover_then_wipe(operator: Operator, node: int) -> None:
    dead = lose_others(operator, node)
    recover(operator, node, dead)
    operator.run("5. Regain the replicas", node=node, dead=",".join(map(str, dead)))


def recover_then_fence(operator: Operator, node: int) -> None:
    """The dead nodes start together, with their old data."""
    dead = lose_others(operator, node)
    recover(operator, node, dead)
    operator.shell("\n".join(f"on {other} systemctl start polyraft" for other in dead))
    for other in dead:
        wait_for("the fence", lambda: operator.ask(other, "grep given-up /var/lib/polyraft/fenced"))
        assert keys(operator.host[other], "default") is None
    for other in dead:
        operator.run("A fenced node", node=other, other=node)


def recover_then_grow(operator: Operator, node: int) -> None:
    """The machines are gone."""
    dead = lose_others(operator, node)
    for other in dead:
        operator.machines.destroy(operator.host[other])
    recover(operator, node, dead)
    for other in dead:
        operator.run("Give up a node", node=other, other=node)
    operator.last_id += 1
    operator.run("Grow", other=node, new=operator.last_id, machine=operator.machines.new())
    regain_three(operator, node)


def restore_cluster(operator: Operator, node: int) -> None:
    """All machines are destroyed, and the backup goes to a smaller cluster."""
    operator.run("Back up on a timer", node=node)
    before = operator.writer.ledger()
    operator.writer.consumer.floor = operator.writer.consumer.committed
    operator.run("Take a backup", node=node)
    operator.shell(f"on $node tar -C / -c {BACKUPS[1:]} > backups.tar", node=node)
    operator.writer.acknowledged = {}
    for machine in operator.host.values():
        operator.machines.destroy(machine)
    for folder in map(Path, ("certs", "tokens")):
        shutil.rmtree(folder)
    start_cluster(operator, 2)
    operator.run("Bootstrap a cluster", 2)
    operator.shell("on $node tar -C / -x < backups.tar", node=node)
    operator.run("Restore a cluster", 1, node=node)
    assert operator.ask(node, "polyraft cluster check") is None, "three voters were asked for"
    for name in ("orders", "orders-restored"):
        operator.run("Place keyspaces", 2, node=node, name=name, nodes="1,2")
    operator.run("Restore a cluster", 2, node=node)
    operator.writer.acknowledged = before


def restore_keyspace(operator: Operator, node: int) -> None:
    before = operator.writer.ledger()["orders"]
    operator.run("Take a backup", node=node)
    operator.verify()
    later = operator.writer.acknowledged.pop("orders")
    operator.run("Restore a keyspace", 1, node=node, name="orders")
    saved = read(operator, node, "orders-restored")
    assert before <= saved and later - saved and later <= read(operator, node, "orders")
    operator.run("Restore a keyspace", 2, node=node, name="orders")
    assert read(operator, node, "orders") == saved
    operator.writer.acknowledged.update({"orders": saved.copy(), "orders-restored": saved})


def restore_topic(operator: Operator, node: int) -> None:
    """Its producer and its consumer go on, and the group keeps an offset that the partition loses."""
    before = operator.writer.ledger()[PARTITION]
    operator.run("Take a backup", node=node)
    operator.verify()
    later = operator.writer.ledger()[PARTITION]
    operator.run("Restore a keyspace", 2, node=node, name=TOPIC)
    saved = read(operator, node, PARTITION)
    assert before <= saved and later - saved
    operator.writer.acknowledged[PARTITION] = saved


def import_snapshot(operator: Operator, node: int) -> None:
    before = operator.writer.ledger()["default"]
    operator.run("Import from etcd", node=node, name="imported", etcd=f"{operator.host[node]}:2379")
    operator.writer.acknowledged["imported"] = before


def replace_replica(operator: Operator, node: int) -> None:
    operator.run("Compare replicas", 2, node=node, name="orders")
    # On a busy machine a replica may be late for a moment.
    commands = operator.block("Compare replicas").removeprefix("on $node ")
    compare = commands.replace("$operate", "--token-file /etc/polyraft/tokens/operate")
    wait_for("equal replicas", lambda: operator.ask(node, compare))


DRILLS = [
    Drill(founded, (recover_then_wipe,), (2,)),
    Drill(grown, (recover_then_wipe,), (3,)),
    Drill(founded, (recover_then_fence,), (1,)),
    Drill(founded, (recover_then_grow,), (3,)),
    Drill(founded, (restore_keyspace, restore_topic, import_snapshot, replace_replica, restore_cluster), (2,)),
]
