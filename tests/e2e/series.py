#!/usr/bin/env python3
"""Goal: every panel and rule has its series when a real Prometheus scrapes a service that embeds polyraft.

Method: Prometheus scrapes these admin addresses with the shipped rules. Each series that a dashboard or a rule names must appear, but for those
of etcd's and Kafka's catalogues. Usage: tests/e2e/series.py ADDRESS...
"""

import json
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PROMETHEUS = "127.0.0.1:24730"
WAIT_S = 60
# The names of recording rules have colons.
NAME = r"(?<![\w:])polyraft_\w+(?![\w:])"


def needed() -> set[str]:
    files = [*ROOT.glob("grafana/dashboards/*.json"), *ROOT.glob("grafana/rules/*.yml")]
    catalogues = [(ROOT / "runtime" / it / "src/metric_catalogue.rs").read_text() for it in ("etcd", "kafka")]
    others = set(re.findall(f'(?:Counter|Gauge|Histogram) "({NAME})"', "".join(catalogues)))
    names = set(re.findall(NAME, " ".join(file.read_text() for file in files)))
    return {name for name in names if not {name, re.sub("_(bucket|sum|count)$", "", name)} & others}


def scraped() -> set[str]:
    try:
        with urllib.request.urlopen(f"http://{PROMETHEUS}/api/v1/label/__name__/values", timeout=10) as answer:
            return set(json.load(answer)["data"])
    except OSError:
        return set()


def main() -> None:
    wanted = needed()
    targets = [{"targets": [it], "labels": {"cluster": "bank", "node": str(n)}} for n, it in enumerate(sys.argv[1:], 1)]
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(ROOT / "grafana/rules/*.yml")],
        "scrape_configs": [{"job_name": "polyraft", "static_configs": targets}],
    }
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "prometheus.yml").write_text(json.dumps(config))
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=warn"]
        with subprocess.Popen([*command, f"--web.listen-address={PROMETHEUS}"], cwd=folder) as prometheus:
            until = time.monotonic() + WAIT_S
            while (missing := wanted - scraped()) and time.monotonic() < until:
                time.sleep(1)
            prometheus.terminate()
    if missing or not wanted:
        sys.exit(f"{len(missing)} of {len(wanted)} series are missing: {' '.join(sorted(missing))}")
    print(f"all {len(wanted)} series are there")


if __name__ == "__main__":
    main()
