"""TLS, client certificates, SASL and grants, with Java's client and librdkafka."""

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import confluent_kafka
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from checks.access import Authority, grant, set_user
from checks.confluent import SILENT, receive, result, send, texts
from checks.java_tools import CONSUMER
from checks.rig import WAIT_S, Rig, attempt, contains, equal, eventually, refused, run, unique, values
from cluster import Cluster, require, toml, wait_for
from ports import free_ports
from tools import java_tool, kafka_version

SCRAM = ("SCRAM-SHA-256", "SCRAM-SHA-512")
PASSWORD = "correct horse, battery=staple"


@dataclass(frozen=True)
class Login:
    """How a client connects."""

    cluster: Cluster
    ca: Path | None = None
    certificate: tuple[Path, Path] | None = None
    mechanism: str | None = None
    user: str = "root"
    password: str = PASSWORD

    def protocol(self) -> str:
        return ("SASL_" if self.mechanism else "") + ("SSL" if self.ca else "PLAINTEXT")

    def librdkafka(self, more: Mapping[str, Any] = {}) -> dict[str, Any]:
        settings = {"bootstrap.servers": self.cluster.bootstrap, "security.protocol": self.protocol()}
        if self.ca:
            settings["ssl.ca.location"] = str(self.ca)
        if self.certificate:
            settings["ssl.certificate.location"], settings["ssl.key.location"] = map(str, self.certificate)
        if self.mechanism:
            settings |= {"sasl.mechanism": self.mechanism, "sasl.username": self.user, "sasl.password": self.password}
        return {**settings, "logger": SILENT, **more}

    def java(self, main_class: str, words: str) -> list[str]:
        settings: dict[str, object] = {"security.protocol": self.protocol()}
        file = self.cluster.folder / unique("client")
        if self.ca:
            settings |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.ca}
        if self.certificate:
            file.with_suffix(".pem").write_text("".join(part.read_text() for part in self.certificate))
            settings |= {"ssl.keystore.type": "PEM", "ssl.keystore.location": file.with_suffix(".pem")}
        if self.mechanism:
            module = "plain.PlainLoginModule" if self.mechanism == "PLAIN" else "scram.ScramLoginModule"
            jaas = (
                f'org.apache.kafka.common.security.{module} required username="{self.user}" password="{self.password}";'
            )
            settings |= {"sasl.mechanism": self.mechanism, "sasl.jaas.config": jaas}
        file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        connection = ["--bootstrap-server", self.cluster.bootstrap, "--command-config", str(file)]
        return java_tool(main_class, [*words.split(), *connection])


def check(rig: Rig) -> str:
    steps = rig.run_steps(rig, [tls, scram, sasl_over_tls, client_certificates, grants, listeners])
    return f"Java {kafka_version()} and librdkafka {confluent_kafka.libversion()[0]}: {steps}"


def secured(rig: Rig, nodes: int, **kafka: object) -> Cluster:
    """A cluster with the user `root`, who may do everything."""
    cluster = rig.polyraft(nodes, sasl=True, **kafka)
    set_user(cluster, "root", PASSWORD)
    grant(cluster, "root", "admin", "")
    return cluster


def read(login: Login, topic: str, count: int, group: str) -> list[str]:
    settings = login.librdkafka({"group.id": group, "auto.offset.reset": "earliest"})
    with contextlib.closing(Consumer(settings)) as reader:
        reader.subscribe([topic])
        return texts(receive(reader, count))


def write(login: Login, topic: str, lines: list[str]) -> None:
    send(Producer(login.librdkafka({"enable.idempotence": True})), topic, lines)


def is_served(login: Login) -> None:
    """librdkafka writes, and both clients read."""
    topic, lines = unique("secure"), values(300)
    write(login, topic, lines)
    with contextlib.closing(Consumer(login.librdkafka({"group.id": unique("group")}))) as reader:
        reader.assign([TopicPartition(topic, 0, 0)])
        equal(texts(receive(reader, 300)), lines)
    equal(run(login.java(CONSUMER, f"--topic {topic} --from-beginning --max-messages 300")).split(), lines)


def is_turned_away(login: Login, librdkafka_error: str, java_error: str | None = None) -> None:
    errors: list[Any] = []
    client = Producer(login.librdkafka({"error_cb": errors.append}))

    def has_failed() -> bool:
        with contextlib.suppress(KafkaException):
            require(not client.list_topics(timeout=0.3).brokers, f"{login} was served")
        client.poll(0)
        return librdkafka_error in repr(errors)

    wait_for(f"librdkafka to report {librdkafka_error}", has_failed, WAIT_S, 0)
    if java_error:
        code, output, log = attempt(login.java("TopicCommand", "--list"))
        equal(code, 1)
        contains(output + log, java_error)


def tls(rig: Rig) -> None:
    authority, other = Authority(rig.folder / unique("ca")), Authority(rig.folder / unique("ca"))
    cluster = rig.polyraft(1, tls=authority.server_tls())
    is_served(Login(cluster, authority.cert))
    is_turned_away(Login(cluster, other.cert), "certificate verify failed")
    is_turned_away(Login(cluster), "_ALL_BROKERS_DOWN")


def scram(rig: Rig) -> None:
    cluster = secured(rig, 3)
    for mechanism in SCRAM:
        is_served(Login(cluster, mechanism=mechanism))
    wrong_password = Login(cluster, mechanism=SCRAM[0], password="wrong")
    is_turned_away(wrong_password, "_AUTHENTICATION", "SaslAuthenticationException")
    is_turned_away(Login(cluster, mechanism=SCRAM[1], user="nobody"), "_AUTHENTICATION")
    is_turned_away(Login(cluster, mechanism="PLAIN"), "_AUTHENTICATION", "UnsupportedSaslMechanismException")
    is_cut_off(Login(cluster))


def is_cut_off(login: Login) -> None:
    """librdkafka takes a closed connection for no error, so the nodes' metrics must show it."""

    def closed() -> float:
        name = "polyraft_kafka_connections_closed_total"
        return sum(node.metrics().total(name, reason="unauthenticated") for node in login.cluster.nodes)

    before, client = closed(), Producer(login.librdkafka())

    def was_closed() -> bool:
        refused(lambda: client.list_topics(timeout=1), "Failed to get metadata")
        return closed() > before

    wait_for("a connection to be closed", was_closed, WAIT_S)


def sasl_over_tls(rig: Rig) -> None:
    authority = Authority(rig.folder / unique("ca"))
    cluster = secured(rig, 1, tls=authority.server_tls())
    for mechanism in "PLAIN", SCRAM[1]:
        is_served(Login(cluster, authority.cert, mechanism=mechanism))
    wrong_password = Login(cluster, authority.cert, mechanism="PLAIN", password="wrong")
    is_turned_away(wrong_password, "_AUTHENTICATION", "SaslAuthenticationException")
    set_user(cluster, "root", "changed password")
    eventually(lambda: is_turned_away(Login(cluster, authority.cert, mechanism="PLAIN"), "_AUTHENTICATION"))
    write(Login(cluster, authority.cert, mechanism="PLAIN", password="changed password"), unique("secure"), ["a"])


def client_certificates(rig: Rig) -> None:
    """The common name is the user."""
    authority, other = Authority(rig.folder / unique("ca")), Authority(rig.folder / unique("ca"))
    cluster = secured(rig, 1, tls={**authority.server_tls(), "ca": authority.cert})
    is_served(Login(cluster, authority.cert, authority.issue("root")))
    is_turned_away(Login(cluster, authority.cert), "certificate required", "SslAuthenticationException")
    is_turned_away(Login(cluster, authority.cert, other.issue("root")), "alert")
    guest = Login(cluster, authority.cert, authority.issue("guest"))
    refused(lambda: create(guest, unique("secure")), "TOPIC_AUTHORIZATION_FAILED")


def create(login: Login, topic: str) -> None:
    admin = AdminClient(login.librdkafka())
    result(admin.create_topics([NewTopic(topic, 1)]))


def grants(rig: Rig) -> None:
    cluster = secured(rig, 1)
    for right in "read", "write":
        set_user(cluster, right, PASSWORD)
        grant(cluster, right, right, "shop-")
    root, reader, writer = (Login(cluster, mechanism=SCRAM[0], user=user) for user in ("root", "read", "write"))
    for topic in "shop-orders", "payroll":
        create(root, topic)
    write(writer, "shop-orders", ["one"])
    run(writer.java("ConsoleProducer", "--topic shop-orders"), "two\n")
    equal(read(reader, "shop-orders", 2, "shop-readers"), ["one", "two"])
    equal(run(reader.java("TopicCommand", "--list")).split(), ["shop-orders"])
    refused(lambda: send(Producer(reader.librdkafka()), "shop-orders", ["no"]), "TOPIC_AUTHORIZATION_FAILED")
    refused(lambda: write(reader, "shop-orders", ["no"]), "CLUSTER_AUTHORIZATION_FAILED")
    refused(lambda: write(writer, "payroll", ["no"]), "TOPIC_AUTHORIZATION_FAILED")
    refused(lambda: read(reader, "payroll", 1, "shop-readers"), "TOPIC_AUTHORIZATION_FAILED")
    refused(lambda: read(reader, "shop-orders", 1, "others"), "GROUP_AUTHORIZATION_FAILED")
    refused(lambda: create(reader, "shop-new"), "TOPIC_AUTHORIZATION_FAILED")
    _, output, log = attempt(writer.java(CONSUMER, "--topic shop-orders --partition 0 --offset 0"))
    equal(output, "")
    contains(log, "AuthorizationException")
    cluster.cli("kafka", "user", "revoke", "write", "write", "--topics", "shop-")
    eventually(lambda: refused(lambda: write(writer, "shop-orders", ["no"]), "_AUTHORIZATION_FAILED"))
    cluster.cli("kafka", "user", "remove", "read")
    eventually(lambda: is_turned_away(reader, "_AUTHENTICATION"))


def listeners(rig: Rig) -> None:
    """The first listener has users. A second one has another host, TLS and no users, and its clients never learn of the first."""
    authority, ports = Authority(rig.folder / unique("ca")), free_ports(3)
    cluster, tls = secured(rig, 3), authority.server_tls()
    for node, port in zip(cluster.nodes, ports, strict=True):
        keys = f'name = "outside"\nlisten = "localhost:{port}"\ntls = {toml(tls)}\n'
        node.config_file.write_text(f"{node.config_file.read_text()}[[server.kafka.listeners]]\n{keys}")
        node.restart()
    inside, topic, lines = Login(cluster, mechanism=SCRAM[0]), unique("both"), values(300)
    outside = Login(cluster, authority.cert).librdkafka({"bootstrap.servers": f"localhost:{ports[0]}"})

    def is_told(settings: dict[str, Any], addresses: list[str]) -> None:
        brokers = Producer(settings).list_topics(timeout=WAIT_S).brokers
        equal([f"{it.host}:{it.port}" for _, it in sorted(brokers.items())], addresses)

    eventually(lambda: is_told(outside, [f"localhost:{port}" for port in ports]))
    eventually(lambda: is_told(inside.librdkafka(), [node.kafka for node in cluster.nodes]))
    cluster.cli("topic", "create", topic, "--kind", "kafka", "--partitions", 6)
    send(Producer({**outside, "enable.idempotence": True}), topic, lines)
    with contextlib.closing(Consumer({**outside, "group.id": unique("group"), "auto.offset.reset": "earliest"})) as reader:
        reader.subscribe([topic])
        equal(sorted(texts(receive(reader, 300))), sorted(lines))
    equal(sorted(read(inside, topic, 300, unique("group"))), sorted(lines))
    is_turned_away(Login(cluster), "_TRANSPORT")
