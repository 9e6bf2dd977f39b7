"""Certificates and users for the checks of secured listeners."""

from pathlib import Path

from checks.rig import run
from cluster import Cluster

NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-days", "2"]


class Authority:
    """A certificate authority in a folder of its own."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder = folder
        self.cert, self.key = self._request(folder.name, [])

    def issue(self, name: str) -> tuple[Path, Path]:
        """A certificate with this common name, which is also valid for the loopback address, and its key."""
        signer = ["-CA", str(self.cert), "-CAkey", str(self.key)]
        extensions = ["-addext", "subjectAltName=IP:127.0.0.1,DNS:localhost", "-addext", "basicConstraints=CA:FALSE"]
        return self._request(name, signer + extensions)

    def server_tls(self) -> dict[str, Path]:
        """A value for the key `tls` of [server.kafka]."""
        cert, key = self.issue("server")
        return {"cert": cert, "key": key}

    def _request(self, name: str, more: list[str]) -> tuple[Path, Path]:
        cert, key = self.folder / f"{name}.pem", self.folder / f"{name}.key"
        run(
            ["openssl", "req", "-x509", *NEW_KEY, "-subj", f"/CN={name}", "-keyout", str(key), "-out", str(cert), *more]
        )
        return cert, key


def set_user(cluster: Cluster, name: str, password: str) -> None:
    file = cluster.folder / "password"
    file.touch(0o600)
    file.write_text(password)
    cluster.cli("kafka", "user", "set", name, "--password-file", file)


def grant(cluster: Cluster, name: str, right: str, prefix: str) -> None:
    """Grants the right on the topics and groups with this prefix. Groups have nothing to write."""
    for scope in ["--topics"] if right == "write" else ["--topics", "--groups"]:
        cluster.cli("kafka", "user", "grant", name, right, scope, prefix)
