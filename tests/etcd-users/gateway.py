#!/usr/bin/env python3
"""The JSON gateway of an etcd v3 server, as its clients use it (Patroni, etcd3gw, curl).

Usage: ./with-server.sh etcd|polyraft ./gateway.py

The expected answers were seen on etcd 3.4.23 and 3.5.1. An answer may have more fields than named; a field that is
None must be absent. int64 are strings, int32 and bool are not, fields of zero are left out."""
import base64
import http.client
import json
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

HOST = os.environ["ENDPOINTS"].split(",")[0]
counts: dict[bool, int] = {True: 0, False: 0}


def e(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def call(method: str, path: str, body: object = None, token: str | None = None) -> tuple[int, Any]:
    """The status and the answer: parsed JSON of any shape, or else the text."""
    connection = http.client.HTTPConnection(HOST, timeout=5)
    headers = {"Content-Type": "application/json", **({"Authorization": token} if token else {})}
    connection.request(method, path, body if isinstance(body, (str, type(None))) else json.dumps(body), headers)
    response = connection.getresponse()
    text = response.read().decode()
    try:
        return response.status, json.loads(text)
    except ValueError:
        return response.status, text


def fits(wanted: object, got: object) -> bool:
    if isinstance(wanted, dict):
        return isinstance(got, dict) and all(
            (key not in got) if value is None else fits(value, got.get(key)) for key, value in wanted.items())
    if isinstance(wanted, list):
        return isinstance(got, list) and len(got) == len(wanted) and all(map(fits, wanted, got, strict=True))
    return bool(wanted(got)) if callable(wanted) else type(wanted) is type(got) and wanted == got


def check(name: str, run: Callable[[], object], wanted: object) -> None:
    try:
        got = run()
    except Exception as error:
        got = repr(error)
    good = fits(wanted, got)
    counts[good] += 1
    print(f"ok   {name}" if good else f"FAIL {name:28} {str(got)[:300]}", flush=True)


def post(name: str, path: str, body: object, status: int | Callable[[int], bool], wanted: object,
         token: str | None = None) -> None:
    check(name, lambda: list(call("POST", path, body, token)), [status, wanted])


def error(code: int, text: str) -> dict[str, object]:
    return {"error": text, "message": text, "code": code}


def number(text: object) -> bool:
    return isinstance(text, str) and text.lstrip("-").isdigit()


def version(text: object) -> bool:
    return isinstance(text, str) and len(text.split(".")) == 3


def stream(path: str, body: object, seconds: float) -> list[object]:
    """The objects, one a line, that arrive within a time."""
    connection = http.client.HTTPConnection(HOST, timeout=seconds)
    connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
    lines: list[object] = []
    response, end = connection.getresponse(), time.monotonic() + seconds
    try:
        while time.monotonic() < end and (line := response.readline()):
            lines += [json.loads(line)] if line.strip() else []
    except TimeoutError:
        pass
    return lines


HEADER = {"cluster_id": number, "member_id": number, "revision": number, "raft_term": number}
EMPTY = {"succeeded": None, "kvs": None, "count": None, "header": HEADER}


def unary() -> None:
    key, absent = e("gw/a"), e("gw/no")
    check("version", lambda: list(call("GET", "/version")), [200, {"etcdserver": version, "etcdcluster": version}])
    check("health", lambda: list(call("GET", "/health")), [200, {"health": "true"}])
    check("metrics", lambda: "process_resident_memory_bytes" in call("GET", "/metrics")[1], True)
    check("GET of a call", lambda: call("GET", "/v3/kv/range")[0], 405)
    post("put", "/v3/kv/put", {"key": key, "value": e("1")}, 200, {"header": HEADER, "prev_kv": None})
    post("range", "/v3/kv/range", {"key": key, "serializable": True, "unknown": 1}, 200, {
        "header": HEADER, "more": None, "count": "1",
        "kvs": [{"key": key, "value": e("1"), "version": "1", "create_revision": number, "mod_revision": number, "lease": None}]})
    post("range of nothing", "/v3/kv/range", {"key": absent}, 200, EMPTY)
    post("enums, numbers as text", "/v3/kv/range",
         {"key": "AA==", "range_end": "AA==", "limit": "1", "sort_order": "DESCEND", "sort_target": "MOD"}, 200, {"kvs": [{"key": key}]})
    post("camelCase, enums as numbers", "/v3/kv/range", {"key": "AA==", "rangeEnd": "AA==", "limit": 1, "sort_order": 2}, 200,
         {"kvs": [{"key": key}]})
    post("no key", "/v3/kv/range", {"key": ""}, 400, error(3, "etcdserver: key is not provided"))
    post("not JSON", "/v3/kv/range", "nonsense", 400, {"code": 3})
    post("future revision", "/v3/kv/range", {"key": key, "revision": "99999"}, 400,
         error(11, "etcdserver: mvcc: required revision is a future revision"))
    compare = {"key": key, "target": "CREATE", "create_revision": 0}  # `result` left out is EQUAL
    put = {"request_put": {"key": key, "value": e("2")}}
    post("txn not succeeded", "/v3/kv/txn", {"compare": [compare], "success": [put]}, 200, EMPTY)
    post("txn succeeded", "/v3/kv/txn", {"compare": [{**compare, "key": absent}], "success": [put]}, 200,
         {"succeeded": True, "responses": [{"response_put": {"header": {"revision": number}}}]})
    post("txn nested in failure", "/v3/kv/txn", {"compare": [compare], "success": [put], "failure": [{"request_txn": {"success": [put]}}]},
         200, {"succeeded": None, "responses": [{"response_txn": {"succeeded": True}}]})
    post("deleterange", "/v3/kv/deleterange", {"key": key, "prev_kv": True}, 200, {"deleted": "1", "prev_kvs": [{"value": e("2")}]})
    post("member list", "/v3/cluster/member/list", {}, 200,
         {"members": lambda all: all and all[0]["clientURLs"][0].startswith("http") and number(all[0]["ID"]) and all[0]["peerURLs"]})
    post("status", "/v3/maintenance/status", {}, 200, {"version": version, "dbSize": number, "leader": number, "raftTerm": number})
    post("v3beta, as before 3.4", "/v3beta/kv/range", {"key": absent}, 200, EMPTY)


def leases() -> None:
    key = e("gw/lease")
    post("grant", "/v3/lease/grant", {"TTL": 20, "ID": "77"}, 200, {"ID": "77", "TTL": "20"})
    post("grant chooses an id", "/v3/lease/grant", {"TTL": 20}, 200, {"ID": number, "TTL": "20"})
    post("put on a lease", "/v3/kv/put", {"key": key, "lease": "77"}, 200, {"header": HEADER})
    post("keepalive", "/v3/lease/keepalive", {"ID": "77"}, 200, {"result": {"header": HEADER, "ID": "77", "TTL": "20"}})
    post("keepalive of nothing", "/v3/lease/keepalive", {"ID": "78"}, 200, {"result": {"ID": "78", "TTL": None}})
    post("put on no lease", "/v3/kv/put", {"key": key, "lease": 78}, 404, error(5, "etcdserver: requested lease not found"))
    post("timetolive", "/v3/lease/timetolive", {"ID": 77, "keys": True}, 200, {"TTL": number, "grantedTTL": "20", "keys": [key]})
    post("leases", "/v3/lease/leases", {}, 200, {"leases": lambda all: {"ID": "77"} in all})
    post("revoke", "/v3/lease/revoke", {"ID": 77}, 200, {"header": HEADER})
    post("revoke, the path before 3.4", "/v3/kv/lease/revoke", {"ID": 77}, 404, error(5, "etcdserver: requested lease not found"))


def watches() -> None:
    key, end = e("gw/w"), e("gw/x")
    begin = int(call("POST", "/v3/kv/range", {"key": key})[1]["header"]["revision"]) + 1

    def change() -> None:
        time.sleep(0.5)
        call("POST", "/v3/kv/put", {"key": key, "value": e("1")})
        call("POST", "/v3/kv/deleterange", {"key": key})
    threading.Thread(target=change).start()
    check("watch, an object a line", lambda: stream("/v3/watch", {"create_request": {
        "key": key, "range_end": end, "start_revision": str(begin), "prev_kv": True, "progress_notify": True}}, 1.5), [
        {"result": {"created": True, "header": HEADER, "events": None}},
        {"result": {"created": None, "events": [{"type": None, "kv": {"value": e("1"), "mod_revision": str(begin)}}]}},
        {"result": {"events": [{"type": "DELETE", "kv": {"key": key, "mod_revision": str(begin + 1), "value": None}, "prev_kv": {"value": e("1")}}]}}])
    call("POST", "/v3/kv/compaction", {"revision": begin})
    check("watch of what is compacted", lambda: stream("/v3/watch", {"create_request": {"key": key, "start_revision": 1}}, 1),
          [{"result": {"created": True}}, {"result": {"canceled": True, "compact_revision": str(begin)}}])


def auth() -> None:
    post("authenticate, no auth", "/v3/auth/authenticate", {"name": "root", "password": "x"}, lambda status: status in (400, 412),
         error(9, "etcdserver: authentication is not enabled"))
    for path, body in [("user/add", {"name": "root", "password": "x"}), ("user/grant", {"user": "root", "role": "root"}), ("enable", {})]:
        post("auth/" + path, "/v3/auth/" + path, body, 200, {"header": HEADER})
    token = call("POST", "/v3/auth/authenticate", {"name": "root", "password": "x"})[1]
    token = token.get("token") if isinstance(token, dict) else None
    post("wrong password", "/v3/auth/authenticate", {"name": "root", "password": "y"}, 400,
         error(3, "etcdserver: authentication failed, invalid user ID or password"))
    post("no token", "/v3/kv/range", {"key": e("a")}, 400, error(3, "etcdserver: user name is empty"))
    post("bad token", "/v3/kv/range", {"key": e("a")}, 401, error(16, "etcdserver: invalid auth token"), "nonsense")
    post("token in Authorization", "/v3/kv/range", {"key": e("a")}, 200, {"header": HEADER}, token or "none")
    post("auth/disable", "/v3/auth/disable", {}, 200, {"header": HEADER}, token or "none")


for part in unary, leases, watches, auth:
    try:
        part()
    except Exception as error_:
        counts[False] += 1
        print(f"FAIL {part.__name__}, the rest of it: {error_!r}")
print(f"{counts[True]} passed, {counts[False]} failed")
sys.exit(counts[False] > 0)
