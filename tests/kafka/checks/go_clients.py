"""The checks that are written in Go, in the folder go/."""

import json
import os
import re
import shutil

from checks.rig import STEP_S, Rig, attempt, run
from cluster import Cluster, require
from tools import HERE, kafka_version

GO = HERE / "go"
# Kafka does nothing by itself during a comparison, and begins a group's first generation at once.
STILL_KAFKA = {
    "auto.create.topics.enable": "false",
    "group.initial.rebalance.delay.ms": 0,
    "log.initial.task.delay.ms": 86_400_000,
    "log.index.size.max.bytes": 65536,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "transaction.state.log.num.partitions": 4,
}
KAFKA_GO = "github.com/segmentio/kafka-go@v0.4.51"
# Patterns for franz-go's tests of features that are refused: reading `__consumer_offsets` as a topic.
REFUSED_TESTS = ["^TestConsumeRegex$"]


def franz_go(rig: Rig) -> str:
    return go_test(rig, "franz", "github.com/twmb/franz-go")


def franz_go_suite(rig: Rig) -> str:
    """The library's own tests. They skip by themselves what needs an API that is not advertised."""
    module = "github.com/twmb/franz-go"
    program = build(rig, "test", "-c", "-vet=off", f"{module}/pkg/kgo")
    environment = {**os.environ, "KGO_SEEDS": rig.brokers().bootstrap, "KGO_LOG_LEVEL": "none"}
    flags = ["-test.v", "-test.parallel=4", f"-test.skip={'|'.join(REFUSED_TESTS)}", f"-test.run={'|'.join(rig.only_steps)}"]
    source = run(["go", "list", "-f", "{{.Dir}}", f"{module}/pkg/kgo"], cwd=GO).strip()
    code, output, errors = attempt([program, *flags], seconds=STEP_S, cwd=source, env=environment)
    quiet = [line for line in output.splitlines() if not re.match(r" *(=== |--- (PASS|SKIP)|.*: deleting )", line)]
    require(code == 0 and not rig.node_faults(), "\n".join(["", *quiet[-200:], errors[-3000:], *rig.node_faults()]))
    passed, skipped = (len(re.findall(f"^--- {verdict}", output, re.MULTILINE)) for verdict in ("PASS", "SKIP"))
    return f"{run(['go', 'list', '-m', module], cwd=GO).strip()}: {passed} pass, and {skipped} skip themselves"


def kafka_go_users(rig: Rig) -> str:
    """The library's own tests of ACLs and SCRAM. They dial port 9092 without a user, so another listener has the users."""
    source = json.loads(run(["go", "mod", "download", "-json", KAFKA_GO], cwd=rig.folder))["Dir"]
    program = str(rig.folder / "program")
    # Today's Go wants to update its go.mod, which is read-only there.
    modules = shutil.copyfile(f"{source}/go.mod", rig.folder / "go.mod")
    run(["go", "test", "-c", "-vet=off", "-mod=mod", f"-modfile={modules}", "-o", program, "."], seconds=2 * STEP_S, cwd=source)
    kafka = {"listeners": [{"name": "users", "listen": "127.0.0.1:0", "sasl": True}]}
    cluster = Cluster(rig.options.binary, rig.folder / "cluster", 1, base_port=9089, kafka=kafka)
    rig.enter_context(cluster).wait_healthy()
    output = run([program, "-test.v", "-test.run=^TestClient.*ACLs$|UserScramCredentials$"], seconds=STEP_S, cwd=source)
    passed = re.findall(r"^--- PASS: Test(\w+)", output, re.MULTILINE)
    require(len(passed) == 5, output)
    return f"{KAFKA_GO}: {', '.join(sorted(passed))}"


def sarama(rig: Rig) -> str:
    return go_test(rig, "sarama", "github.com/IBM/sarama")


def build(rig: Rig, *arguments: str) -> str:
    """Builds before any server runs, and returns the program."""
    program = str(rig.folder / "program")
    run(["go", *arguments[:-1], "-buildvcs=false", "-o", program, arguments[-1]], seconds=2 * STEP_S, cwd=GO)
    return program


def go_test(rig: Rig, package: str, module: str) -> str:
    program = build(rig, "test", "-c", "-vet=off", f"./{package}")
    brokers = rig.brokers()
    flags = [f"-bootstrap={brokers.bootstrap}", f"-kafka={not brokers.is_polyraft}", "-test.v", "-test.parallel=4"]
    output = run([program, *flags, f"-test.run={'|'.join(rig.only_steps)}"], seconds=STEP_S)
    passed = re.findall(r"^--- PASS: Test(\w+)", output, re.MULTILINE)
    require(passed, "no test has run")
    require(not rig.node_faults(), "\n".join(rig.node_faults()))
    version = run(["go", "list", "-m", module], cwd=GO).strip()
    return f"{version}: {', '.join(sorted(passed))}"


def same(rig: Rig) -> str:
    program = build(rig, "build", "./same")
    kafka, polyraft = rig.kafka(1, STILL_KAFKA), rig.polyraft(1, auto_create_topics=False)
    flags = [f"-kafka={kafka.bootstrap}", f"-polyraft={polyraft.bootstrap}"]
    flags += [f"-seed={rig.options.seed}", f"-episodes={rig.options.episodes}"]
    code, output, errors = attempt([program, *flags], seconds=STEP_S + 10 * rig.options.episodes)
    require(code == 0 and not rig.node_faults(), "\n".join(["", output + errors, *rig.node_faults()]))
    return f"Kafka {kafka_version()}: {output.strip()}"
