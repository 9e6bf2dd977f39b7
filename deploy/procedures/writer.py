"""Clients that write keys and records all the time, and remember what was acknowledged."""

import base64
import http.client
import itertools
import json
import threading
import time
from collections.abc import Callable
from typing import Any

import records

PAUSE_S = 0.1
WRITE_MAX_S = 1
READ_MAX_S = 10

# Keys by keyspace, and the records of one partition.
Ledger = dict[str, set[str]]


def call(machine: str, keyspace: str, path: str, body: dict[str, Any], timeout: float) -> dict[str, Any] | None:
    """The answer, if it is a success."""
    connection = http.client.HTTPConnection(machine, 2379, timeout=timeout)
    try:
        connection.request("POST", f"/v3/{path}", json.dumps(body), {"polyraft-keyspace": keyspace})
        answer = connection.getresponse()
        return dict(json.load(answer)) if answer.status == 200 else None
    except (OSError, http.client.HTTPException):
        return None
    finally:
        connection.close()


def keys(machine: str, keyspace: str) -> set[str] | None:
    """All keys by a linearizable read, if the node answers it. Of the partition, all records."""
    if keyspace == records.PARTITION:
        return records.stored(machine)
    found = call(machine, keyspace, "kv/range", {"key": "AA==", "range_end": "AA==", "keys_only": True}, READ_MAX_S)
    return None if found is None else {row["key"] for row in found.get("kvs", [])}


class Writer:
    """Writes to every keyspace of its ledger through every machine in turn."""

    def __init__(self, machines: Callable[[], list[str]]) -> None:
        self.machines = machines
        self.acknowledged: Ledger = {}
        # When each key was acknowledged, in seconds since the Unix epoch.
        self.times: dict[str, float] = {}
        self.consumer = records.Consumer()
        for client in (self._write, self._produce_and_consume):
            threading.Thread(target=client, daemon=True).start()

    def ledger(self) -> Ledger:
        """What is acknowledged by now."""
        return {keyspace: written.copy() for keyspace, written in self.acknowledged.copy().items()}

    def _write(self) -> None:
        numbers = itertools.count()
        while True:
            for machine, keyspace in itertools.product(self.machines(), set(self.acknowledged) - {records.PARTITION}):
                # A ledger that is replaced meanwhile does not get this write.
                written = self.acknowledged.get(keyspace, set())
                key = base64.b64encode(f"key-{next(numbers)}".encode()).decode()
                if call(machine, keyspace, "kv/put", {"key": key}, WRITE_MAX_S) is not None:
                    self.times[key] = time.time()
                    written.add(key)
                time.sleep(PAUSE_S)
            time.sleep(PAUSE_S)

    def _produce_and_consume(self) -> None:
        for number in itertools.count():
            machines, written = self.machines(), self.acknowledged.get(records.PARTITION)
            if written is not None:
                machine = machines[number % len(machines)]
                if entry := records.produce(machine, number):
                    self.times[entry] = time.time()
                    written.add(entry)
                    self.consumer.poll(machine)
            time.sleep(2 * PAUSE_S)
