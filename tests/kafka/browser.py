"""A headless Chromium, driven through chromedriver. What is typed goes to wherever the focus is.

Source: W3C, "WebDriver"; `goog/cdp` and `se/log` are chromedriver's own.
"""

import base64
import json
import os
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from cluster import HTTP, Failure, wait_for
from ports import free_ports

TAB, ENTER, BACKSPACE = "\ue004", "\ue007", "\ue003"
ELEMENT = "element-6066-11e4-a52e-4f735466cecf"
FLAGS = ["headless", "disable-gpu", "disable-dev-shm-usage", "disable-quic", "no-first-run", "lang=en"]
FLAGS += ["disable-background-networking", "disable-component-update", "disable-sync"]


class Screen(NamedTuple):
    """In CSS pixels."""

    width: int
    height: int
    is_dark: bool = False


class Browser:
    def __init__(self, port: int, profile: Path) -> None:
        self.url = f"http://127.0.0.1:{port}"
        wait_for("chromedriver", self._is_ready)
        flags = [*FLAGS, f"user-data-dir={profile}", *(["no-sandbox"] if os.geteuid() == 0 else [])]
        wanted = {"goog:chromeOptions": {"args": [f"--{flag}" for flag in flags]}, "goog:loggingPrefs": {"browser": "ALL"}}
        self.url += "/session/" + self.call("/session", {"capabilities": {"alwaysMatch": wanted}})["sessionId"]

    def call(self, path: str, body: object = None, method: str | None = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        try:
            with HTTP.open(urllib.request.Request(self.url + path, data, method=method), timeout=120) as answer:
                return json.load(answer)["value"]
        except urllib.error.HTTPError as error:
            raise Failure(f"{path}: {json.load(error)['value']['message']}") from error

    def run(self, body: str) -> Any:
        """What the body of a function returns in the page."""
        return self.call("/execute/sync", {"script": body, "args": []})

    def press(self, keys: str) -> None:
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        self.call("/actions", {"actions": [{"type": "key", "id": "keyboard", "actions": actions}]})

    def labels(self, css: str) -> list[str]:
        """The names by which assistive technology knows the elements."""
        found = self.call("/elements", {"using": "css selector", "value": css})
        return [self.call(f"/element/{each[ELEMENT]}/computedlabel") for each in found]

    def show_on(self, screen: Screen) -> None:
        size = {"width": screen.width, "height": screen.height, "deviceScaleFactor": 1, "mobile": screen.width < 600}
        scheme = {"name": "prefers-color-scheme", "value": "dark" if screen.is_dark else "light"}
        self.call("/goog/cdp/execute", {"cmd": "Emulation.setDeviceMetricsOverride", "params": size})
        self.call("/goog/cdp/execute", {"cmd": "Emulation.setEmulatedMedia", "params": {"features": [scheme]}})

    def screenshot(self) -> bytes:
        return base64.b64decode(self.call("/screenshot"))

    def log(self) -> list[str]:
        """What the page has logged or thrown since the last call."""
        return [entry["message"] for entry in self.call("/se/log", {"type": "browser"})]

    def _is_ready(self) -> bool:
        try:
            return bool(self.call("/status")["ready"])
        except OSError:
            return False


@contextmanager
def chromium(profile: Path) -> Iterator[Browser]:
    [port] = free_ports(1, None)
    with subprocess.Popen(["chromedriver", f"--port={port}"], stdout=subprocess.DEVNULL) as driver:
        try:
            browser = Browser(port, profile)
            try:
                yield browser
            finally:
                browser.call("", method="DELETE")
        finally:
            driver.kill()
