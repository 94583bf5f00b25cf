"""The HTTP port of a running server: metrics, probes and ReQL."""

import json
import re
import struct
import urllib.error
import urllib.request

import pytest
from prometheus_client.parser import text_string_to_metric_families
from rethinkdb import r

from integration.kit.clusters import Cluster
from integration.kit.waiting import wait_until
from integration.kit.web_requests import asker

pytestmark = pytest.mark.not_deployed("it needs the web port of a single server")


@pytest.fixture
def ask(server):
    return asker(server)


def test_table_metrics(server, ask):
    conn = server.connect()
    r.table_create("people").run(conn)
    r.table("people").insert([{"id": n} for n in range(7)]).run(conn)
    metrics = ask("/metrics").decode()
    assert 'rewinddb_table_rows{db="test",table="people"} 7.0' in metrics
    others = (
        int(re.search(r"^rewinddb_client_connections (\d+)", metrics, re.M)[1]) - 1
    )  # connections of earlier tests may still be open
    assert 0 <= others < 10


def test_reql_over_http(ask):
    conn_id = ask("/ajax/reql/open-new-connection", b"").decode()
    body = json.dumps([1, [24, [1, 2]], {}]).encode()
    frame = ask(f"/ajax/reql/?conn_id={urllib.request.quote(conn_id)}", struct.pack("<Q", 1) + body)
    assert json.loads(frame[12:])["r"] == [3]


def test_password_requires_a_login(start, tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("correct horse\n")
    ask = asker(start("--initial-password-file", str(secret)))
    with pytest.raises(urllib.error.HTTPError, match="401"):
        ask("/metrics")
    assert b"RewindDB" in ask("/", password="correct horse")
    assert b"rewinddb_queries" in ask("/metrics", password="correct horse")


def test_probes_without_a_quorum(tmp_path):
    """The server is live but not ready."""
    cluster = Cluster(tmp_path, has_web=True).grow(3)
    try:
        last, *others = cluster.members
        ask = asker(last.process)
        wait_until(lambda: [ask(f"/health/{kind}") for kind in ("live", "ready")] == [b"ready\n"] * 2, "readiness")
        for other in others:
            other.kill()

        def is_refused():
            try:
                return not ask("/health/ready")
            except urllib.error.HTTPError as error:
                return error.code == 503

        wait_until(is_refused, "a refusal")
        assert ask("/health/live") == b"waiting for a leader or its data\n"
    finally:
        cluster.close()


def test_no_http_flag_disables_the_port(start):
    assert "HTTP" not in start("--no-http").output


def test_metrics_follow_permissions(start, tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("correct horse\n")
    server = start("--initial-password-file", str(secret))
    ask, system = asker(server), r.db("rethinkdb")
    with server.connect(password="correct horse") as conn:
        r.table_create("orders").run(conn)
        r.table_create("salaries").run(conn)
        system.table("vaults").insert({"name": "attic", "url": f"file://{tmp_path}/hidden-vault"}).run(conn)
        system.table("users").insert([{"id": name, "password": "p"} for name in ("nobody", "clerk", "monitor")]).run(
            conn
        )
        r.table("orders").grant("clerk", {"read": True}).run(conn)
        system.grant("monitor", {"read": True}).run(conn)
    names = {"orders", "salaries", "attic", "hidden-vault", str(server.data_dir)}

    def visible_names(user, password="p"):
        """Returns the names that a user sees in the metrics. The console page must contain none."""
        page, metrics = (ask(path, password=password, user=user).decode() for path in ("/", "/metrics"))
        assert "rewinddb_queries_total" in metrics and "process_resident_memory_bytes" in metrics
        assert not [name for name in names if name in page]
        return {name for name in names if name in metrics}

    wait_until(lambda: "attic" in visible_names("admin", "correct horse"), "the metrics of `attic`")
    assert visible_names("admin", "correct horse") == {"orders", "salaries", "attic"}
    assert visible_names("nobody") == set()
    assert visible_names("clerk") == {"orders"}
    assert visible_names("monitor") == {"orders", "salaries", "attic"}


def test_operational_metrics(server, ask):
    conn = server.connect()
    r.range(10).count().run(conn)
    metrics = {
        sample.name: sample.value
        for family in text_string_to_metric_families(ask("/metrics").decode())
        for sample in family.samples
    }
    assert metrics["rewinddb_disk_size_bytes"] > metrics["rewinddb_disk_free_bytes"] > 0
    assert metrics["process_resident_memory_bytes"] > 10_000_000
    assert metrics["rewinddb_query_duration_seconds_count"] >= 1
    assert 0 <= metrics["rewinddb_loop_lag_seconds"] < 60
    assert (metrics["rewinddb_has_leader"], metrics["rewinddb_member_lag_entries"]) == (1, 0)
