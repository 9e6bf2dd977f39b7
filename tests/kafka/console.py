#!/usr/bin/env python3
"""The console in Chromium, by keyboard, with 10,000 partitions and 1,000 consumer groups.

It prints how long each view takes. After a lagging group, full disks and dead nodes, the cause must be on the first screen of
a phone, and all views must agree with `cluster check`. Names with markup stay text. Needs root and Debian's chromium-driver.
"""

import argparse
import json
import time
from pathlib import Path
from typing import Any

from browser import BACKSPACE, ENTER, TAB, Browser, Screen, chromium
from cluster import Cluster, Failure, require, wait_for
from disk import Disk, enter_own_mounts, on_disks
from raw_client import NONE, Client, batch
from script import MIB, flags, run, say

DESKTOP, PHONE = Screen(1280, 800), Screen(360, 740, is_dark=True)
VIEWS = ["nodes", "topics", "partitions", "keyspaces", "consumers", "moves", "node", "overview"]
MARKUP = "<img src=x onerror=alert(1)>&amp;`<b>"
READ_TOKEN = "the-token-of-somebody-who-only-looks"
WAIT_S = 180
# WCAG 2.1, 1.4.3.
CONTRAST_MIN = 4.5

# What every question to the page may use.
WORDS = r"""
    const all = css => [...document.querySelectorAll(css)];
    const text = css => document.querySelector(css)?.innerText ?? "";
    const onFirstScreen = words => all("#findings strong").some(it =>
        it.innerText.includes(words) && it.parentElement.getBoundingClientRect().bottom + scrollY <= innerHeight);
    const channels = color => color.match(/[\d.]+/g).map(Number);
    const luminance = color => channels(color).slice(0, 3).map(value => value / 255)
        .map(value => value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4)
        .reduce((sum, value, at) => sum + value * [0.2126, 0.7152, 0.0722][at], 0);
    const behind = it => channels(getComputedStyle(it).backgroundColor)[3] === 0
        ? behind(it.parentElement) : getComputedStyle(it).backgroundColor;
    const contrast = it => {
        const tones = [getComputedStyle(it).color, behind(it)].map(luminance);
        return (Math.max(...tones) + 0.05) / (Math.min(...tones) + 0.05);
    };
    const lowestContrast = () => Math.min(...all("body *").filter(it => it.checkVisibility() &&
        [...it.childNodes].some(node => node.nodeType === 3 && node.data.trim())).map(contrast));
"""


class Console:
    def __init__(self, browser: Browser, screenshots: Path | None) -> None:
        self.browser, self.screenshots = browser, screenshots

    def value(self, expression: str) -> Any:
        return self.browser.run(f"{WORDS}\nreturn {expression};")

    def sees(self, question: str) -> float:
        try:
            return wait_for(question, lambda: self.value(question), WAIT_S, poll_s=0.02)
        except Failure as failure:
            raise Failure(f"{failure}; the page shows:\n{self.value('document.body.innerText')[:3000]}") from failure

    def reads(self, css: str, words: str) -> None:
        self.sees(f"text({json.dumps(css)}).includes({json.dumps(words)})")

    def tab_to(self, css: str) -> None:
        for _ in range(150):
            if self.value(f"document.activeElement.matches({json.dumps(css)})"):
                return
            self.browser.press(TAB)
        raise Failure(f"the Tab key does not reach {css}")

    def open(self, view: str) -> float:
        """Returns the seconds from the key to the finished view."""
        self.tab_to(f"nav a[href='#{view}']")
        began = time.monotonic()
        self.browser.press(ENTER)
        self.sees(f"document.body.dataset.route === '#{view}'")
        return time.monotonic() - began

    def shows_cause(self, verdict: str, cause: str, name: str) -> None:
        self.open("overview")
        for screen, suffix in ((PHONE, "-phone"), (DESKTOP, "")):
            self.browser.show_on(screen)
            self.sees(f"text('#verdict-word') === '{verdict}' && onFirstScreen({json.dumps(cause)})")
            self.save(name + suffix)
        say(f"{verdict}: {self.value('text(`#findings strong`)')}")

    def save(self, name: str) -> None:
        if self.screenshots:
            self.screenshots.mkdir(parents=True, exist_ok=True)
            self.browser.run("scrollTo(0, 0)")
            (self.screenshots / f"{name}.png").write_bytes(self.browser.screenshot())


def fill(cluster: Cluster, client: Client, partitions: int, groups: int) -> None:
    """Beside the topic `orders`, there are ten of equal size."""
    client.create_topic("orders", 3)
    for number in range(10):
        client.create_topic(f"events-{number}", partitions // 10)
    for group in [MARKUP, "billing", *(f"reader-{number:04}" for number in range(groups - 2))]:
        topic = "orders" if group == "billing" else "events-0"
        require(client.commit(group, topic, 0, 0) == NONE, f"the commit of {group} has failed")
    cluster.cli("keyspace", "create", MARKUP)
    cluster.wait_healthy(600)


def sign_in(console: Console, cluster: Cluster) -> None:
    console.browser.call("/url", {"url": f"http://{cluster.node(1).admin}/"})
    for token in ("wrong", READ_TOKEN):
        console.sees("document.activeElement.id === 'token' && document.activeElement.checkVisibility()")
        console.browser.press(token + ENTER)
    console.reads("#verdict-word", "Healthy")


def check_views(console: Console) -> None:
    for screen in (PHONE, PHONE._replace(is_dark=False), DESKTOP._replace(is_dark=True), DESKTOP):
        console.browser.show_on(screen)
        times = {}
        for view in VIEWS:
            times[view] = console.open(view)
            require(console.value(f"document.documentElement.scrollWidth <= {screen.width}"), f"{view} is wider than {screen}")
            require(console.value("lowestContrast()") >= CONTRAST_MIN, f"{view} has too little contrast on {screen}")
            if screen in (PHONE, DESKTOP):
                console.save(view + ("-phone" if screen == PHONE else ""))
        say(f"{screen.width} px: " + ", ".join(f"{view} {took * 1000:.0f} ms" for view, took in times.items()))


def check_lists(console: Console, partitions: int, groups: int) -> None:
    console.open("consumers")
    console.reads("#range", f"1 to 50 of {groups:,}")
    console.tab_to("#next")
    console.browser.press(ENTER)
    console.reads("#range", "51 to ")
    require(all(console.browser.labels("nav a, #list :is(button, input, select, section)")), "a control has no name")
    for view in ("consumers", "keyspaces"):
        console.open(view)
        console.browser.press("/" + MARKUP)
        console.reads("#range", "1 to 1 of 1")
        console.reads("#rows tbody th", MARKUP)
        require(console.value("all('img, b').length") == 0, "a name has become markup")
    console.browser.press(BACKSPACE * len(MARKUP))
    console.reads("#range", "of 2")
    console.open("topics")
    console.tab_to("#rows a[href$='events-7']")
    console.browser.press(ENTER)
    console.reads("#list-heading", "Partitions of events-7")
    console.reads("#range", f"of {partitions // 10:,}")


def check_lag(console: Console, client: Client) -> None:
    """The group has no members, and its topic grows."""
    records = batch([b"x" * 100] * 500)

    def produce_until(question: str) -> None:
        def has_come() -> object:
            if client.produce("orders", [0], records)[0][0] != NONE:
                client.leaders("orders")
            return console.value(question)

        wait_for(question, has_come, WAIT_S, poll_s=0.5)

    console.open("topics")
    console.tab_to("#sort")
    console.browser.press("r")
    produce_until("/^orders.*[1-9][\\d,]* records.s/s.test(text('#rows tbody tr'))")
    produce_until("text('#cause').includes('billing')")
    console.shows_cause("Needs attention", 'Consumer group "billing"', "lagging")
    console.open("consumers")
    console.reads("#rows tbody tr", "lagging, no members")
    require(client.commit("billing", "orders", 0, client.offsets("orders", 3)[0]) == NONE, "the commit has failed")
    console.reads("#verdict-word", "Healthy")


def check_disks(console: Console, cluster: Cluster, disks: dict[int, Disk]) -> None:
    disks[2].leave(100 * MIB)
    console.shows_cause("Degraded", "Node 2: its disk is too full", "disk-full")
    console.reads("#overview-nodes tbody tr", "disk full")
    disks[3].leave(100 * MIB)
    console.shows_cause("Outage", "Node 3: its disk is too full", "disks-full")
    console.reads("#check", "not safe: some groups take no writes")
    console.open("topics")
    console.reads("#rows tbody tr", "no writes")
    for node in (2, 3):
        (disks[node].mount / "foreign").unlink()
    console.reads("#verdict-word", "Healthy")
    cluster.wait_healthy(600)


def check_deaths(console: Console, cluster: Cluster) -> None:
    cluster.node(3).kill()
    console.sees("text('#verdict-word') === 'Degraded' && text('#cause').includes('Node 3 is down')")
    console.shows_cause("Degraded", "Node 3 is down", "node-down")
    console.reads("#totals", "2 of 3 up")
    console.reads("#check", "not safe: some groups lack replicas")
    for view, words in (("nodes", "down"), ("partitions", "not on 3"), ("keyspaces", "not on 3"), ("topics", "lacks replicas")):
        say(f"{view} with a dead node: {console.open(view) * 1000:.0f} ms")
        console.reads("#rows tbody tr", words)
    console.open("node")
    console.reads("#events", "lost the connection to node 3")
    complaints = [line for line in console.browser.log() if "status of 401" not in line]
    require(not complaints, f"the browser has logged {complaints}")
    cluster.node(2).kill()
    console.shows_cause("Outage", "Node 2 is down", "no-quorum")
    cluster.node(1).kill()
    console.reads("#verdict-word", "No answer from this node")


def check(options: argparse.Namespace, scratch: Path) -> None:
    partitions, groups = (60, 60) if options.small else (10_000, 1_000)
    access = {"server.admin_access": {"read_token_file": scratch / "read-token"}}
    (scratch / "read-token").touch(0o600)
    (scratch / "read-token").write_text(READ_TOKEN)
    cluster = Cluster(options.binary, scratch, base_port=options.base_port, tables=access)
    with on_disks(cluster, 4_096 * MIB) as disks, chromium(scratch / "profile") as browser:
        client, console = Client(cluster.bootstrap), Console(browser, options.screenshots)
        fill(cluster, client, partitions, groups)
        browser.show_on(DESKTOP)
        sign_in(console, cluster)
        console.reads("#totals", "never")
        if options.small:
            cluster.cli("cluster", "backup", scratch / "backups")
            console.sees("/Last backup\\s+\\d+ s ago/.test(text('#totals'))")
        check_views(console)
        check_lists(console, partitions, groups)
        check_lag(console, client)
        check_disks(console, cluster, disks)
        check_deaths(console, cluster)


if __name__ == "__main__":
    parser = flags(__doc__)
    parser.add_argument("--screenshots", type=Path, help="keep what was seen in this folder")
    arguments = parser.parse_args()
    enter_own_mounts()
    run(arguments, check)
