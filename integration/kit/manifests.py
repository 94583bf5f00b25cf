"""The commands of the container manifests in deploy/, adapted to this machine."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

import yaml

from integration import ROOT

COMPOSE = ROOT / "deploy/compose.yaml"
KUBERNETES = ROOT / "deploy/kubernetes.yaml"


class Manifest(NamedTuple):
    """`server` is each server's command line, `backups` the backup setup script, `secrets` the secrets' directory."""

    server: list[str]
    environment: dict[str, str]
    backups: str
    secrets: str

    @property
    def names(self) -> list[str]:
        """The servers' names."""
        found = self.server[self.server.index("--peers") + 1]
        return found.split(",")

    def here(self, text: str, data: Path, secrets: Path, vault: Path) -> str:
        """Replaces the container's directories in an argument or script with local ones."""
        for there, place in ((self.secrets, secrets), ("/data", data), ("file:///vault", f"file://{vault}")):
            text = text.replace(there, str(place))
        return text


def of_compose() -> Manifest:
    """The Compose file, whose servers are alike."""
    services = yaml.safe_load(COMPOSE.read_text())["services"]
    backups = services.pop("backups")
    ((server, environment),) = {(tuple(one["command"]), tuple(one["environment"].items())) for one in services.values()}
    assert list(services) == Manifest(_words(server), {}, "", "").names
    return Manifest(_words(server), dict(environment), backups["command"][0].replace("$$", "$"), "/run/secrets")


def _words(arguments) -> list[str]:
    return [word for argument in arguments for word in argument.split("=", 1)]


def of_kubernetes(file: Path = KUBERNETES) -> Manifest:
    """The manifest for Kubernetes, with the vault of the Compose file in place of its bucket."""
    found = {one["kind"]: one for one in yaml.safe_load_all(file.read_text())}
    [server] = found["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    [backups] = found["Job"]["spec"]["template"]["spec"]["containers"]
    for container in (server, backups):
        assert {"configMapRef": {"name": found["ConfigMap"]["metadata"]["name"]}} in container["envFrom"]
    assert list(found["ConfigMap"]["data"]) == ["VAULT"]
    words = [word.replace("$(VAULT)", "file:///vault") for word in _words(server["args"])]
    spec, environment = found["StatefulSet"]["spec"], {one["name"]: one["value"] for one in server["env"]}
    manifest = Manifest(words, environment, backups["args"][0], "/secrets")
    assert manifest.names == [f"rewinddb-{at}.{spec['serviceName']}" for at in range(spec["replicas"])]
    return manifest
