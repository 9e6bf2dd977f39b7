#!/usr/bin/python3
"""Two PostgreSQL nodes under Patroni on loopback, with $ENDPOINTS as their etcd v3: the leader is killed while rows
are written, the other must take over with every acknowledged row, and the killed node must come back as its replica.

Run it as root (PostgreSQL runs as the user postgres):  ./with-server.sh etcd|polyraft ./patroni_rig.py
DCS_USER and DCS_PASSWORD, if set, are Patroni's etcd user; PATRONI and PATRONICTL are the commands of another version
than Debian's. Last line: `patroni: failover in N s, 0 rows lost`.
"""
import glob
import json
import os
import pwd
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable

ENDPOINTS = os.environ["ENDPOINTS"].split(",")
PORT = int(os.environ.get("PG_PORT", "24800"))  # PostgreSQL here and one above, Patroni's REST API 10 above each
NAMES = ["a", "b"]
BIN = sorted(glob.glob("/usr/lib/postgresql/*/bin"))[-1]
POSTGRES = pwd.getpwnam("postgres")
PATRONI = shlex.split(os.environ.get("PATRONI", "patroni"))
CONTROL = shlex.split(os.environ.get("PATRONICTL", "patronictl"))
TIMEOUT_S = int(os.environ.get("TIMEOUT_S", "60"))  # of each wait


def config(folder: str, name: str) -> dict[str, object]:
    port = PORT + NAMES.index(name)
    etcd: dict[str, object] = {"hosts": ENDPOINTS}
    if "DCS_USER" in os.environ:
        etcd.update(username=os.environ["DCS_USER"], password=os.environ["DCS_PASSWORD"])
    return {
        "scope": "rig", "name": name, "etcd3": etcd,
        "restapi": {"listen": f"127.0.0.1:{port + 10}", "connect_address": f"127.0.0.1:{port + 10}"},
        "bootstrap": {
            "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 5, "synchronous_mode": True,
                    "postgresql": {"use_pg_rewind": True, "parameters": {"wal_log_hints": "on", "fsync": "off"}}},
            "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums"],
            "pg_hba": ["host replication all 127.0.0.1/32 trust", "host all all 127.0.0.1/32 trust"],
        },
        "postgresql": {
            "listen": f"127.0.0.1:{port}", "connect_address": f"127.0.0.1:{port}",
            "data_dir": f"{folder}/{name}", "bin_dir": BIN, "pgpass": f"{folder}/{name}.pgpass",
            "authentication": {user: {"username": role, "password": "rig"} for user, role in
                               [("superuser", "postgres"), ("replication", "replicator"), ("rewind", "rewinder")]},
            "parameters": {"unix_socket_directories": folder},
        },
    }


class Node:
    def __init__(self, folder: str, name: str) -> None:
        self.name, self.folder, self.port = name, folder, PORT + NAMES.index(name)
        self.process: subprocess.Popen[bytes] | None = None
        with open(f"{folder}/{name}.yml", "w") as file:
            json.dump(config(folder, name), file)  # JSON is YAML

    def start(self) -> None:
        def become_postgres() -> None:
            os.initgroups("postgres", POSTGRES.pw_gid)
            os.setgid(POSTGRES.pw_gid)
            os.setuid(POSTGRES.pw_uid)
        with open(f"{self.folder}/{self.name}.log", "ab") as log:
            self.process = subprocess.Popen([*PATRONI, f"{self.folder}/{self.name}.yml"], stdout=log, stderr=log,
                                            cwd=self.folder, preexec_fn=become_postgres, start_new_session=True)

    def postmaster(self) -> int | None:
        try:
            with open(f"{self.folder}/{self.name}/postmaster.pid") as file:
                return int(file.readline())
        except (FileNotFoundError, ValueError):
            return None

    def end(self, how: signal.Signals) -> None:
        """Ends Patroni, and PostgreSQL too if it is to be killed (Patroni stops it by itself otherwise)."""
        assert self.process is not None, "the node was never started"
        pids = [self.process.pid, self.postmaster() if how == signal.SIGKILL else None]
        for pid in filter(None, pids):
            try:
                os.kill(pid, how)
            except ProcessLookupError:
                pass
        self.process.wait()

    def is_a(self, role: str) -> bool:
        try:
            status: int = urllib.request.urlopen(f"http://127.0.0.1:{self.port + 10}/{role}", timeout=2).status
            return status == 200
        except OSError:
            return False

    def sql(self, text: str, timeout: float = 5) -> str | None:
        command = [f"{BIN}/psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-h", "127.0.0.1", "-p", str(self.port), "-U",
                   "postgres", "-c", text]
        done = subprocess.run(command, capture_output=True, text=True, timeout=timeout,
                              env={**os.environ, "PGCONNECT_TIMEOUT": "2"})
        return done.stdout.strip() if done.returncode == 0 else None


def wait(what: str, condition: Callable[[], bool]) -> float:
    begin = time.monotonic()
    while not condition():
        if time.monotonic() - begin > TIMEOUT_S:
            raise TimeoutError(f"{what}: not within {TIMEOUT_S} s")
        time.sleep(0.2)
    print(f"{what}: {time.monotonic() - begin:.1f} s", flush=True)
    return time.monotonic() - begin


class Writer(threading.Thread):
    """Writes one row after the other to the current leader; remembers which were acknowledged."""
    def __init__(self, nodes: list[Node]) -> None:
        super().__init__(daemon=True)
        self.nodes, self.going = nodes, True
        self.acknowledged: list[int] = []

    def run(self) -> None:
        row = 0
        while self.going:
            row += 1
            for node in self.nodes:
                try:
                    if node.sql(f"insert into rows values ({row})") is not None:
                        self.acknowledged.append(row)
                        break
                except subprocess.TimeoutExpired:
                    pass


def scenario(nodes: list[Node]) -> tuple[float, int]:
    """The seconds that the failover took, and the number of lost rows."""
    a, b = nodes
    a.start()
    wait("first leader", lambda: a.is_a("leader"))
    b.start()
    wait("synchronous replica", lambda: b.is_a("synchronous"))
    assert a.sql("create table rows (id int primary key)") is not None, "no table"
    writer = Writer(nodes)
    writer.start()
    wait("rows before", lambda: len(writer.acknowledged) >= 50)
    a.end(signal.SIGKILL)
    before, begin = len(writer.acknowledged), time.monotonic()
    wait("other leader", lambda: b.is_a("leader"))
    wait("rows after", lambda: len(writer.acknowledged) >= before + 50)
    failover = time.monotonic() - begin
    a.start()
    wait("killed node is the synchronous replica", lambda: a.is_a("synchronous"))
    subprocess.run([*CONTROL, "-c", f"{a.folder}/a.yml", "switchover", "--force", "--candidate", "a"], check=True)
    wait("switched back by patronictl", lambda: a.is_a("leader") and b.is_a("replica"))
    writer.going = False
    writer.join()
    rows = a.sql("select id from rows")
    assert rows is not None, "the rows cannot be read"
    there = set(map(int, rows.split()))
    return failover, len(set(writer.acknowledged) - there)


def main() -> int:
    folder = tempfile.mkdtemp(prefix="patroni-")
    os.chown(folder, POSTGRES.pw_uid, POSTGRES.pw_gid)
    nodes = [Node(folder, name) for name in NAMES]
    try:
        failover, lost = scenario(nodes)
    except Exception as error:  # whatever went wrong, the nodes' logs say why
        for node in filter(lambda node: node.process, nodes):
            with open(f"{folder}/{node.name}.log") as log:
                lines = [line.strip()[:400] for line in log if "rror" in line or "ERROR" in line or "FATAL" in line]
            print(f"-- {node.name}, its first errors:", *lines[:6], sep="\n   ")
        print(f"patroni: FAILED, {error}")
        return 1
    finally:
        for node in filter(lambda node: node.process, nodes):
            node.end(signal.SIGTERM)
        if "KEEP" not in os.environ:
            shutil.rmtree(folder)
    print(f"patroni: failover in {failover:.1f} s, {lost} rows lost")
    return 1 if lost else 0


if __name__ == "__main__":
    sys.exit(main())
