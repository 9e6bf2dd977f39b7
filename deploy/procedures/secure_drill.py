"""The cluster of `polyraft init`: the guide's commands, and then what strangers, users and each token can do there."""

import http.client
import re
import shlex
import socket
import ssl
import struct
import subprocess
import sys
from pathlib import Path

from drills import Drill
from machines import ROOT
from operator_shell import HOME, Operator, wait_for

REPOSITORY = Path(__file__).resolve().parents[2]
sys.path.append(str(REPOSITORY / "tests/kafka"))

from tools import java_tool, kafka_classpath  # noqa: E402

OPERATOR = HOME / "shop/operator"
ROUTES = Path(__file__).resolve().with_name("admin_routes.txt")
TOOLS = {"kafka-topics.sh": "TopicCommand", "kafka-acls.sh": "AclCommand", "kafka-configs.sh": "kafka.admin.ConfigCommand"}
AS_ADMIN = f"--bootstrap-server db-2:9092 --command-config {OPERATOR}/client.properties"
# What each token is enough for.
TOKENS = {
    None: {"none"},
    "read": {"none", "read"},
    "backup": {"none", "read", "backup"},
    "operate": {"none", "read", "operate"},
    "destroy": {"none", "read", "backup", "operate", "destroy"},
}
API_VERSIONS, SASL_CALLS = 18, (17, 36)


def fetch_tools() -> None:
    """A drill has no network."""
    kafka_classpath()


def attempt(commands: str) -> tuple[bool, str]:
    """Whether commands succeed in the operator's environment, and what they print."""
    script = ["bash", "-euo", "pipefail", "-c", f". {OPERATOR}/env; {commands}"]
    done = subprocess.run(script, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, check=False)
    return done.returncode == 0, done.stdout


def works(commands: str, prints: str = "") -> None:
    succeeds, output = attempt(commands)
    assert succeeds and prints in output, f"{commands}: {output}"


def is_refused(commands: str, prints: str) -> None:
    succeeds, output = attempt(commands)
    assert not succeeds and prints in output, f"{commands}: {output}"


def tls() -> ssl.SSLContext:
    return ssl.create_default_context(cafile=OPERATOR / "ca.pem")


def request(port: int, method: str, path: str, headers: dict[str, str], body: str = "") -> tuple[int, str]:
    connection = http.client.HTTPSConnection("db-3", port, context=tls(), timeout=60)
    connection.request(method, path, body, {"content-type": "application/json", **headers})
    answer = connection.getresponse()
    return answer.status, answer.read().decode()


def bearer(token: str | None) -> dict[str, str]:
    return {"authorization": f"Bearer {(OPERATOR / 'tokens' / token).read_text().strip()}"} if token else {}


def walk_admin_routes() -> None:
    rows = [line.split() for line in ROUTES.read_text().splitlines() if not line.startswith("#")]
    sources = [*REPOSITORY.glob("runtime/service/src/admin*/*.rs"), REPOSITORY / "runtime/service/src/admin.rs"]
    sources.append(REPOSITORY / "runtime/kafka/src/user_routes.rs")
    served = {path for source in sources for path in re.findall(r'\.route\(\s*"([^"]*)"', source.read_text())}
    assert served == {path for _, _, path in rows}, served ^ {path for _, _, path in rows}
    for needs, method, path in rows:
        for token, enough_for in TOKENS.items():
            # No route takes this name or body for a change.
            status, _ = request(2381, method, re.sub(r"{.*?}", "x", path), bearer(token), "[" if method == "POST" else "")
            expected = {404} if needs == "absent" else {403 if token else 401} if needs not in enough_for else None
            assert status in expected if expected else status not in (401, 403), f"{method} {path} with {token}: {status}"


def kafka_answer(key: int, version: int) -> bytes:
    """To a request without a body and without a sign-in. Empty if the connection ends."""
    with tls().wrap_socket(socket.create_connection(("db-3", 9092), 30), server_hostname="db-3") as stream:
        # Later versions have one more byte in their header.
        header = struct.pack(">hhih", key, version, 7, -1) + (b"" if key == API_VERSIONS else b"\0")
        stream.sendall(struct.pack(">i", len(header)) + header)
        reader = stream.makefile("rb")
        length = reader.read(4)
        return reader.read(int.from_bytes(length, "big"))


def walk_kafka_calls() -> None:
    calls = list(struct.iter_unpack(">hhh", kafka_answer(API_VERSIONS, 0)[10:]))
    others = [(key, first) for key, first, _ in calls if key not in (API_VERSIONS, *SASL_CALLS)]
    before = refused_strangers()
    assert all(kafka_answer(key, version) == b"" for key, version in others)
    # A request without a body is malformed too, so the reason counts.
    wait_for("a refusal of each call", lambda: refused_strangers() == before + len(others) > 30)


def refused_strangers() -> int:
    _, metrics = request(2381, "GET", "/metrics", bearer("read"))
    counts = re.findall(r'^polyraft_kafka_connections_closed_total{.*"unauthenticated".*} (\d+)', metrics, re.MULTILINE)
    return int(counts[0])


def check_keyspaces() -> None:
    works("polyraft keyspace create billing")
    for keyspace in ("default", "billing"):
        put = request(2379, "POST", "/v3/kv/put", {"polyraft-keyspace": keyspace}, '{"key": "YQ=="}')
        assert "user name is empty" in put[1], put
    assert request(2379, "GET", "/metrics", {})[0] == 403
    assert "user name is empty" in request(2379, "POST", "/v3/auth/user/add", {}, '{"name": "stranger"}')[1]
    is_refused("etcdctl auth disable", "authentication stays on")
    as_orders = 'ETCDCTL_USER="orders:$(cat orders.password)" etcdctl'
    works(f"{as_orders} put orders/1 x")
    is_refused(f"{as_orders} get hello", "permission denied")


def check_kafka_users() -> None:
    works("sed -e s/=admin/=orders/ -e \"s/password=.*/password=$(cat orders.password)/\" $KCAT_CONFIG > orders.conf")
    works("echo first | kcat -F orders.conf -P -t orders")
    works("kcat -F orders.conf -G orders -X auto.offset.reset=earliest -c 1 orders", "first")
    is_refused("kcat -F orders.conf -C -e -t greetings", "authorization failed")
    works(f"kafka-acls.sh {AS_ADMIN} --list --principal User:orders", "operation=WRITE")
    is_refused(f"kafka-acls.sh {AS_ADMIN} --add --deny-principal User:orders --topic orders", "DENY is not supported")
    works(f"kafka-configs.sh {AS_ADMIN} --alter --user orders --add-config 'SCRAM-SHA-512=[password=another]'")
    works(f"kafka-configs.sh {AS_ADMIN} --describe --user orders", "SCRAM-SHA-512=iterations=4096")
    is_refused("kcat -F orders.conf -L", "Authentication failed")
    works("kcat -F orders.conf -X sasl.password=another -C -e -t orders", "first")
    works(f"kafka-topics.sh {AS_ADMIN} --delete --topic orders")


def check_roles() -> None:
    token = f"--token-file {OPERATOR}/tokens"
    is_refused("polyraft cluster backup backups", "backup_token_file")
    works(f"polyraft cluster backup backups {token}/backup")
    is_refused("polyraft topic alter greetings --set retention.ms=1", "destroy role")
    works("polyraft topic alter greetings --voters 3")
    works(f"polyraft topic alter greetings --set retention.ms=-1 {token}/destroy")
    is_refused("env -u POLYRAFT_ADMIN_CA_FILE polyraft status", "--ca-file")
    is_refused("polyraft status --admin https://10.0.0.1:2381", "not valid for name")
    is_refused("polyraft status --admin db-1:2381", "https://")


def check_logs(operator: Operator) -> None:
    logs = "".join(log.read_text() for log in ROOT.glob("db-*/log"))
    audited = [line for line in logs.splitlines() if "polyraft::audit" in line]
    for words in [
        ("/kafka/DeleteTopics", "admin", "orders"),
        ("/kafka/CreateAcls", "User:orders"),
        ("/etcdserverpb.Auth/UserAdd", "root", "orders"),
        ("/etcdserverpb.Auth/UserAdd", "stranger", "Refused"),
        ("/topics/greetings/changes", "retention.ms"),
    ]:
        assert any(all(word in line for word in words) for line in audited), f"the audit log lacks {words}"
    shown = logs + attempt("ps -e -o args")[1]
    shown += "".join(request(2381, "GET", path, bearer("read"))[1] for path in ("/", "/summary", "/status", "/metrics", "/kafka/users"))
    for secret in [*OPERATOR.glob("tokens/*"), *OPERATOR.glob("passwords/*"), HOME / "orders.password"]:
        assert secret.read_text().strip() not in shown, f"{secret} is shown"
    for node in operator.host:
        found = operator.ask(node, "grep -rl 'PRIVATE KEY' /etc/polyraft; polyraft node --config /etc/polyraft/node.toml --check 2>&1 >/dev/null")
        assert found == f"/etc/polyraft/certs/node-{node}.key\n", found


def secure_cluster(operator: Operator, _: int) -> None:
    for name, main_class in TOOLS.items():
        (HOME / name).write_text(f'#!/bin/sh\nexec {shlex.join(java_tool(main_class, []))} "$@"\n')
        (HOME / name).chmod(0o755)
    machines = {node: operator.machines.new() for node in (1, 2, 3, 4)}
    operator.run("A secure cluster")
    operator.run("A secure cluster", 2)
    operator.run("Users for applications")
    check_keyspaces()
    check_kafka_users()
    check_roles()
    walk_admin_routes()
    walk_kafka_calls()

    served = ssl.get_server_certificate(("db-1", 9092))
    operator.run("The files of init")
    wait_for("the new certificate", lambda: ssl.get_server_certificate(("db-1", 9092)) != served)
    operator.run("A secure cluster", 3)
    works("ETCDCTL_ENDPOINTS=https://db-4:2379 etcdctl get hello", "world")
    works("kcat -b db-4:9092 -C -e -t greetings", "hello")
    operator.host = machines
    check_logs(operator)
    # The checks after a drill have neither TLS nor users.
    operator.host = {}


DRILL = Drill(None, (secure_cluster,), (1,))
