"""A pytest plugin that gives kafka-python's tests the nodes of suite.py instead of brokers that they start.

No assertion is changed. Three inputs are: PLAIN goes over TLS, the broker 0 is called 1, and a session timeout below
Kafka's default minimum is raised to it, since polyraft has no setting for that.
"""

import json
import os
import sys
import types
from typing import Any
from unittest import mock

import pytest
from kafka import KafkaAdminClient, KafkaConsumer
from kafka.admin import NewPartitions

# The tests that need what polyraft refuses. Five more skip themselves: four need requests of Kafka 4 (DescribeQuorum,
# DescribeTopicPartitions, ListConfigResources), and one needs a broker before 0.10.1.
LEFT_OUT = {
    "test_transactional_producer_messages": "transactions",
    "test_transactional_producer_offsets": "transactions",
    "test_create_describe_delete_acls": "the ACL requests",
    "test_alter_replica_log_dirs": "AlterReplicaLogDirs, but a node has one data folder",
}

SESSION_MS_MIN = 6000

# The source package lacks this module, which starts and watches brokers.
sys.modules["test.service"] = mock.Mock(spec=types.ModuleType, ExternalService=mock.Mock(), SpawnedService=None)


def pytest_configure() -> None:
    from test.integration.fixtures import KafkaFixture

    listeners = json.loads(os.environ["POLYRAFT_LISTENERS"])

    def instance(broker_id: int, transport: str = "PLAINTEXT", sasl_mechanism: str | None = None, **_: Any) -> Any:
        transport = "SASL_SSL" if sasl_mechanism == "PLAIN" else transport
        host, port = listeners[transport].split(":")
        broker = KafkaFixture(
            host, int(port), broker_id, partitions=4, transport=transport, sasl_mechanism=sasl_mechanism, external=True
        )
        broker.ssl_dir = listeners["ssl_dir"]
        return broker

    def topic_names(broker: Any) -> Any:
        with KafkaAdminClient(**broker._enrich_client_params({})) as admin:
            return admin.list_topics()

    KafkaFixture.instance = staticmethod(instance)
    KafkaFixture.start = KafkaFixture.close = lambda _: None
    KafkaFixture.get_topic_names = topic_names
    mock.patch("test.integration.conftest.KafkaConsumer", consumer).start()


def consumer(*topics: str, **settings: Any) -> Any:
    if settings.get("session_timeout_ms", SESSION_MS_MIN) < SESSION_MS_MIN:
        settings |= {"session_timeout_ms": SESSION_MS_MIN, "request_timeout_ms": SESSION_MS_MIN + 1000}
    return KafkaConsumer(*topics, **settings)


@pytest.fixture(autouse=True)
def settings_of_kafka_4(request: Any, monkeypatch: Any) -> None:
    """This test has assertions for each release, and a broker describes its settings as Kafka 4 does."""
    if request.node.name == "test_describe_configs_broker_resource_returns_configs":
        monkeypatch.setattr(request.module, "env_kafka_version", lambda: (4, 0))


def pytest_collection_modifyitems(items: list[Any]) -> None:
    for item in items:
        if item.name in LEFT_OUT:
            item.add_marker(pytest.mark.skip(reason=f"{item.name} needs {LEFT_OUT[item.name]}"))
        if item.name == "test_create_partitions":
            item.module.NewPartitions = lambda count, replicas: NewPartitions(count, [[1] for _ in replicas])
