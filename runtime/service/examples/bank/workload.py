#!/usr/bin/env python3
"""The bank's workload for `polyraft chaos run`: transfers until the standard input ends, then a check of every balance.

Exit code 0: the books balance. 1: they do not, or the bank does not answer any more. 2: the bank refuses this workload.
"""

import http.client
import json
import os
import random
import sys
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

NODES = os.environ["CHAOS_CLIENTS"].split(",")
ACCOUNTS = [f"{uuid.uuid4().hex[:8]}-{number}" for number in range(16)]
OPENING_BALANCE = 1_000_000
ANSWER_S = 0.5
PAUSE_S = 0.1
GIVE_UP_S = 90


class Client:
    """Repeats each request, on one node after the other, until it is answered."""

    def __init__(self, number: int) -> None:
        self.node = number % len(NODES)
        self.connection = http.client.HTTPConnection(NODES[self.node], timeout=ANSWER_S)

    def call(self, method: str, path: str, body: object = None) -> str:
        until = time.monotonic() + GIVE_UP_S
        while True:
            try:
                text = None if body is None else json.dumps(body).encode()
                self.connection.request(method, path, text, {"content-type": "application/json"})
                response = self.connection.getresponse()
                answer = response.read().decode()
                if response.status == 200:
                    return answer
                if response.status == 400:
                    print(f"the workload does not fit the bank's settings: {answer}")
                    sys.exit(2)
                if response.status != 503:
                    sys.exit(f"{method} {path}: {response.status} {answer}")
            except (OSError, http.client.HTTPException) as error:
                answer = repr(error)
            if time.monotonic() > until:
                sys.exit(f"{method} {path} has failed for {GIVE_UP_S} s: {answer}")
            self.connection.close()
            self.node = (self.node + 1) % len(NODES)
            self.connection = http.client.HTTPConnection(NODES[self.node], timeout=ANSWER_S)
            time.sleep(PAUSE_S / 10)


def pay(number: int, is_over: threading.Event) -> Counter[str]:
    """Pays from one account; returns what each account has gained by that."""
    client, account, gains = Client(number), ACCOUNTS[number], Counter[str]()
    chance = random.Random(f"{os.environ.get('CHAOS_SEED')}/{number}")
    client.call("PUT", f"/accounts/{account}", OPENING_BALANCE)
    while not is_over.wait(PAUSE_S):
        to, amount = chance.choice(ACCOUNTS), chance.randint(1, 9)
        client.call("POST", "/transfers", {"id": uuid.uuid4().hex, "from": account, "to": to, "amount": amount})
        gains[account] -= amount
        gains[to] += amount
    return gains


def main() -> None:
    is_over, expected = threading.Event(), Counter(dict.fromkeys(ACCOUNTS, OPENING_BALANCE))
    with ThreadPoolExecutor(len(ACCOUNTS)) as threads:
        payers = [threads.submit(pay, number, is_over) for number in range(len(ACCOUNTS))]
        sys.stdin.read()
        is_over.set()
    for payer in payers:
        expected.update(payer.result())
    client = Client(0)
    client.call("GET", "/transfers")
    found = {account: int(client.call("GET", f"/accounts/{account}")) for account in ACCOUNTS}
    wrong = [f"{it} has {found[it]}, not {expected[it]}" for it in ACCOUNTS if found[it] != expected[it]]
    if wrong:
        sys.exit("the books do not balance: " + "; ".join(wrong))
    print("the books balance")


if __name__ == "__main__":
    main()
