"""The system tables `history`, `differences`, `activity` and `vault_contents`."""

from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.history import tables as history_tables
from rewinddb.history.computed_tables import with_progress
from rewinddb.history.queries.activity import FindActivity
from rewinddb.history.queries.diff import DiffPage
from rewinddb.history.queries.restore_jobs import DiffTargets, FindVersions
from rewinddb.model.errors import BadSetting, ReqlError, ReqlOpFailedError, ReqlPermissionError
from rewinddb.model.text.formatting import format_time
from rewinddb.server.jobs.messages import Progress
from tests.backup.service.fake_server import SYSTEM


@pytest.fixture
def source(world):
    """A document with three versions in a vault, and another one."""
    world.ask(r.table_create("t"))
    world.add_vault()
    world.ask(r.table("t").insert({"id": "a", "n": 1}))
    assert world.do("backups")["state"] == "successful"
    world.then = world.log.applied_index
    world.ask(r.table("t").get("a").update({"n": 2}))
    world.ask(r.table("t").insert({"id": "b"}))
    world.ask(r.table("t").get("a").delete())
    world.shipped()
    return world


def test_user_sees_the_progress_of_their_own_running_request():
    def percent(user, key):
        return row(SimpleNamespace(user=user), ["progress", key])["percent"]

    @with_progress
    def row(env, key, on_progress):
        on_progress(Progress("log", 0, 0, percent=40))
        return percent("anna", key), percent("bob", key), percent("anna", ["-1h", "latest"])

    assert row(SimpleNamespace(user="anna"), ["-1d", "latest"]) == (40, None, None)
    assert percent("anna", ["-1d", "latest"]) is None


def test_history(source):
    found = source.ask(SYSTEM.table("history").get(["test", "t", "a"]))
    assert [(version["change"], version["row"]) for version in found["versions"]] == [
        ("created", {"id": "a", "n": 1}),
        ("changed", {"id": "a", "n": 2}),
        ("deleted", None),
    ]
    with pytest.raises(ReqlOpFailedError, match=r"no table test\.u"):
        source.ask(SYSTEM.table("history").get(["test", "u", "a"]))
    for key in ("a", ["test", "t"], [1, "t", "a"], ["test", 2, "a"]):
        with pytest.raises(ReqlOpFailedError, match="get"):
            source.ask(SYSTEM.table("history").get(key))
    with pytest.raises(ReqlOpFailedError, match="Invalid db or db"):
        source.ask(SYSTEM.table("history").get(["te.st", "t", "a"]))


@pytest.mark.slow
def test_differences(source):
    ends = [f"index:{source.then}", "latest"]
    whole = source.ask(SYSTEM.table("differences").get(ends))
    [table] = whole["tables"]
    assert (table["after"], table["inserted"], table["deleted"], table["changed"]) == ("test.t", 1, 1, 0)
    assert whole == source.ask(SYSTEM.table("differences").get([*ends, {}])) | {"id": ends}
    rows = source.ask(SYSTEM.table("differences").get([*ends, ["test.t"], {"rows": True, "skip": 1, "limit": 1}]))
    assert len(str(rows)) > len(str(whole)) - 200
    assert source.ask(SYSTEM.table("differences").get([ends[0], r.epoch_time(source.now_ms / 1000)]))["tables"] == [
        table
    ]
    for key in (["latest"], [*ends, "test.t"], [1, 2], [*ends, [], 5], [*ends, [], {}, 6]):
        with pytest.raises(ReqlOpFailedError, match="get"):
            source.ask(SYSTEM.table("differences").get(key))
    for page in ({"colour": 1}, {"rows": 1}):
        with pytest.raises(ReqlOpFailedError, match="rows"):
            source.ask(SYSTEM.table("differences").get([*ends, page]))
    most = history_tables.MAX_ROWS
    for page in (
        {"skip": -1},
        {"limit": -1},
        {"skip": 1.5},
        {"rows": True, "limit": most + 1},
        {"limit": 5 * most + 1},
    ):
        with pytest.raises(ReqlOpFailedError, match=r"`(skip|limit)`"):
            source.ask(SYSTEM.table("differences").get([*ends, page]))
    assert source.ask(SYSTEM.table("differences").get([*ends, {"limit": 5 * most}]))["tables"] == whole["tables"]


@pytest.mark.slow
def test_activity(source):
    now = source.now_ms // 1000
    iso = lambda s: r.epoch_time(s).to_iso8601()  # noqa: E731
    start, end = source.ask(iso(now - 600)), source.ask(iso(now + 1))
    found = source.ask(SYSTEM.table("activity").get([start, end, 60]))
    assert found["id"] == [start, end, 60] and len(found) > 1
    assert source.ask(SYSTEM.table("activity").get([start, "latest"]))["id"] == [start, "latest"]
    times = [r.epoch_time(now - 600), r.epoch_time(now + 1)]
    assert source.ask(SYSTEM.table("activity").get([*times, 60])) | {"id": 0} == found | {"id": 0}
    for key, why in (
        ([start], "get"),
        ([start, end, 0], "get"),
        ([start, end, 1.5], "get"),
        ([start, 5], "get"),
        ([end, start], "the earlier one first"),
        ([start, start], "the earlier one first"),
        (["index:1", end], "two times"),
        (["-1h", "latest", 59], "up to 15 minutes"),
        (["-3000m", "latest", 60], "more than 2000 steps"),
        (["soon", "latest"], "is not a recovery target"),
    ):
        with pytest.raises(ReqlOpFailedError, match=why):
            source.ask(SYSTEM.table("activity").get(key))
    assert source.ask(SYSTEM.table("activity").get(["-15m", "latest", 1]))


@pytest.mark.slow
@pytest.mark.parametrize("step_s", [1, 60])
def test_activity_includes_the_present_millisecond(source, step_s):
    source.ask(r.table("t").insert([{"id": key} for key in range(30)]))
    source.ask(r.table("t").delete())
    source.ask(r.table_drop("t"))
    now = format_time(source.now_ms)
    found = source.ask(SYSTEM.table("activity").get(["-5m", "latest", step_s]))
    assert [(drop["table"], drop["time"]) for drop in found["drops"]] == [("test.t", now)]
    assert (len(found["written"]), sum(found["written"]), sum(found["deleted"])) == (300 // step_s, 33, 32)
    assert [query["deleted"] for query in found["large"]] == [31]


@pytest.mark.slow
def test_revision_of_activity_changes_only_with_news(source):
    def is_news(query):
        before = source.ask(SYSTEM.table("activity").get("revision")["revision"])
        source.ask(query)
        source.pass_time(1)
        return source.ask(SYSTEM.table("activity").get("revision")["revision"]) != before

    assert not is_news(r.table("t").insert([{"id": key} for key in range(100, 130)]))
    assert not is_news(r.table("t").get(100).update({"n": 1}))
    assert is_news(r.table("t").update({"n": 2}))
    assert not is_news(
        SYSTEM.table("restores").insert({"to": "index:1", "table": "no.t", "dry_run": True, "wait": True})
    )
    assert is_news(r.table_drop("t"))


@pytest.mark.slow
def test_vault_contents(source):
    found = source.ask(SYSTEM.table("vault_contents").get("main"))
    assert (found["id"], found["url"], len(found["images"])) == ("main", source.url("main"), 1)
    assert source.ask(SYSTEM.table("vault_contents").get("other")) is None
    assert source.ask(SYSTEM.table("vault_contents").count()) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "key"),
    [
        ("vault_contents", "main"),
        ("activity", ["-1m", "latest"]),
    ],
)
def test_tables_are_admin_only(source, table, key):
    source.ask(SYSTEM.table("users").insert({"id": "ann", "password": False}))
    for is_granted in (False, True):
        source.ask(SYSTEM.table(table).grant("ann", {"read": is_granted}))
        with pytest.raises(ReqlPermissionError, match="required `admin` permission"):
            source.ask(SYSTEM.table(table).get(key), user="ann")


PARSERS = {
    "history": history_tables.parse_history_key,
    "writes": lambda key: history_tables.parse_writes_key(key, 10**12),
    "differences": history_tables.parse_diff_key,
    "activity": lambda key: history_tables.parse_activity_key(key, 3_600_000),
}


@pytest.mark.parametrize(
    ("table", "key", "expected"),
    [
        ("history", ["a", "b", 1, {"limit": 5}], FindVersions(table="a.b", key=1, limit=5)),
        ("history", ["a", "b", 1, {"local": True}], FindVersions(table="a.b", key=1, limit=100, is_local=True)),
        ("history", ["a", "b", [1, "x"]], FindVersions(table="a.b", key=[1, "x"])),
        ("differences", ["x", "y"], DiffTargets(first="x", second="y", page=DiffPage(0, 1000))),
        (
            "differences",
            ["x", "y", ["a"], {"rows": True}],
            DiffTargets(first="x", second="y", names=["a"], page=DiffPage(0, 200, rows=True)),
        ),
        (
            "differences",
            ["x", "y", {"skip": 7, "limit": 0}],
            DiffTargets(first="x", second="y", page=DiffPage(7, 0)),
        ),
        ("activity", ["-10m", "latest"], FindActivity(from_ms=3_000_000, to_ms=3_600_000, step_ms=60_000)),
        (
            "activity",
            ["-1m", "latest", 5, {"whole_days": False}],
            FindActivity(from_ms=3_540_000, to_ms=3_600_000, step_ms=5_000, whole_days=False),
        ),
        ("activity", ["-10m", "-1m", 5], FindActivity(from_ms=3_000_000, to_ms=3_540_000, step_ms=5_000)),
    ],
)
def test_key_parsing_and_defaults(table, key, expected):
    assert PARSERS[table](key) == expected


@pytest.mark.parametrize(
    ("table", "key", "why"),
    [
        *((table, key, "get") for table in ("history", "differences", "activity") for key in (5, "abc")),
        ("history", ["a", "b", {}], "Primary keys must be"),
        ("history", ["a", "b.c", 1], "Invalid db or db"),
        ("history", ["a", "b", 1, 2], "get"),
        ("history", ["a", "b", 1, {"limit": 0}], "limit"),
        ("history", ["a", "b", 1, {"limits": 1}], "limits"),
        ("differences", ["x", 5], "get"),
        ("differences", [5, "y"], "get"),
        ("differences", ["x", "y", {"limit": 1.5}], "0 to 1000"),
        ("differences", ["x", "y", {"limit": "5"}], "0 to 1000"),
        ("differences", ["x", "y", []], "`tables` is empty"),
        ("differences", ["x", "y", {"tables": None}], "`tables` is empty"),
        ("writes", ["-1h", "latest", {"tables": []}], "`tables` is empty"),
        ("writes", ["-1h", "latest", {"table": "a.b", "key": None}], "`key` is empty"),
        ("writes", ["-1h", "latest", {"user": ""}], "`user` is empty"),
        ("activity", ["-10m", "latest", 60, 1], "get"),
        ("activity", ["-10m", "index:5"], "two times"),
    ],
)
def test_invalid_key_is_rejected_before_job_starts(table, key, why):
    with pytest.raises((ReqlError, BadSetting), match=why):
        PARSERS[table](key)
