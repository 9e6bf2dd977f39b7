"""Apache Kafka's own programs: its command-line tools, and real brokers to compare with.

Maven fetches what pom.xml names into the folder $POLYRAFT_KAFKA_CACHE (default: ~/.cache/polyraft-kafka).
"""

import fcntl
import functools
import hashlib
import os
import shutil
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("POLYRAFT_KAFKA_CACHE", Path.home() / ".cache" / "polyraft-kafka"))
# Starts fast and stays small. For measurements, pass other flags.
SMALL_JVM = ("-Xmx300m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
CLUSTER_ID = "cG9seXJhZnQtY2hlY2tzMA"


def need(*programs: str) -> None:
    """Exits with 77 unless all these programs are on the PATH."""
    missing = [program for program in programs if shutil.which(program) is None]
    if missing:
        print(f"!!! Kafka's protocol is NOT fully checked: this needs {' and '.join(missing)} on the PATH.")
        sys.exit(77)


def cached(name: str, inputs: Sequence[Path], fill: Callable[[Path], object]) -> Path:
    """Returns a folder of the cache, which `fill` fills once for each content of `inputs`."""
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in inputs)).hexdigest()[:12]
    folder = CACHE / f"{name}-{digest}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            fill(folder)
            (folder / "complete").touch()
    return folder


def use_python_clients() -> None:
    """Makes the packages of requirements.txt importable."""
    requirements = HERE / "requirements.txt"

    def install(folder: Path) -> None:
        subprocess.run([sys.executable, "-m", "pip", "--quiet", "install", "--target", folder, "--requirement", requirements], check=True)

    sys.path.append(str(cached(sys.implementation.cache_tag, [requirements], install)))


def jars(name: str, pom: Path) -> Path:
    need("java", "mvn")

    def fetch(folder: Path) -> None:
        goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
        command = ["mvn", "--batch-mode", "--quiet", "--file", str(pom), goal, f"-DoutputDirectory={folder}"]
        subprocess.run(command, check=True, stdout=sys.stderr)

    return cached(name, [pom], fetch)


@functools.cache
def kafka_classpath() -> str:
    """The class path of Kafka's broker and tools."""
    return str(jars("jars", HERE / "pom.xml") / "*")


@functools.cache
def application_jars() -> Path:
    """The folder with Kafka Streams, MirrorMaker and Debezium."""
    return jars("application-jars", HERE / "applications" / "pom.xml")


def kafka_version() -> str:
    return next(Path(kafka_classpath()).parent.glob("kafka-tools-[0-9]*.jar")).stem.removeprefix("kafka-tools-")


def java_tool(
    main_class: str, args: Sequence[str], jvm: Sequence[str] = SMALL_JVM, *, with_applications: bool = False
) -> list[str]:
    """The command line of a tool. A class that begins with a capital is one of org.apache.kafka.tools."""
    if main_class[0].isupper():
        main_class = f"org.apache.kafka.tools.{main_class}"
    logging = f"-Dlog4j2.configurationFile={HERE / 'log4j2.properties'}"
    path = f"{kafka_classpath()}:{application_jars()}/*" if with_applications else kafka_classpath()
    return ["java", *jvm, logging, "-cp", path, main_class, *args]


def answers(port: int) -> bool:
    """Whether a broker on this port of the loopback address answers ApiVersions."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
            connection.sendall(struct.pack(">ihhih", 10, 18, 0, 1, -1))
            return bool(connection.recv(4))
    except OSError:
        return False


class KafkaBrokers:
    """Real KRaft brokers, each also a controller. Broker i, from 0, has the id i + 1.

    As a context manager it starts all of them and kills them at the end.
    """

    def __init__(
        self,
        folder: Path,
        ports: Sequence[int],
        controller_ports: Sequence[int],
        settings: Mapping[str, object] | None = None,
        jvm: Sequence[str] = SMALL_JVM,
    ) -> None:
        self.folder = folder
        self.ports = list(ports)
        self.controller_ports = list(controller_ports)
        self.settings = dict(settings or {})
        self.jvm = jvm
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports)

    def __enter__(self) -> KafkaBrokers:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Starts every broker and waits until each answers."""
        for index in range(len(self.ports)):
            self.start_broker(index)
        for index in range(len(self.ports)):
            self.wait_for(index)

    def start_broker(self, index: int) -> None:
        """Starts one broker, with the data that it had before, and does not wait."""
        home = self.folder / f"broker{index + 1}"
        home.mkdir(parents=True, exist_ok=True)
        file = home / "server.properties"
        file.write_text("".join(f"{key}={value}\n" for key, value in self._properties(index, home).items()))
        with open(home / "log", "ab") as log:
            if not (home / "data").exists():
                formatting = java_tool("kafka.tools.StorageTool", ["format", "-t", CLUSTER_ID, "-c", str(file)])
                subprocess.run(formatting, check=True, stdout=log)
            command = java_tool("kafka.Kafka", [str(file)], self.jvm)
            self.processes[index] = subprocess.Popen(command, stdout=log, stderr=log)

    def wait_for(self, index: int, seconds: float = 300) -> None:
        deadline = time.monotonic() + seconds
        while not answers(self.ports[index]):
            if self.processes[index].poll() is not None or time.monotonic() > deadline:
                log = (self.folder / f"broker{index + 1}" / "log").read_text()
                raise RuntimeError(f"Kafka's broker {index + 1} did not start:\n{log[-3000:]}")
            time.sleep(0.2)

    def kill(self, index: int) -> None:
        process = self.processes.pop(index)
        process.kill()
        process.wait()

    def stop(self) -> None:
        for index in list(self.processes):
            self.kill(index)

    def _properties(self, index: int, home: Path) -> dict[str, object]:
        voters = (f"{at + 1}@127.0.0.1:{port}" for at, port in enumerate(self.controller_ports))
        clients = f"PLAINTEXT://127.0.0.1:{self.ports[index]}"
        copies = min(3, len(self.ports))
        return {
            "process.roles": "broker,controller",
            "node.id": index + 1,
            "controller.quorum.voters": ",".join(voters),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"{clients},CONTROLLER://127.0.0.1:{self.controller_ports[index]}",
            "advertised.listeners": clients,
            "broker.rack": f"r{index + 1}",
            "log.dirs": home / "data",
            "log.cleaner.dedupe.buffer.size": 8 << 20,
            "default.replication.factor": copies,
            "offsets.topic.replication.factor": copies,
            "offsets.topic.num.partitions": 16,
            **self.settings,
        }
