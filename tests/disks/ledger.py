"""Writes by etcd's and Kafka's protocols, and checks later answers against what was acknowledged.

An error is never a wrong answer. A write that failed may appear or not.
"""

import base64
import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from cluster import Node
from raw_client import NONE, Client, whole_batches
from supervised import OK, call

KEYSPACES = ("default", "second")
TOPIC = "ledger"
PARTITIONS = (0, 1)
# A new leader may show the last records a moment late. Each of these fetches waits 100 ms for them.
EMPTY_FETCHES_MAX = 10
# Finds values in a backup: those of keys whole, and records by their names, since a state file's blocks split them.
VALUE = re.compile(rb"<ledger/[\w/]+>|<\w+/key\d+/\d+>[0-9a-f]+\.")


def value(name: str, length: int) -> bytes:
    """A value that names its write."""
    return f"<{name}>{hashlib.shake_128(name.encode()).hexdigest(length // 2)}.".encode()


@dataclass
class Answers:
    wrong: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


class Ledger:
    def __init__(self) -> None:
        self.keys: dict[str, dict[str, bytes]] = {keyspace: {} for keyspace in KEYSPACES}
        self.unacknowledged: dict[str, dict[str, bytes]] = {keyspace: {} for keyspace in KEYSPACES}
        # By partition and first offset.
        self.batches: dict[int, dict[int, bytes]] = {partition: {} for partition in PARTITIONS}

    def put(self, node: Node, keyspace: str, pairs: Mapping[str, bytes]) -> bool:
        """After a failure, these keys must get no other values."""
        puts = [{"request_put": {"key": _base64(key.encode()), "value": _base64(pairs[key])}} for key in pairs]
        status, _ = call(node.etcd, "/v3/kv/txn", {"success": puts}, {"polyraft-keyspace": keyspace})
        if status != OK:
            self.unacknowledged[keyspace].update(pairs)
            return False
        self.keys[keyspace].update(pairs)
        for key in pairs:
            self.unacknowledged[keyspace].pop(key, None)
        return True

    def produce(self, nodes: Sequence[Node], partition: int, batch: bytes) -> bool:
        for node in nodes:
            try:
                [(error, offset)] = _client(node).produce(TOPIC, [partition], batch)
            except OSError:
                continue
            if error == NONE:
                # If an offset is given twice, the first batch is still owed.
                self.batches[partition].setdefault(offset, whole_batches(batch)[0][1])
                return True
        return False

    def read_keys(
        self, node: Node, singly: Sequence[str] = (), keyspaces: Sequence[str] = KEYSPACES, local: bool = False
    ) -> Answers:
        """Gets the keys `singly`, and then all: a range may notice damage that a get would have served."""
        answers = Answers()
        for key in [*singly, None]:
            for keyspace in keyspaces:
                self._read_range(node, keyspace, key, local, answers)
        return answers

    def read_records(self, nodes: Sequence[Node]) -> Answers:
        """Reads each partition from the first of the nodes that serves it."""
        answers = Answers()
        for partition in PARTITIONS:
            if not any(self._read_partition(node, partition, answers) for node in nodes):
                answers.errors.append(f"no node serves {TOPIC}/{partition}")
        return answers

    def _read_range(self, node: Node, keyspace: str, only: str | None, local: bool, answers: Answers) -> None:
        what = f"node {node.id}, {keyspace}, {f'get of {only}' if only else 'range'}"
        bounds = {"key": _base64(only.encode())} if only else {"key": _base64(b"\0"), "range_end": _base64(b"\0")}
        status, text = call(
            node.etcd, "/v3/kv/range", {**bounds, "serializable": local}, {"polyraft-keyspace": keyspace}
        )
        if status != OK:
            answers.errors.append(f"{what}: {text}")
            return
        found = {
            base64.b64decode(pair.get("key", "")).decode("latin1"): base64.b64decode(pair.get("value", ""))
            for pair in json.loads(text).get("kvs", [])
        }
        known, possible = self.keys[keyspace], self.unacknowledged[keyspace]
        missing = [key for key in known if only in (None, key) and key not in found]
        wrong = [key for key in found if found[key] not in (known.get(key), possible.get(key))]
        if missing or wrong:
            answers.wrong.append(
                f"{what}: {len(missing)} missing, {len(wrong)} wrong, such as {min(missing + wrong)!r}"
            )

    def _read_partition(self, node: Node, partition: int, answers: Answers) -> bool:
        """Returns whether no fetch has failed. What was fetched before an error must be right too."""
        client = _client(node)
        known = self.batches[partition]
        found: dict[int, bytes] = {}
        offset = empty_fetches = 0
        failed = False
        while offset <= max(known) and empty_fetches < EMPTY_FETCHES_MAX and not failed:
            try:
                error, records = client.fetch(TOPIC, partition, offset, 4 << 20)
                failed = error != NONE
            except OSError:
                failed, records = True, b""
            fetched = whole_batches(records)
            found.update({offsets.start: batch for offsets, batch in fetched})
            if fetched and fetched[-1][0].stop > offset:
                offset = fetched[-1][0].stop
            else:
                empty_fetches += 1
        bad = [start for start in known if found.get(start) != known[start] and (start < offset or not failed)]
        if bad:
            answers.wrong.append(f"node {node.id}, {TOPIC}/{partition}: the batches at {bad} are missing or wrong")
        return not failed


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _client(node: Node) -> Client:
    """A client that asks this node, whichever leads."""
    client = Client(node.kafka)
    client.routes[TOPIC] = dict.fromkeys(PARTITIONS, node.kafka)
    return client
