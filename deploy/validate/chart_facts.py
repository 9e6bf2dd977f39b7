"""What must be true of the objects that the chart creates, beyond their schemas.

    python3 chart_facts.py OBJECTS.json GRAFANA_FOLDER OUT_FOLDER

Writes each object, the nodes' configuration, the preStop command, the environment of the last pod and the rules of each
PrometheusRule to OUT_FOLDER, where other tools judge them. Prints every fact that does not hold, and fails if there is one.
"""

import json
import pathlib
import sys
import tomllib
from collections.abc import Iterator
from typing import Any

POD_INDEX = "apps.kubernetes.io/pod-index"


def facts(objects: list[dict[str, Any]], grafana: pathlib.Path) -> Iterator[tuple[str, bool]]:
    """Pairs of a fact and whether it holds."""

    def of(kind: str) -> list[dict[str, Any]]:
        return [o for o in objects if o["kind"] == kind]

    (workload,) = of("StatefulSet")
    spec, pod = workload["spec"], workload["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    security = container["securityContext"]
    env = {e["name"]: e for e in container["env"]}
    headless = [s for s in of("Service") if s["spec"].get("clusterIP") == "None"]
    selector = spec["selector"]["matchLabels"].items()

    yield "pods start in parallel", spec["podManagementPolicy"] == "Parallel"
    field = env["POLYRAFT_NODE_ID"]["valueFrom"]["fieldRef"]["fieldPath"]
    yield "a node's id is its pod's ordinal", field.endswith("['apps.kubernetes.io/pod-index']")
    yield "the headless Service publishes unready addresses", all(
        s["spec"]["publishNotReadyAddresses"] for s in headless
    ) and [s["metadata"]["name"] for s in headless] == [spec["serviceName"]]
    yield "no Service becomes configuration", pod["enableServiceLinks"] is False
    yield "liveness ignores the quorum", container["livenessProbe"]["httpGet"]["path"] == "/livez"
    yield "so does the start", container["startupProbe"]["httpGet"]["path"] == "/livez"
    yield "readiness does not", container["readinessProbe"]["httpGet"]["path"] == "/readyz"
    yield from stop_facts(spec["replicas"], pod["terminationGracePeriodSeconds"], container)
    yield "not root", pod["securityContext"]["runAsNonRoot"] and pod["securityContext"]["runAsUser"] > 0
    yield "seccomp", pod["securityContext"]["seccompProfile"]["type"] == "RuntimeDefault"
    yield "the root file system is read-only", security["readOnlyRootFilesystem"]
    yield "no privileges", security["capabilities"]["drop"] == ["ALL"]
    yield "no escalation", security["allowPrivilegeEscalation"] is False
    yield "no API token", pod["automountServiceAccountToken"] is False
    (claim,) = spec["volumeClaimTemplates"]
    modes = claim["spec"]["accessModes"]
    yield "one volume per node, on local disks too", modes == ["ReadWriteOnce"]
    yield "data outlives the release", (
        spec["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] == "Retain"
    )
    (configuration,) = [o["data"]["node.toml"] for o in of("ConfigMap") if "node.toml" in o["data"]]
    node = tomllib.loads(configuration)
    yield "the pods are the nodes of the configuration", [peer["id"] for peer in node["cluster"]["nodes"]] == [
        spec["ordinals"]["start"] + at for at in range(spec["replicas"])
    ]
    yield from configuration_facts(node, "https" if "POLYRAFT_SERVER__CLIENT_TLS__CERT" in env else "http")
    yield from key_facts(objects, node, pod)
    yield from tls_facts(objects, node, container)
    (files,) = [o["data"] for o in of("ConfigMap") if "node.toml" in o["data"]]
    yield from label_facts(node, files, container)
    yield from kafka_facts(objects, node, pod)
    issued = {it["spec"]["secretName"] for it in of("Certificate") if "uris" in it["spec"]}
    sources = [source for volume in pod["volumes"] for source in volume.get("projected", {}).get("sources", [])]
    yield "every certificate that is issued is mounted", issued <= {source["secret"]["name"] for source in sources}
    for service in of("Service"):
        yield "a Service has both address families where there are two", (
            service["spec"]["ipFamilyPolicy"] == "PreferDualStack"
        )
        name = service["metadata"]["name"]
        selected = {key: value for key, value in service["spec"]["selector"].items() if key != POD_INDEX}
        yield f"Service {name} selects the pods", selected.items() == selector
    for budget in of("PodDisruptionBudget"):
        yield "one pod at a time is evicted", budget["spec"]["maxUnavailable"] == 1
        yield "the budget is of the pods", budget["spec"]["selector"]["matchLabels"].items() == selector
    for policy in of("NetworkPolicy"):
        peers = {"port": 7400, "protocol": "UDP"}
        rules = policy["spec"]["ingress"], policy["spec"]["egress"]
        yield "nodes reach nodes by UDP, both ways", all(
            any(peers in rule["ports"] for rule in side) for side in rules
        )
    for job in of("CronJob"):
        labels = job["spec"]["jobTemplate"]["spec"]["template"]["metadata"]["labels"]
        yield "a backup's pod is taken for no node", not labels.items() >= selector
        admitted = {"from": [{"podSelector": {"matchLabels": labels}}], "ports": [{"port": 2381, "protocol": "TCP"}]}
        yield "it reaches the admin interface", all(admitted in it["spec"]["ingress"] for it in of("NetworkPolicy"))
    for monitor in of("ServiceMonitor"):
        (endpoint,) = monitor["spec"]["endpoints"]
        relabels = {relabel["targetLabel"]: relabel for relabel in endpoint["relabelings"]}
        ordinal = "__meta_kubernetes_pod_label_apps_kubernetes_io_pod_index"
        yield "a scrape is labelled as rules expect", (
            relabels.keys() == {"cluster", "node"}
            and relabels["node"].get("sourceLabels") == [ordinal]
        )
    boards = {
        name: json.loads(text)
        for o in of("ConfigMap")
        for name, text in o["data"].items()
        if name.endswith(".json")
    }
    if boards:
        ours = {f.name: json.loads(f.read_text()) for f in grafana.glob("dashboards/*.json")}
        yield "every dashboard is installed as it is", boards == ours
    if of("PrometheusRule"):
        yield "every file of rules is installed", len(of("PrometheusRule")) == len(
            list(grafana.glob("rules/*.yml"))
        )


def stop_facts(replicas: int, grace: int, container: dict[str, Any]) -> Iterator[tuple[str, bool]]:
    """The same of a pod's stop."""
    hook = container["lifecycle"]["preStop"]
    yield "a pod waits for the cluster, if that can spare one", ("exec" in hook) == (replicas >= 3)
    if "exec" not in hook:
        yield "the grace is longer than the drain", grace >= hook["sleep"]["seconds"] + 15
        return
    command = hook["exec"]["command"]
    delays = [e["value"] for e in container["env"] if e["name"] == "STOP_DELAY"]
    waits = [int(text.removesuffix("s")) for text in (*delays, command[command.index("--wait") + 1])]
    yield "it asks about itself", command[1:5] == ["cluster", "check", "--without", "self"]
    yield "it serves on while its address disappears", len(delays) == 1 and min(waits) > 0
    yield "the grace is longer than both waits and the drain", grace >= sum(waits) + 20
    yield "a node that hangs does not wait", container["livenessProbe"]["terminationGracePeriodSeconds"] <= 60


def label_facts(node: dict[str, Any], files: dict[str, str], container: dict[str, Any]) -> Iterator[tuple[str, bool]]:
    """The same of the nodes' labels."""
    (mount,) = [m for m in container["volumeMounts"] if m["name"] == "config"]
    yield "pods mount their own files, if there are any", ("subPathExpr" in mount) == (len(files) > 1)
    for peer in node["cluster"]["nodes"]:
        name = mount.get("subPath") or mount["subPathExpr"].replace("$(POLYRAFT_NODE_ID)", str(peer["id"]))
        own = tomllib.loads(files.get(name, ""))
        own.pop("labels", None)
        yield f"the file of node {peer['id']} differs only in its labels", own == node
    for variable in container["env"]:
        if label := variable["name"].partition("POLYRAFT_LABELS__")[2].lower():
            field = variable["valueFrom"]["fieldRef"]["fieldPath"]
            yield f"the {label} is the machine's", field == f"metadata.labels['topology.kubernetes.io/{label}']"


def environment(container: dict[str, Any], node_id: int) -> dict[str, str]:
    """The variables of a node's pod, but for those that come from its machine."""
    given = {e["name"]: e["value"].replace("$(POLYRAFT_NODE_ID)", str(node_id)) for e in container["env"] if "value" in e}
    return {"POLYRAFT_NODE_ID": str(node_id), **given}


def kafka_facts(objects: list[dict[str, Any]], node: dict[str, Any], pod: dict[str, Any]) -> Iterator[tuple[str, bool]]:
    """The same of Kafka's port."""
    services, policies, certificates = (
        [o["spec"] for o in objects if o["kind"] == kind] for kind in ("Service", "NetworkPolicy", "Certificate")
    )
    kafka, (container,) = node["server"].get("kafka"), pod["containers"]
    if kafka is None:
        yield "while Kafka is off, earlier releases can start", "kafka" not in json.dumps([pod, services]).lower()
        return
    port = int(kafka["listen"].removeprefix(":"))
    yield "the pods have Kafka's port", {"name": "kafka", "containerPort": port, "protocol": "TCP"} in container["ports"]
    served = {"name": "kafka", "port": port, "targetPort": "kafka", "protocol": "TCP"}
    yield "so does every Service", all(served in service["ports"] for service in services)
    yield "it is admitted by a rule of its own", all(
        any(rule["ports"] == [{"port": port, "protocol": "TCP"}] for rule in policy["ingress"]) for policy in policies
    )
    ids = [peer["id"] for peer in node["cluster"]["nodes"]]
    addresses = {environment(container, id)["POLYRAFT_SERVER__KAFKA__ADVERTISE"] for id in ids}
    yield "each node advertises an address of its own", len(addresses) == len(ids)
    reached = sorted(int(service["selector"][POD_INDEX]) for service in services if POD_INDEX in service["selector"])
    yield "each node has a Service, or none has", reached in ([], ids)
    folders = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    mounted = {folders[volume["name"]]: volume["secret"]["secretName"] for volume in pod["volumes"] if "secret" in volume}
    secrets = {mounted.get(file.rpartition("/")[0]) for file in kafka.get("tls", {}).values()}
    yield "the files of its TLS are mounted", None not in secrets
    for certificate in (it for it in certificates if "uris" not in it):
        yield "it shows the certificate that is issued", secrets == {certificate["secretName"]}
        hosts = {address.rpartition(":")[0] for address in addresses}
        yield "which is valid for every node", hosts <= set(certificate["dnsNames"])


def secret_files(pod: dict[str, Any], container: dict[str, Any], node_id: int) -> dict[str, tuple[str, str]]:
    """By its path in a container, the Secret and the key of each file. A Secret that is mounted whole has the key `*`."""
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    files = {}
    for mount in container["volumeMounts"]:
        volume = volumes.get(mount["name"], {})
        secrets = [source["secret"] for source in volume.get("projected", {}).get("sources", [volume]) if "secret" in source]
        single = mount.get("subPath") or mount.get("subPathExpr", "").replace("$(POLYRAFT_NODE_ID)", str(node_id))
        for secret in secrets:
            for item in secret.get("items", [{"key": "*", "path": "*"}]):
                if single in ("", item["path"]):
                    path = mount["mountPath"] if single else f"{mount['mountPath']}/{item['path']}"
                    files[path] = secret.get("name") or secret["secretName"], item["key"]
    return files


def backup_pods(objects: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [o["spec"]["jobTemplate"]["spec"]["template"]["spec"] for o in objects if o["kind"] == "CronJob"]


def node_certificates(objects: list[dict[str, Any]]) -> dict[int, dict[str, Any]]:
    """What cert-manager issues, by node id."""
    specs = [o["spec"] for o in objects if o["kind"] == "Certificate" and "uris" in o["spec"]]
    return {int(spec["uris"][0].rpartition("/")[2]): spec for spec in specs}


def key_facts(objects: list[dict[str, Any]], node: dict[str, Any], pod: dict[str, Any]) -> Iterator[tuple[str, bool]]:
    """The same of the nodes' private keys."""
    (container,), issued = pod["containers"], node_certificates(objects)
    ids = [peer["id"] for peer in node["cluster"]["nodes"]]
    authority_secret, _ = secret_files(pod, container, ids[0])[node["tls"]["ca"]]
    keys = {id: (issued[id]["secretName"], "tls.key") if issued else (authority_secret, f"node-{id}.key") for id in ids}
    private = {*keys.values(), *((secret, "*") for secret, _ in keys.values())}
    yield "a pod has no other container that could hold a key", "initContainers" not in pod
    for id in ids:
        files, variables = secret_files(pod, container, id), environment(container, id)
        yield f"node {id} has its own key and no other", private & set(files.values()) == {keys[id]}
        yield "each of its ports uses that key, and a certificate that is mounted", all(
            files.get(path) == keys[id] and variables[name.removesuffix("KEY") + "CERT"] in files
            for name, path in variables.items()
            if name.endswith("TLS__KEY")
        )
    yield "a renewal keeps the key, which a running pod cannot replace", all(
        spec["privateKey"]["rotationPolicy"] == "Never" for spec in issued.values()
    )
    for job in backup_pods(objects):
        yield "a backup's pod has no key", private.isdisjoint(secret_files(job, job["containers"][0], 0).values())


def tls_facts(objects: list[dict[str, Any]], node: dict[str, Any], container: dict[str, Any]) -> Iterator[tuple[str, bool]]:
    """The same of the admin port's clients."""
    variables, issued = environment(container, 1), node_certificates(objects)
    has_tls = "POLYRAFT_SERVER__ADMIN_TLS__CERT" in variables
    hosts = {peer["id"]: peer["address"].rpartition(":")[0] for peer in node["cluster"]["nodes"]}
    probes = [container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
    yield "probes use TLS if the port has it", all((probe.get("scheme") == "HTTPS") == has_tls for probe in probes)
    yield "so do commands in the pod", variables.get("POLYRAFT_ADMIN", "").startswith("https://") == has_tls
    for endpoint in (o["spec"]["endpoints"][0] for o in objects if o["kind"] == "ServiceMonitor"):
        yield "so does Prometheus", (endpoint.get("scheme") == "https") == ("tlsConfig" in endpoint) == has_tls
    for id, spec in issued.items():
        yield f"clients can verify node {id}", not has_tls or {"localhost", hosts[id]} <= set(spec["dnsNames"])
    for job in backup_pods(objects):
        arguments, files = job["containers"][0]["args"], secret_files(job, job["containers"][0], 0)
        options = dict(zip(arguments, arguments[1:], strict=False))
        address, roles = options["--admin"], node["server"].get("admin_roles", {})
        yield "so do backups", address.startswith("https://") == (options.get("--ca-file") in files) == has_tls
        host = address.removeprefix("https://").rpartition(":")[0]
        is_certified = all(host in spec.get("dnsNames", []) for spec in issued.values()) if issued else host in hosts.values()
        yield "a backup asks a name that the certificates have", not has_tls or is_certified
        weakest = roles.get("backup_token_file") or node["server"]["admin_access"]["operate_token_file"]
        yield "with the weakest token that may take one", options["--token-file"] == weakest and weakest in files


def configuration_facts(node: dict[str, Any], scheme: str) -> Iterator[tuple[str, bool]]:
    """The same of the nodes' configuration."""
    nodes, groups, server = node["cluster"]["nodes"], node["cluster"].get("groups", []), node["server"]
    ids = [item["id"] for item in nodes + groups] + [id for group in groups for id in group.get("nodes", [])]
    yield "ids are whole numbers, however large", all(isinstance(id, int) for id in ids)
    listens = node["listen"], server["client_listen"], server["admin_listen"]
    yield "a node listens on every address, of IPv4 and IPv6", all(a.startswith(":") for a in listens)
    hosts = {str(peer["id"]): peer["address"].rsplit(":", 1)[0] for peer in nodes}
    yield "clients are told where each node is", server["client_urls"] == {
        id: f"{scheme}://{host}:2379" for id, host in hosts.items()
    }


def main(objects_file: str, grafana: str, out_dir: str) -> None:
    objects = json.loads(pathlib.Path(objects_file).read_text())
    out = pathlib.Path(out_dir)
    out.mkdir(parents=True, exist_ok=True)
    for o in objects:
        name = f"{o['kind']}-{o['metadata']['name']}"
        (out / f"{name}.json").write_text(json.dumps(o))
        if o["kind"] == "PrometheusRule":
            (out / f"{name}.rules.yml").write_text(json.dumps(o["spec"]))
        if o["kind"] == "StatefulSet":
            (container,) = o["spec"]["template"]["spec"]["containers"]
            variables = environment(container, o["spec"]["ordinals"]["start"] + o["spec"]["replicas"] - 1)
            (out / "environment").write_text("".join(f"{key}={value}\n" for key, value in variables.items()))
            hook = container["lifecycle"]["preStop"]
            (out / "hook").write_text(" ".join(hook.get("exec", {}).get("command", [])))
        if o["kind"] == "ConfigMap" and "node.toml" in o["data"]:
            for file, text in o["data"].items():
                (out / file).write_text(text)
    checked = list(facts(objects, pathlib.Path(grafana)))
    wrong = [fact for fact, holds in checked if not holds]
    for fact in wrong:
        print(f"does not hold: {fact}")
    print(f"{len(objects)} objects, {len(checked) - len(wrong)} of {len(checked)} facts hold")
    sys.exit(bool(wrong))


if __name__ == "__main__":
    main(*sys.argv[1:])
