"""Sends any of Kafka's calls about one topic and one group, and tells whether it is refused. kafka-python encodes the messages."""

import importlib
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import closing
from typing import Any, BinaryIO
from uuid import UUID

from secure_operator import KAFKA_PORT, tls

NAME = "walk"
# For a topic, a group, the cluster, and a transactional id.
REFUSALS = {29, 30, 31, 53}
TOPIC, LITERAL, READ, ALLOW = 2, 3, 3, 3
# Where the first fitting value would not be understood. These are the fields' names, with or without that of the call.
VALUES: dict[str, object] = {
    "acks": -1,
    "replica_id": -1,
    "Produce.transactional_id": None,
    "InitProducerId.transactional_id": None,
    "SaslHandshake.mechanism": "PLAIN",
    "resource_type": TOPIC,
    "resource_pattern_type": LITERAL,
    "operation": READ,
    "permission_type": ALLOW,
    "principal": f"User:{NAME}",
    "host": "*",
    "session_timeout_ms": 6000,
    "rebalance_timeout_ms": 100,
    "timeout_ms": 10_000,
    "protocol_type": "consumer",
    "DeleteTopics.name": None,
    "DescribeClientQuotas.components": [],
    "CreateTopics.assignments": [],
    "CreateTopics.configs": [],
    "CreateTopics.num_partitions": 1,
    "CreateTopics.replication_factor": -1,
    "Fetch.forgotten_topics_data": [],
}


def request_classes() -> dict[str, Any]:
    modules = [importlib.import_module(f"kafka.protocol.{name}") for name in ("admin", "consumer", "metadata", "producer", "sasl")]
    return {name.removesuffix("Request"): it for module in modules for name, it in vars(module).items() if name.endswith("Request") and hasattr(it, "API_KEY")}


def filled(kind: Any, call: str, version: int, topic_id: UUID | None) -> Any:
    """A message or a part of one, with one item in each list."""
    values: dict[str, object] = {}
    for name, field in kind.fields.items():
        if not field.for_version_q(version):
            continue
        plain = {"string": NAME, "uuid": topic_id, "[]string": [NAME], "[]int32": [0]}
        if name in VALUES or f"{call}.{name}" in VALUES:
            values[name] = VALUES.get(f"{call}.{name}", VALUES.get(name))
        elif field.is_struct_array():
            values[name] = [filled(field.data_class, call, version, topic_id)]
        elif field._type_str in plain:
            values[name] = plain[field._type_str]
    return kind(**values)


def exchange(stream: BinaryIO, request: Any, version: int) -> Any:
    """None if the node ends the connection instead."""
    request.API_VERSION = version
    request.with_header()
    stream.write(request.encode(header=True, framed=True))
    stream.flush()
    if not (length := stream.read(4)):
        return None
    return request.header.get_response_class().decode(stream.read(struct.unpack(">i", length)[0]), header=True)


class KafkaUser:
    """Without a name, it does not sign in."""

    def __init__(self, name: str | None, password: str) -> None:
        self.name = name
        self.password = password

    def ask(self, request: Any, version: int) -> Any:
        kinds = request_classes()
        secured = tls().wrap_socket(socket.create_connection(("db-3", KAFKA_PORT), 60), server_hostname="db-3")
        with secured, closing(secured.makefile("rwb")) as file:
            stream: Any = file
            if self.name:
                exchange(stream, kinds["SaslHandshake"](mechanism="PLAIN"), 1)
                answer = exchange(stream, kinds["SaslAuthenticate"](auth_bytes=f"\0{self.name}\0{self.password}".encode()), 1)
                assert answer.error_code == 0, answer
            return exchange(stream, request, version)

    def is_refused(self, call: str, version: int, topic_id: UUID) -> bool:
        answer = self.ask(filled(request_classes()[call], call, version, topic_id), version)
        if answer is None:
            # The same request gets an answer in every other role, so it is well-formed.
            assert self.name is None, f"{call} {version} ends the connection of {self.name}"
            return True
        # Before version 3, this answer has no place for an error.
        return bool(REFUSALS & set(error_codes(answer))) or (call == "DescribeLogDirs" and not answer.results)

    def create_topic(self) -> UUID:
        (topic,) = self.ask(filled(request_classes()["CreateTopics"], "CreateTopics", 7, None), 7).topics
        assert topic.error_code == 0, topic
        return UUID(str(topic.topic_id))


def error_codes(answer: Any) -> Iterator[int]:
    return map(int, re.findall(r"error_code=(\d+)", repr(answer)))


def served_calls() -> dict[str, set[int]]:
    """By name, the oldest and the newest version that both sides know."""
    kinds = {kind.API_KEY: (name, kind) for name, kind in request_classes().items()}
    served = KafkaUser(None, "").ask(request_classes()["ApiVersions"](), 0).api_keys
    # Produce is advertised from version 0 for old librdkafka, and served from 3.
    return {
        kinds[it.api_key][0]: {max(it.min_version, kinds[it.api_key][1].valid_versions[0]), min(it.max_version, kinds[it.api_key][1].max_version)}
        for it in served
    }
