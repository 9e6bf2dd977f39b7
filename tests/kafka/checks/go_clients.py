"""The checks that are written in Go, in the folder go/."""

import re

from checks.rig import STEP_S, Rig, attempt, run
from cluster import require
from tools import HERE, kafka_version

GO = HERE / "go"
# Kafka does nothing by itself during a comparison, and begins a group's first generation at once.
STILL_KAFKA = {
    "auto.create.topics.enable": "false",
    "group.initial.rebalance.delay.ms": 0,
    "log.initial.task.delay.ms": 86_400_000,
    "log.index.size.max.bytes": 65536,
}


def franz_go(rig: Rig) -> str:
    return go_test(rig, "franz", "github.com/twmb/franz-go")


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
