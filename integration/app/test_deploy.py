"""The files in deploy/ are valid, and refer to metrics and settings that exist."""

import json
import re
import tomllib
from urllib.request import urlopen

import kubernetes_validate
import pytest
import yaml
from compose_spec import PyCompose
from fsspec.registry import known_implementations
from packaging.requirements import Requirement
from rethinkdb import r

from integration import ROOT
from integration.kit.manifests import COMPOSE, KUBERNETES, KUBERNETES_PRODUCTION, of_compose, of_kubernetes
from integration.kit.vaults import add_vault
from rewinddb.app.daemon import FLUSH_TIMEOUT_S
from rewinddb.app.standby.control import StandbyStatus
from rewinddb.app.standby.ports import StandbyMetrics
from rewinddb.conf.settings import Settings

DEPLOY = ROOT / "deploy"


@pytest.mark.not_deployed("it needs the web port of a single server")
def test_alert_rules_use_existing_metrics(start, tmp_path):
    server = start()
    conn = server.connect()
    add_vault(conn, f"file://{tmp_path}/vault", "main")
    r.db("rethinkdb").table("backups").insert({"wait": True}).run(conn)
    port = re.search(r"HTTP connections on port (\d+)", server.output)[1]
    with urlopen(f"http://127.0.0.1:{port}/metrics") as answer:
        reported = set(re.findall(r"^# TYPE (\w+)", answer.read().decode(), re.MULTILINE))
    reported |= {metric.name for metric in StandbyMetrics(lambda: StandbyStatus(state="failing")).collect()}
    [group] = yaml.safe_load((DEPLOY / "alerts.yml").read_text())["groups"]
    alerts = [rule["expr"] for rule in group["rules"]]
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    shown = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    for queries in (alerts, shown):
        used = set(re.findall(r"\b(?:rewinddb|process)_\w+", " ".join(queries)))
        assert len(used) >= 8
        assert {name.removesuffix("_bucket") for name in used} <= reported
    assert yaml.safe_load((DEPLOY / "prometheus.yml").read_text())["rule_files"] == ["alerts.yml"]


def test_the_dashboard_fits_its_grid():
    """It has 24 columns, no panels overlap, and each has a description."""
    dashboard = json.loads((DEPLOY / "grafana.json").read_text())
    taken = set()
    for panel in dashboard["panels"]:
        at = panel["gridPos"]
        cells = {(x, y) for x in range(at["x"], at["x"] + at["w"]) for y in range(at["y"], at["y"] + at["h"])}
        assert not cells & taken and max(x for x, _ in cells) < 24, panel["title"]
        taken |= cells
        assert panel["type"] == "row" or panel["description"]
    assert len({panel["id"] for panel in dashboard["panels"]}) == len(dashboard["panels"])


@pytest.mark.parametrize("version", ["1.28", "1.37"])
@pytest.mark.parametrize("file", [KUBERNETES, KUBERNETES_PRODUCTION], ids=lambda file: file.stem)
def test_the_manifest_for_kubernetes_is_valid(file, version):
    found = list(yaml.safe_load_all(file.read_text()))
    for document in found:
        kubernetes_validate.validate(document, version, strict=True)
    pods = {one["kind"]: one["spec"]["template"]["spec"] for one in found if "template" in one.get("spec", ())}
    [server] = pods["StatefulSet"]["containers"]
    _, wait_s = server["lifecycle"]["preStop"]["exec"]["command"]
    assert (
        pods["StatefulSet"]["terminationGracePeriodSeconds"] - int(wait_s)
        > Settings().server.shutdown_timeout_ms / 1000 + FLUSH_TIMEOUT_S
    )
    asked = {server[f"{kind}Probe"]["httpGet"]["path"] for kind in ("startup", "liveness", "readiness")}
    assert asked == {"/health/live", "/health/ready"}


def test_the_manifest_applies_over_earlier_ones():
    """Kubernetes refuses a change of most fields of a StatefulSet."""
    found = {document["kind"]: document for document in yaml.safe_load_all(KUBERNETES.read_text())}
    assert found["ConfigMap"]["metadata"]["name"] != "rewinddb", "earlier pods read it until they are replaced"
    servers = found["StatefulSet"]["spec"]
    assert {name: servers[name] for name in servers.keys() - {"replicas", "template", "updateStrategy"}} == {
        "serviceName": "rewinddb",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": {"app": "rewinddb"}},
        "volumeClaimTemplates": [
            {
                "metadata": {"name": "data"},
                "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}},
            }
        ],
    }


def test_production_manifest_changes_nothing_of_an_installation_without_tls():
    plain, production = (yaml.safe_load_all(file.read_text()) for file in (KUBERNETES, KUBERNETES_PRODUCTION))
    pairs = zip(plain, production, strict=True)
    [(old, new)] = [(old, new) for old, new in pairs if old != new and old["metadata"] == new["metadata"]]
    assert old["kind"] == "StatefulSet" and old["spec"]["selector"] != new["spec"]["selector"], "which is immutable"


def test_production_manifest_has_the_production_settings():
    production = yaml.safe_load((ROOT / "conf/production.yaml").read_text())
    del production["cluster"]["peers"], production["bootstrap"]["standby"]
    config = next(yaml.safe_load_all(KUBERNETES_PRODUCTION.read_text()))
    assert yaml.safe_load(config["data"]["rewinddb.yaml"]) == production


def test_manifests_declare_the_backups_of_the_production_settings():
    production = yaml.safe_load((ROOT / "conf/production.yaml").read_text())["backup"]
    assert of_compose().settings == of_kubernetes().settings
    declared = yaml.safe_load(of_compose().settings)["backup"]
    assert declared["schedules"] == [one for one in production["schedules"] if one.get("action") != "drill"]
    assert declared["vaults"][0]["retention"] == production["vaults"][0]["retention"]


def test_the_compose_file_is_valid():
    read = yaml.safe_load(COMPOSE.read_text())
    services = PyCompose.from_json(json.dumps(read)).service_names()
    assert services == of_compose().names
    for name in of_compose().names:
        grace_s = int(read["services"][name]["stop_grace_period"].removesuffix("s"))
        assert grace_s > Settings().server.shutdown_timeout_ms / 1000 + FLUSH_TIMEOUT_S


def test_service_allows_enough_time_for_shutdown():
    unit = dict(re.findall(r"^(\w+)=(.*)$", (DEPLOY / "rewinddb.service").read_text(), re.MULTILINE))
    assert int(unit["TimeoutStopSec"]) > Settings().server.shutdown_timeout_ms / 1000 + FLUSH_TIMEOUT_S
    assert unit["ExecStart"].startswith("/opt/rewinddb/bin/rewinddb serve --config")
    assert unit["ExecStart"].endswith(f"--data-dir {unit['RequiresMountsFor']}")
    assert (unit["KillMode"], unit["OOMPolicy"]) == ("mixed", "continue")
    assert f"/var/log/{unit['LogsDirectory']}/audit.log" in (ROOT / "docs/audit-log.md").read_text()


def test_default_image_has_the_client_for_the_manifest_vault():
    [config] = [one for one in yaml.safe_load_all(KUBERNETES.read_text()) if one["kind"] == "ConfigMap"]
    url = yaml.safe_load(config["data"]["rewinddb.yaml"])["bootstrap"]["vault"]
    client = known_implementations[url.partition("://")[0]]["class"].partition(".")[0]
    extras = re.search(r"^ARG EXTRAS=(.*)$", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE)[1].split(",")
    optional = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert client in {Requirement(line).name for extra in filter(None, extras) for line in optional[extra]}


def test_drop_in_image_has_curl_for_health_checks():
    [stage] = [one for one in (DEPLOY / "Dockerfile").read_text().split("\nFROM ") if " AS rethinkdb\n" in one]
    assert re.search(r"^RUN .*apt-get install .* curl ", stage, re.MULTILINE)
