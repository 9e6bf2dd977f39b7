"""Apache Kafka's own command-line tools, unchanged. But for two timeouts, they keep their defaults."""

import json
import re
import subprocess
import time
from collections.abc import Sequence

from checks.rig import Brokers, Rig, attempt, contains, equal, eventually, run, unique, values
from cluster import require
from tools import java_tool, kafka_version

CONFIGS = "ConfigCommand"
CONSUMER = "org.apache.kafka.tools.consumer.ConsoleConsumer"
GROUPS = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
REASSIGN = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand"


def check(rig: Rig) -> str:
    steps = [topics, configs, defaults, console, groups, offsets, reassignment, performance, cluster, refusals]
    return f"Kafka {kafka_version()}: {rig.run_steps(rig.brokers(), steps)}"


def command(brokers: Brokers, main_class: str, words: str, more: Sequence[object] = ()) -> list[str]:
    if main_class == GROUPS:
        # On a busy machine, the JVM needs more than the default of five seconds to connect.
        words += " --timeout 100000"
    return java_tool(main_class, [*words.split(), *map(str, more), "--bootstrap-server", brokers.bootstrap])


def tool(brokers: Brokers, main_class: str, words: str, *more: object, text: str = "") -> str:
    """The output of a tool that must succeed. Some report a failure only in words."""
    code, output, errors = attempt(command(brokers, main_class, words, more), text)
    failed = code != 0 or re.search(r"^Error|\] ERROR ", output + errors, re.MULTILINE)
    require(not failed, f"{main_class} {words} ended with {code}:\n{output[-2000:]}{errors[-3000:]}")
    return output


def complaint(brokers: Brokers, main_class: str, words: str) -> str:
    """All that a tool prints, whatever its exit code."""
    _, output, errors = attempt(command(brokers, main_class, words))
    return output + errors


def create(brokers: Brokers, words: str = "") -> str:
    topic = unique("tools")
    contains(tool(brokers, "TopicCommand", f"--create --topic {topic} {words}"), f"Created topic {topic}.")
    return topic


def produce(brokers: Brokers, topic: str, lines: Sequence[str]) -> None:
    tool(brokers, "ConsoleProducer", f"--topic {topic}", text="".join(f"{line}\n" for line in lines))


def partitions(brokers: Brokers, topic: str) -> list[tuple[int, list[int], list[int]]]:
    """Each partition's leader, replicas, and sorted replicas in sync."""
    rows = re.findall(
        r"Leader: (\d+)\s+Replicas: ([\d,]+)\s+Isr: ([\d,]+)",
        tool(brokers, "TopicCommand", f"--describe --topic {topic}"),
    )
    return [(int(leader), json.loads(f"[{all_}]"), sorted(json.loads(f"[{isr}]"))) for leader, all_, isr in rows]


def json_file(brokers: Brokers, content: object) -> str:
    file = brokers.folder / f"{unique('input')}.json"
    file.write_text(json.dumps(content))
    return str(file)


def table(output: str, *columns: str) -> list[tuple[str, ...]]:
    """These columns of the rows below the heading that has them."""
    lines = [line.split() for line in output.splitlines() if line.strip()]
    headings = [at for at, line in enumerate(lines) if set(columns) <= set(line)]
    require(headings, f"expected the columns {columns} in:\n{output}")
    heading = lines[headings[0]]
    return sorted(tuple(row[heading.index(column)] for column in columns) for row in lines[headings[0] + 1 :])


def topics(brokers: Brokers) -> None:
    topic = create(brokers, f"--partitions 3 --replication-factor {len(brokers.ids)}")

    def has_partitions(count: int) -> None:
        rows = [(sorted(replicas), isr) for _, replicas, isr in partitions(brokers, topic)]
        equal(rows, [(brokers.ids, brokers.ids)] * count)

    def is_listed(expected: bool) -> None:
        equal(topic in tool(brokers, "TopicCommand", "--list").split(), expected)

    eventually(lambda: is_listed(True))
    eventually(lambda: has_partitions(3))
    contains(complaint(brokers, "TopicCommand", f"--create --topic {topic}"), "already exists")
    tool(brokers, "TopicCommand", f"--alter --topic {topic} --partitions 5")
    eventually(lambda: has_partitions(5))
    tool(brokers, "TopicCommand", f"--delete --topic {topic}")
    eventually(lambda: is_listed(False))


def configs(brokers: Brokers) -> None:
    topic = create(brokers, "--config retention.ms=3600000")
    entity = f"--entity-type topics --entity-name {topic}"

    def has_settings(expected: dict[str, str]) -> None:
        described = tool(brokers, CONFIGS, f"--describe {entity}")
        equal(dict(re.findall(r"^ +(\S+)=(\S*) sensitive", described, re.MULTILINE)), expected)

    eventually(lambda: has_settings({"retention.ms": "3600000"}))
    tool(brokers, CONFIGS, f"--alter {entity} --add-config max.message.bytes=500 --delete-config retention.ms")
    eventually(lambda: has_settings({"max.message.bytes": "500"}))
    _, _, errors = attempt(command(brokers, "ConsoleProducer", f"--topic {topic}"), "x" * 1000 + "\n")
    contains(errors, "RecordTooLargeException")
    contains(tool(brokers, CONFIGS, "--describe --entity-type brokers --entity-name 1 --all"), "num.partitions=1")


def defaults(brokers: Brokers) -> None:
    """The cluster's count for an earlier topic, and for a new one."""
    earlier, entity = create(brokers), "--entity-type brokers --entity-default"
    wanted = {"log.retention.ms": "-1", "message.max.bytes": "500", "num.partitions": "4", "default.replication.factor": "2"}
    tool(brokers, CONFIGS, f"--alter {entity} --add-config", ",".join(map("=".join, wanted.items())))
    try:
        eventually(lambda: contains(tool(brokers, CONFIGS, f"--describe {entity}"), *map("=".join, wanted.items())))
        contains(tool(brokers, CONFIGS, f"--describe --topic {earlier} --all"), " retention.ms=-1 ")
        _, _, errors = attempt(command(brokers, "ConsoleProducer", f"--topic {earlier}"), "x" * 1000 + "\n")
        contains(errors, "RecordTooLargeException")
        equal([len(replicas) for _, replicas, _ in partitions(brokers, create(brokers))], [2] * 4)
    finally:
        tool(brokers, CONFIGS, f"--alter {entity} --delete-config", ",".join(wanted))


def console(brokers: Brokers) -> None:
    """As in Kafka's quick start. The producer creates the topic."""
    topic, lines = unique("tools"), values(200)
    produce(brokers, topic, lines)
    equal(tool(brokers, CONSUMER, f"--topic {topic} --from-beginning --max-messages 200").split(), lines)
    equal(tool(brokers, CONSUMER, f"--topic {topic} --partition 0 --offset 150 --max-messages 50").split(), lines[150:])


def groups(brokers: Brokers) -> None:
    topic, group, lines = unique("tools"), unique("group"), values(100)
    produce(brokers, topic, lines)
    consume = f"--topic {topic} --group {group} --from-beginning"

    def has_lag(offset: int) -> None:
        described = tool(brokers, GROUPS, f"--describe --group {group}")
        rows = table(described, "TOPIC", "CURRENT-OFFSET", "LOG-END-OFFSET", "LAG")
        equal(rows, [(topic, str(offset), "100", str(100 - offset))])

    equal(tool(brokers, CONSUMER, f"{consume} --max-messages 60").split(), lines[:60])
    contains(tool(brokers, GROUPS, "--list --type classic"), f"{group} ", "Classic")
    has_lag(60)
    tool(brokers, GROUPS, f"--reset-offsets --group {group} --topic {topic} --to-offset 25 --execute")
    has_lag(25)
    equal(tool(brokers, CONSUMER, f"{consume} --max-messages 5").split(), lines[25:30])
    with subprocess.Popen(command(brokers, CONSUMER, consume), stdout=subprocess.PIPE, stderr=subprocess.PIPE) as live:
        try:
            eventually(lambda: contains(tool(brokers, GROUPS, f"--describe --group {group} --state"), "Stable"))
            members = tool(brokers, GROUPS, f"--describe --group {group} --members")
            equal(table(members, "CLIENT-ID", "#PARTITIONS"), [("console-consumer", "1")])
            contains(complaint(brokers, GROUPS, f"--delete --group {group}"), "GroupNotEmptyException")
        finally:
            live.terminate()
            live.communicate()
    contains(tool(brokers, GROUPS, f"--delete --group {group}"), "was successful")
    require(group not in tool(brokers, GROUPS, "--list").split(), "the deleted group is listed")


def offsets(brokers: Brokers) -> None:
    """kafka-get-offsets, kafka-delete-records and kafka-log-dirs."""
    topic, lines = unique("tools"), values(50)
    produce(brokers, topic, lines[:30])
    between_ms = int(time.time() * 1000) + 1
    produce(brokers, topic, lines[30:])

    def offset_at(when: object) -> str:
        return tool(brokers, "GetOffsetShell", f"--topic {topic} --time {when}").strip()

    equal([offset_at("latest"), offset_at(between_ms)], [f"{topic}:0:50", f"{topic}:0:30"])
    plan = json_file(brokers, {"version": 1, "partitions": [{"topic": topic, "partition": 0, "offset": 20}]})
    contains(tool(brokers, "DeleteRecordsCommand", "--offset-json-file", plan), "low_watermark: 20")
    equal(offset_at("earliest"), f"{topic}:0:20")
    equal(tool(brokers, CONSUMER, f"--topic {topic} --from-beginning --max-messages 30").split(), lines[20:])

    def replicas_have_sizes() -> None:
        report = json.loads(tool(brokers, "LogDirsCommand", f"--describe --topic-list {topic}").splitlines()[-1])
        sizes = [
            (broker["broker"], partition["partition"], partition["size"] > 30 * len(lines[0]))
            for broker in report["brokers"]
            for folder in broker["logDirs"]
            for partition in folder["partitions"]
        ]
        equal(sorted(sizes), [(broker, f"{topic}-0", True) for broker in brokers.ids])

    eventually(replicas_have_sizes)


def reassignment(brokers: Brokers) -> None:
    """A partition moves to the other brokers with its records, and then its first replica is elected."""
    if len(brokers.ids) < 3:
        return
    topic, lines = create(brokers, "--replica-assignment 1"), values(50)
    produce(brokers, topic, lines)
    to_move = json_file(brokers, {"version": 1, "topics": [{"topic": topic}]})
    proposal = tool(brokers, REASSIGN, "--generate --broker-list 2,3 --topics-to-move-json-file", to_move)
    contains(proposal, "Proposed partition reassignment")

    def reassign(replicas: list[int]) -> None:
        plan = {"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": replicas}]}
        file = json_file(brokers, plan)
        contains(tool(brokers, REASSIGN, "--execute --reassignment-json-file", file), "Successfully started")
        eventually(lambda: contains(tool(brokers, REASSIGN, "--verify --reassignment-json-file", file), "is completed"))

    for replicas in [2, 3], [3, 1, 2]:
        reassign(replicas)
    tool(brokers, "LeaderElectionCommand", f"--election-type preferred --topic {topic} --partition 0")
    eventually(lambda: equal(partitions(brokers, topic), [(3, [3, 1, 2], [1, 2, 3])]))
    contains(tool(brokers, REASSIGN, "--list"), "No partition reassignments found")
    equal(tool(brokers, CONSUMER, f"--topic {topic} --from-beginning --max-messages 50").split(), lines)


def performance(brokers: Brokers) -> None:
    topic = create(brokers, "--partitions 3")
    sent = tool(
        brokers, "ProducerPerformance", f"--topic {topic} --num-records 5000 --record-size 1024 --throughput -1"
    )
    contains(sent, "5000 records sent")
    # The default gives up after ten seconds without a record, which a busy machine may need to join the group.
    read = tool(brokers, "ConsumerPerformance", f"--topic {topic} --num-records 5000 --timeout 100000")
    heading, row = (line.split(", ") for line in read.splitlines()[-2:])
    equal(row[heading.index("data.consumed.in.nMsg")], "5000")


def cluster(brokers: Brokers) -> None:
    """kafka-cluster, kafka-features and kafka-broker-api-versions."""
    features = run(java_tool("FeatureCommand", ["--bootstrap-server", brokers.bootstrap, "describe"]))
    require(re.search(r"metadata.version.*FinalizedVersionLevel: 4\.3", features), f"the features are:\n{features}")
    require(re.search(r"Cluster ID: \S+", tool(brokers, "ClusterTool", "cluster-id")), "there is no cluster id")
    versions = run(command(brokers, "BrokerApiVersionsCommand", ""))
    contains(versions, "Produce(0): 0 to", *(f"(id: {broker} rack: r{broker}" for broker in brokers.ids))


def refusals(brokers: Brokers) -> None:
    if not brokers.is_polyraft:
        return
    too_many = complaint(brokers, "TopicCommand", f"--create --topic {unique('tools')} --config min.insync.replicas=7")
    contains(too_many, "InvalidConfigurationException", "min.insync.replicas")
    new_protocol = f"--topic {unique('tools')} --command-property group.protocol=consumer"
    contains(complaint(brokers, CONSUMER, new_protocol), "UnsupportedVersionException")
