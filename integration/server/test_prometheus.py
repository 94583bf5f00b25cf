"""Alerts at a real Alertmanager, and deploy/prometheus.yml in a real Prometheus. Both listen on 127.0.0.1 only."""

import json
import shutil
import time
from contextlib import ExitStack

import pytest
import yaml
from rethinkdb import r
from twisted.internet.defer import maybeDeferred

from integration import ROOT
from integration.kit.programs import http_get, monitoring_server
from integration.kit.waiting import wait_until
from integration.manual.runbooks import INSTALL
from integration.manual.stateful_set import StatefulSet
from rewinddb.model.issue import Issue
from rewinddb.server.alerts.delivery import send
from rewinddb.server.alerts.messages import AlertSource
from rewinddb.server.alerts.service import AlertService, Duty
from rewinddb.server.alerts.state import AlertDelays
from rewinddb.server.alerts.targets_table import parse_target
from tests.requirements import find_alertmanager
from tests.server.alerts.alone import local_store


@pytest.fixture
def run():
    with ExitStack() as stack:
        yield lambda *command: stack.enter_context(monitoring_server(*command))


@pytest.mark.needs("alertmanager")
def test_alertmanager_has_one_alert_across_severity_changes(run, tmp_path):
    (tmp_path / "am.yml").write_text("route: {receiver: nobody}\nreceivers: [{name: nobody}]\n")
    flags = f"--config.file={tmp_path}/am.yml", f"--storage.path={tmp_path}/am", "--cluster.listen-address="
    url = run(find_alertmanager(), *flags)
    targets = {"am": parse_target("am", {"kind": "alertmanager", "url": url})}
    issues, stored, stores = [], [""], []

    def service(cluster_id):
        stores.append(local_store(stored[-1], stored.append, cluster_id))
        return AlertService(
            stores[-1],
            duty=lambda: Duty(is_leader=True),
            current_issues=lambda: issues,
            targets=lambda: targets,
            source=lambda: AlertSource("a", cluster_id),
            send=lambda *arguments: maybeDeferred(send, *arguments),
            seconds=time.monotonic,
            now_ms=lambda: time.time_ns() // 1_000_000,
            delays=AlertDelays(0, 0),
        )

    def wait_for(alerts, severities):
        def is_so():
            alerts.tick()
            stores[-1].tick()
            return [alert["labels"]["severity"] for alert in json.loads(http_get(f"{url}/api/v2/alerts"))] == severities

        wait_until(is_so, f"alerts of {severities}")

    alerts = service("first")
    for is_critical in (False, True, False, True):
        issues[:] = [Issue("certificate_expires", "", is_critical, "The certificate expires.", {})]
        wait_for(alerts, ["critical" if is_critical else "warning"])
    issues.clear()
    wait_for(service("recovered"), [])


@pytest.mark.needs("prometheus")
def test_prometheus_recovers_from_scrapes_before_the_cluster_exists(run, tmp_path):
    servers = StatefulSet(tmp_path)
    *preparation, apply = INSTALL
    servers.run(*preparation)
    first = servers.pods[0]
    config = yaml.safe_load((ROOT / "deploy/prometheus.yml").read_text())
    config["global"]["scrape_interval"] = "2s"
    config["scrape_configs"][0]["static_configs"] = [{"targets": [f"127.0.0.1:{first.http_port}"]}]
    tls = {"ca_file": str(servers.secrets / "ca.pem"), "server_name": "localhost"}
    config["scrape_configs"][0] |= {"scheme": "https", "tls_config": tls}
    (tmp_path / "prometheus.yml").write_text(yaml.safe_dump(config))
    (tmp_path / "rewinddb-monitor-password").write_text("of monitor")
    shutil.copy(ROOT / "deploy/alerts.yml", tmp_path)
    url = run("prometheus", f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}/tsdb")

    def targets(field):
        return [target[field] for target in json.loads(http_get(f"{url}/api/v1/targets"))["data"]["activeTargets"]]

    def values(name):
        return [one["value"][1] for one in json.loads(http_get(f"{url}/api/v1/query?query={name}"))["data"]["result"]]

    try:
        servers.vault.rmdir()  # which keeps the cluster from beginning
        servers.run(apply)
        wait_until(lambda: any("503" in error for error in targets("lastError")), "a scrape of the waiting server")
        servers.vault.mkdir(mode=0o700)
        servers.run("kubectl rollout status statefulset rewinddb")
        with first.connect() as conn:
            r.db("rethinkdb").table("users").insert({"id": "monitor", "password": "of monitor"}).run(conn)
            r.db("rethinkdb").grant("monitor", {"read": True}).run(conn)
        wait_until(lambda: (values("up"), values("rewinddb_has_leader")) == (["1"], ["1"]), "a healthy target")
    finally:
        servers.close()
