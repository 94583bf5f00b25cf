"""The audit log has exactly one line for each catalog change by a user, and no secrets."""

import json
import logging
from pathlib import Path
from typing import Any

import pytest
from rethinkdb import r

from rewinddb.model.errors import BadSetting
from rewinddb.server.host.log_output import reopen
from rewinddb.server.monitoring.audit_log import AuditFile, AuditLog
from rewinddb.server.system_tables import SystemTable
from rewinddb.storage.machine import Machine
from tests.reql.conftest import SmallWorld
from tests.reql.recording_log import RecordingLog

CLUSTER = "c1"
USERS = r.db("rethinkdb").table("users")


class Audited:
    """A test server with an audit log."""

    def __init__(self, file: Path, cluster_id: str = CLUSTER) -> None:
        self.file = file
        self.log = RecordingLog()
        self.world = SmallWorld(self.log.machine, self.log)
        self.due: list[Any] = []
        self.audit = self.listen(self.log.machine, cluster_id)

    def listen(self, machine: Machine, cluster_id: str = CLUSTER) -> AuditLog:
        audit = AuditLog(str(self.file), lambda: machine.catalog, cluster_id, lambda: "alpha", self.due.append)
        machine.before_catalog = audit.before_change
        return audit

    def run(self, query: Any) -> None:
        self.world.run(query)
        while self.due:
            self.due.pop()()

    def lines(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.file.read_text().splitlines()]


@pytest.fixture
def audited(tmp_path: Path) -> Any:
    audited = Audited(tmp_path / "audit.log")
    yield audited
    audited.audit.close()


def test_line_has_user_change_address_and_time(audited: Audited) -> None:
    audited.run(r.table_create("t"))
    audited.run(r.table("t").insert({"id": 1}))
    audited.run(r.table_drop("t"))
    first, second = audited.lines()
    assert first == {
        "time": "1970-01-01T00:00:00.000Z",
        "cluster": CLUSTER,
        "log_index": first["log_index"],
        "server": "alpha",
        "user": "admin",
        "address": "127.0.0.1",
        "query": 'r.table_create("t")',
        "changes": [{"change": "created", "what": "table", "name": "test.t"}],
    }
    assert second["changes"] == [{"change": "dropped", "what": "table", "name": "test.t"}]
    assert second["log_index"] == first["log_index"] + 2


def test_secrets_are_omitted(audited: Audited) -> None:
    audited.run(USERS.insert({"id": "eve", "password": "hunter2"}))
    audited.run(USERS.get("eve").update({"password": "sesame"}))
    assert [line["changes"][0]["change"] for line in audited.lines()] == ["created", "changed"]
    assert not [secret for secret in ("hunter2", "sesame") if secret in audited.file.read_text()]


def test_changes_outside_the_catalog_are_audited(audited: Audited) -> None:
    rows: dict[str, Any] = {}

    def write(change: Any) -> Any:
        rows.pop(change.key, None)
        if change.new is not None:
            rows[change.key] = change.new
        return change.new

    copies = SystemTable(
        "copies", lambda env, identifier_format: list(rows.values()), write=write, key="name", is_audited=True
    )
    audited.world.system.add(copies)
    table = r.db("rethinkdb").table("copies")
    for query in (table.insert({"name": "try"}), table.get("try").update({"a": 1}), table.get("try").delete()):
        audited.run(query)
    audited.run(table.get("none").delete())
    assert [(line["changes"][0]["change"], line["changes"][0]["name"]) for line in audited.lines()] == [
        ("created", "try"),
        ("changed", "try"),
        ("dropped", "try"),
    ]


def test_replayed_entries_are_not_duplicated(audited: Audited) -> None:
    for name in "ab":
        audited.run(r.table_create(name))
    before = audited.lines()
    audited.audit.close()
    again = Audited(audited.file)
    for name in "ab":  # the same entries
        again.run(r.table_create(name))
    assert again.lines() == before
    again.run(r.table_create("c"))
    again.audit.close()
    assert [line["changes"][0]["name"] for line in again.lines()] == ["test.a", "test.b", "test.c"]
    other = Audited(audited.file, "another cluster")
    other.run(r.table_create("d"))
    other.audit.close()
    assert other.lines()[-1]["changes"][0]["name"] == "test.d"


def test_truncated_line_is_tolerated(tmp_path: Path) -> None:
    (tmp_path / "audit.log").write_text('{"time": "2026-')
    audited = Audited(tmp_path / "audit.log")
    audited.run(r.table_create("t"))
    audited.audit.close()
    cut, whole = audited.file.read_text().splitlines()
    assert cut == '{"time": "2026-' and json.loads(whole)["user"] == "admin"


def test_file_is_reopened_after_rotation(audited: Audited) -> None:
    audited.run(r.table_create("a"))
    audited.file.rename(audited.file.with_suffix(".1"))
    reopen()
    audited.run(r.table_create("b"))
    assert [line["changes"][0]["name"] for line in audited.lines()] == ["test.b"]


def test_unwritable_file_is_a_bad_setting(tmp_path: Path) -> None:
    with pytest.raises(BadSetting, match=r"logging\.audit_file"):
        Audited(tmp_path / "absent" / "audit.log")


def test_failed_write_goes_to_the_server_log(
    audited: Audited, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Full:
        def write(self, text: str) -> None:
            raise OSError("No space left on device")

        def flush(self) -> None:
            """Nothing is buffered."""

        def close(self) -> None:
            """The test closes the real file."""

    handler = next(one for one in logging.getLogger("rewinddb.audit").handlers if isinstance(one, AuditFile))
    monkeypatch.setattr(handler, "stream", Full())
    monkeypatch.setattr(logging.getLogger("rewinddb"), "propagate", True)
    audited.run(r.table_create("t"))
    assert "No space left on device" in caplog.text and "test.t" in caplog.text
