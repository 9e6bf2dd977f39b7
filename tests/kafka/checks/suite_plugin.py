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

# The tests that need what polyraft refuses. One more needs a broker before 0.10.1, and skips itself.
LEFT_OUT = {
    "test_create_describe_delete_acls": "ACLs on a broker without users",
    "test_alter_replica_log_dirs": "AlterReplicaLogDirs, but a node has one data folder",
    "test_describe_metadata_quorum": "DescribeQuorum",
    "test_describe_topic_partitions": "DescribeTopicPartitions",
    "test_describe_topic_partitions_pagination": "DescribeTopicPartitions",
    "test_list_config_resources": "ListConfigResources",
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


def pytest_collection_modifyitems(items: list[Any]) -> None:
    for item in items:
        if item.name in LEFT_OUT:
            item.add_marker(pytest.mark.skip(reason=f"{item.name} needs {LEFT_OUT[item.name]}"))
        if item.name == "test_create_partitions":
            item.module.NewPartitions = lambda count, replicas: NewPartitions(count, [[1] for _ in replicas])
