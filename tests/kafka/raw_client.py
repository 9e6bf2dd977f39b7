"""A few of Kafka's requests over plain sockets, for scripts that must see each error code and cannot wait for a JVM.

It uses old versions, which have no tagged fields. `produce` and `fetch` never retry.
Source: Kafka's protocol guide.
"""

import gzip
import socket
import struct
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeVar

from cluster import Failure, require, wait_for

T = TypeVar("T")

NONE, OFFSET_OUT_OF_RANGE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT, STORAGE_ERROR = 0, 1, 6, 7, 56
NO_COORDINATOR_YET = (14, 15, 16)
LATEST, EARLIEST = -1, -2
TIMEOUT_MS = 10_000
TOPICS_TIMEOUT_MS = 300_000


def pack(layout: str, *values: int) -> bytes:
    return struct.pack(f">{layout}", *values)


def string(text: str) -> bytes:
    return pack("h", len(text.encode())) + text.encode()


def array(items: Iterable[bytes]) -> bytes:
    listed = list(items)
    return pack("i", len(listed)) + b"".join(listed)


def one_topic(topic: str, partitions: Iterable[bytes]) -> bytes:
    return array([string(topic) + array(partitions)])


def varint(value: int) -> bytes:
    left, encoded = (value << 1) ^ (value >> 63), b""
    while left > 127:
        left, encoded = left >> 7, encoded + bytes([left & 127 | 128])
    return encoded + bytes([left])


def _crc_row(byte: int) -> int:
    for _ in range(8):
        byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
    return byte


CRC_TABLE = [_crc_row(byte) for byte in range(256)]


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = CRC_TABLE[(crc ^ byte) & 255] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def batch(values: Sequence[bytes], compressed: bool = False) -> bytes:
    """A record batch of this moment, without a producer id. It is slow to make, and may be sent many times."""
    bodies = (b"\0\0" + varint(at) + varint(-1) + varint(len(value)) + value + b"\0" for at, value in enumerate(values))
    records = b"".join(varint(len(body)) + body for body in bodies)
    now = int(time.time() * 1000)
    checked = pack("hiqqqhii", compressed, len(values) - 1, now, now, -1, -1, -1, len(values))
    checked += gzip.compress(records) if compressed else records
    return pack("qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def whole_batches(records: bytes) -> list[tuple[range, bytes]]:
    """The offsets of each batch that was fetched, and its bytes from the checksum on."""
    found, at = [], 0
    while at + 61 <= len(records):
        base, length, last_delta = struct.unpack_from(">qi11xi", records, at)
        if at + 12 + length <= len(records):
            found.append((range(base, base + last_delta + 1), records[at + 17 : at + 12 + length]))
        at += 12 + length
    return found


def fetch_request(topic: str, partition: int, offset: int, bytes_max: int) -> tuple[int, int, bytes]:
    return 1, 4, pack("iiiib", -1, 100, 1, bytes_max, 0) + one_topic(topic, [pack("iqi", partition, offset, bytes_max)])


class Reader:
    """A response."""

    def __init__(self, data: bytes) -> None:
        self.data, self.at = data, 0

    def take(self, layout: str) -> tuple[int, ...]:
        values = struct.unpack_from(f">{layout}", self.data, self.at)
        self.at += struct.calcsize(f">{layout}")
        return values

    def sized(self, length_layout: str) -> bytes:
        length = max(0, self.take(length_layout)[0])
        self.at += length
        return self.data[self.at - length : self.at]

    def string(self) -> str:
        return self.sized("h").decode()

    def array(self, item: Callable[[], T]) -> list[T]:
        return [item() for _ in range(self.take("i")[0])]

    def one_topic(self, layout: str) -> list[tuple[int, ...]]:
        """The partitions of a response about one topic."""
        self.take("i")
        self.string()
        return self.array(lambda: self.take(layout))


class Connection:
    def __init__(self, address: str, timeout_s: float | None = None) -> None:
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.incoming = self.socket.makefile("rb")

    def send(self, api: int, version: int, body: bytes) -> None:
        request = pack("hhi", api, version, 0) + string("raw") + body
        self.socket.sendall(pack("i", len(request)) + request)

    def receive(self) -> Reader:
        return Reader(self._exactly(int.from_bytes(self._exactly(4), "big"))[4:])

    def _exactly(self, length: int) -> bytes:
        data = self.incoming.read(length)
        if len(data) < length:
            raise ConnectionError("the broker closed the connection")
        return data


class Client:
    """For one thread. After an error code, `leaders` finds the partitions again."""

    def __init__(self, bootstrap: str) -> None:
        self.bootstrap = bootstrap.split(",")[0]
        self.connections: dict[str, Connection] = {}
        self.routes: dict[str, dict[int, str]] = {}

    def call(self, address: str, api: int, version: int, body: bytes, timeout_s: float = 30) -> Reader:
        # A connection that fails is not put back.
        connection = self.connections.pop(address, None) or Connection(address, timeout_s)
        connection.socket.settimeout(timeout_s)
        connection.send(api, version, body)
        response = connection.receive()
        self.connections[address] = connection
        return response

    def create_topic(
        self, topic: str, partitions: int, settings: Mapping[str, object] = {}, replicas: Sequence[int] = ()
    ) -> None:
        """With three replicas, on the brokers `replicas` if given. Returns when every partition answers."""
        placed = [pack("i", at) + array(pack("i", each) for each in replicas) for at in range(partitions) if replicas]
        body = string(topic) + (pack("ih", -1, -1) if replicas else pack("ih", partitions, 3)) + array(placed)
        body += array(string(key) + string(str(value)) for key, value in {"min.insync.replicas": 2, **settings}.items())
        response = self.call(self.bootstrap, 19, 4, array([body]) + pack("ib", TOPICS_TIMEOUT_MS, 0), 310)
        response.take("ii")
        response.string()
        error = response.take("h")[0]
        require(error == NONE, f"CreateTopics of {topic}: error {error}, {response.string()}")
        self.offsets(topic, partitions, timeout_s=300)

    def delete_topic(self, topic: str) -> None:
        response = self.call(self.bootstrap, 20, 3, array([string(topic)]) + pack("i", TOPICS_TIMEOUT_MS), 310)
        response.take("ii")
        response.string()
        error = response.take("h")[0]
        require(error == NONE, f"DeleteTopics of {topic}: error {error}")

    def brokers(self) -> dict[int, str]:
        return brokers_of(self.call(self.bootstrap, 3, 4, array([]) + b"\0"))

    def leaders(self, topic: str, creates: bool = False) -> dict[int, str]:
        """Asks for the address of each partition's leader. Partitions without one are left out."""
        response = self.call(self.bootstrap, 3, 4, array([string(topic)]) + pack("b", creates))
        brokers = brokers_of(response)
        response.string()
        response.take("iih")
        response.string()
        response.take("b")
        self.routes[topic] = {}
        for _ in range(response.take("i")[0]):
            _, partition, leader = response.take("hii")
            for _ in ("replicas", "in sync"):
                response.array(lambda: response.take("i"))
            if leader in brokers:
                self.routes[topic][partition] = brokers[leader]
        return self.routes[topic]

    def leader(self, topic: str, partition: int) -> str:
        if partition not in self.routes.get(topic, {}):
            wait_for(f"a leader of {topic}/{partition}", lambda: partition in self.leaders(topic))
        return self.routes[topic][partition]

    def offsets(self, topic: str, partitions: int, which: int = LATEST, timeout_s: float = 60) -> list[int]:
        """The end or the start of each partition. Asks again until all have answered."""
        found: dict[int, int] = {}

        def ask() -> bool:
            for address, led in by_leader(self.leaders(topic)).items():
                asked = [pack("iq", partition, which) for partition in led if partition not in found]
                if asked:
                    answers = self.call(address, 2, 1, pack("i", -1) + one_topic(topic, asked)).one_topic("ihqq")
                    found.update({partition: offset for partition, error, _, offset in answers if error == NONE})
            return len(found) == partitions

        wait_for(f"the offsets of all partitions of {topic}", ask, timeout_s, poll_s=0.1 + partitions / 10_000)
        return [found[partition] for partition in range(partitions)]

    def produce(self, topic: str, partitions: Sequence[int], records: bytes) -> list[tuple[int, int]]:
        """Sends the batch with acks=all to partitions of one leader. Returns the error and base offset of each."""
        data = one_topic(topic, (pack("ii", partition, len(records)) + records for partition in partitions))
        response = self.call(self.leader(topic, partitions[0]), 0, 7, pack("hhi", -1, -1, TIMEOUT_MS) + data)
        answers = {partition: (error, offset) for partition, error, offset, _, _ in response.one_topic("ihqqq")}
        return [answers[partition] for partition in partitions]

    def fetch(self, topic: str, partition: int, offset: int, bytes_max: int = 1 << 20) -> tuple[int, bytes]:
        """Returns the error and the records."""
        response = self.call(self.leader(topic, partition), *fetch_request(topic, partition, offset, bytes_max))
        response.take("i")
        _, error, _, _, _ = response.one_topic("ihqqi")[0]
        return error, response.sized("i")

    def delete_records(self, topic: str, partition: int, before: int) -> int:
        body = one_topic(topic, [pack("iq", partition, before)]) + pack("i", TIMEOUT_MS)
        response = self.call(self.leader(topic, partition), 21, 1, body)
        response.take("i")
        return response.one_topic("iqh")[0][2]

    def commit(self, group: str, topic: str, partition: int, offset: int) -> int:
        """Commits for a group without members, and returns the error."""
        body = string(group) + pack("i", -1) + string("") + pack("q", -1)
        body += one_topic(topic, [pack("iq", partition, offset) + string("")])
        for _ in range(300):
            error = self.call(self._coordinator(group), 8, 2, body).one_topic("ih")[0][1]
            if error not in NO_COORDINATOR_YET:
                break
            time.sleep(0.1)
        return error

    def committed(self, group: str, topic: str, partitions: int) -> list[int]:
        """The group's offset in each partition, or -1."""
        body = string(group) + one_topic(topic, (pack("i", partition) for partition in range(partitions)))
        for _ in range(300):
            response = self.call(self._coordinator(group), 9, 1, body)
            response.take("i")
            response.string()
            rows = response.array(lambda: (response.take("iq"), response.string(), response.take("h")[0]))
            if all(error == NONE for _, _, error in rows):
                return [offset for (_, offset), _, _ in sorted(rows)]
            time.sleep(0.1)
        raise Failure(f"OffsetFetch of {group} still gives {rows}")

    def _coordinator(self, group: str) -> str:
        for _ in range(300):
            response = self.call(self.bootstrap, 10, 0, string(group))
            error, _ = response.take("hi")
            if error == NONE:
                return f"{response.string()}:{response.take('i')[0]}"
            time.sleep(0.1)
        raise Failure(f"FindCoordinator of {group} still gives error {error}")


def brokers_of(metadata: Reader) -> dict[int, str]:
    """Reads the start of a Metadata response: each broker's address."""
    metadata.take("i")
    rows = metadata.array(lambda: (metadata.take("i")[0], metadata.string(), metadata.take("i")[0], metadata.string()))
    return {broker: f"{host}:{port}" for broker, host, port, _ in rows}


def by_leader(leaders: Mapping[int, str]) -> dict[str, list[int]]:
    led: dict[str, list[int]] = {}
    for partition, address in leaders.items():
        led.setdefault(address, []).append(partition)
    return led
