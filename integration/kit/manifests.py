"""The commands of the container manifests in deploy/, adapted to this machine."""

from pathlib import Path
from typing import NamedTuple

import yaml

from integration import ROOT

COMPOSE = ROOT / "deploy/compose.yaml"
KUBERNETES = ROOT / "deploy/kubernetes.yaml"
KUBERNETES_PRODUCTION = ROOT / "deploy/kubernetes-production.yaml"
SETTINGS_FILE = "/settings/rewinddb.yaml"


class Manifest(NamedTuple):
    """`server` is each server's command line, `settings` the text of its file, `secrets` the secrets' directory."""

    server: list[str]
    environment: dict[str, str]
    settings: str
    secrets: str
    secret_name: str = ""
    container: dict | None = None  # as Kubernetes has it

    @property
    def names(self) -> list[str]:
        """The servers' names."""
        found = self.server[self.server.index("--peers") + 1]
        return found.split(",")

    def here(self, text: str, data: Path, secrets: Path, vault: Path) -> str:
        """Replaces the container's directories in an argument or a file with local ones."""
        for there, place in ((self.secrets, secrets), ("/data", data), ("file:///vault", f"file://{vault}")):
            text = text.replace(there, str(place))
        return text.replace(SETTINGS_FILE, str(secrets / "rewinddb.yaml"))

    def write_settings(self, secrets: Path, vault: Path) -> None:
        settings = self.settings.replace(self.secrets, str(secrets)).replace("0.0.0.0", "127.0.0.1")
        (secrets / "rewinddb.yaml").write_text(settings.replace("file:///vault", f"file://{vault}"))


def of_compose() -> Manifest:
    """The Compose file, whose servers are alike."""
    read = yaml.safe_load(COMPOSE.read_text())
    services = read["services"]
    assert all(one["configs"] == [{"source": "settings", "target": SETTINGS_FILE}] for one in services.values())
    ((server, environment),) = {(tuple(one["command"]), tuple(one["environment"].items())) for one in services.values()}
    assert list(services) == Manifest(_words(server), {}, "", "").names
    return Manifest(_words(server), dict(environment), read["configs"]["settings"]["content"], "/run/secrets")


def _words(arguments) -> list[str]:
    return [word for argument in arguments for word in argument.split("=", 1)]


def of_kubernetes(file: Path = KUBERNETES) -> Manifest:
    """The manifest for Kubernetes, with the vault of the Compose file in place of its bucket."""
    found = {one["kind"]: one for one in yaml.safe_load_all(file.read_text())}
    pod = found["StatefulSet"]["spec"]["template"]["spec"]
    [server], [(name, settings)] = pod["containers"], found["ConfigMap"]["data"].items()
    [volume] = [one["name"] for one in server["volumeMounts"] if f"{one['mountPath']}/{name}" == SETTINGS_FILE]
    assert {"name": volume, "configMap": found["ConfigMap"]["metadata"]} in pod["volumes"]
    settings = settings.replace(yaml.safe_load(settings)["bootstrap"]["vault"], "file:///vault")
    spec, environment = found["StatefulSet"]["spec"], {one["name"]: one["value"] for one in server["env"]}
    [secret] = [one for one in pod["volumes"] if "secret" in one]
    [secrets] = [one["mountPath"] for one in server["volumeMounts"] if one["name"] == secret["name"]]
    manifest = Manifest(_words(server["args"]), environment, settings, secrets, secret["secret"]["secretName"], server)
    assert manifest.names == [f"rewinddb-{at}.{spec['serviceName']}" for at in range(spec["replicas"])]
    return manifest
