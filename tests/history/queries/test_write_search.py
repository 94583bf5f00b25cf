"""Listing writes by query, filtered by origin, time, table and key."""

import random
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from rewinddb.backup.recovery.reading import summary_reader
from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.vaults.format.plan import NoBaseImage
from rewinddb.history.queries import write_groups
from rewinddb.history.queries.write_groups import MAX_GAP_MS
from rewinddb.model.log import origin
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Kind
from rewinddb.model.log.origin import WritingQuery, catalog_mark, key_digest
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import find_writes
from tests.backup.scripted_history import (
    HIDDEN,
    HIDE,
    RecordingPipe,
    ScriptedHistory,
    delete_row,
    drop_table,
    make_table,
    put_packed,
    put_row,
    rename_table,
    second,
)
from tests.backup.vault_kit import OfflineVault
from tests.history.queries.kit import ANNA, BOB, Server

FUNCTION = {"function": [69, [[2, [1]], [170, [[10, [1]], "b"]]]]}


class Line:
    """The server's end of the pipe."""

    def step(self, what: str, done: int, total: int) -> None:
        assert 0 <= done <= total


def ask(folder: Path, server: Server, **fields: Any) -> dict[str, Any]:
    request = {"from_ms": 0, "to_ms": 1 << 50, "tables": [], "user": None, "address": None, "key": None}
    log = server.own_log(folder / f"log{server.last_index}-{random.random()}")
    job = {**request, "each": False, "largest": False, "limit": 1000, "log": log, **fields}
    return find_writes(job, Line())  # type: ignore[arg-type]


def put(table_id: int, number: int) -> Any:
    return (PUT_ROW, table_id, primary_key_bytes(number), b'{"id":%d}' % number)


def brief(found: dict[str, Any]) -> list[Any]:
    return [
        (one["query"], one["user"], one["queries"], one["inserted"], one["changed"], one["deleted"])
        for one in found["writes"]
    ]


@pytest.mark.parametrize("seed", range(3))
def test_each_query_is_listed_with_its_rows(tmp_path: Path, seed: int) -> None:
    server = Server(tmp_path, seed)
    rng, rows, texts = random.Random(seed), Counter(), {}
    queries = [WritingQuery(*who, f"query {number}") for number in range(8) for who in (ANNA, BOB)]
    for _ in range(150):
        parts = [(query, server.some_rows()) for query in rng.sample(queries, rng.randrange(1, 4))]
        server.entry(*parts)
        for query, effects in parts:
            name = f"{query.entry}.{query.position}" if query.position else str(query.entry)
            texts[name] = (*query.client, query.text)
            for effect in effects:
                rows[name, effect[1], effect[0]] += 1
    found = ask(tmp_path, server, each=True)
    assert {one["query"]: (one["user"], one["address"], one["text"]) for one in found["writes"] if one["user"]} == texts
    for one in found["writes"]:
        if one["user"]:
            written_rows = [rows[one["query"], table_id, PUT_ROW] for table_id in (1, 2)]
            assert one["changed"] == sum(written_rows)
            assert one["deleted"] == sum(rows[one["query"], table_id, DELETE_ROW] for table_id in (1, 2))
    of_one = ask(tmp_path, server, each=True, tables=["shop.table1"])
    reported = {
        one["query"].removesuffix(":t1"): one["changed"] + one["deleted"] for one in of_one["writes"] if one["user"]
    }
    assert reported == {name: count for name in texts if (count := rows[name, 1, PUT_ROW] + rows[name, 1, DELETE_ROW])}


def test_single_writes_of_one_origin_are_grouped_until_pause(tmp_path: Path) -> None:
    server = Server(tmp_path)
    first = [server.entry((WritingQuery(*ANNA, "update"), [put(1, number)])) for number in range(5)]
    server.entry((WritingQuery(*BOB, "update"), [put(1, 7), put(1, 8)]))
    for _ in range(MAX_GAP_MS // (server.time_ms(4) - server.time_ms(3)) + 1):
        server.write()
    last = server.entry((WritingQuery(*ANNA, "update"), [put(1, 1)]))
    assert brief(ask(tmp_path, server)) == [
        (str(last), "anna", 1, 0, 1, 0),
        (str(first[-1] + 1), "bob", 1, 0, 2, 0),
        (f"{first[0]}..{first[-1]}", "anna", 5, 0, 5, 0),
    ]
    assert ask(tmp_path, server, user="anna")["writes"][1] == {
        "query": f"{first[0]}..{first[-1]}",
        "time": format_time(server.time_ms(first[0])),
        "until": format_time(server.time_ms(first[-1])),
        "user": "anna",
        "address": "10.0.0.1",
        "text": "update",
        "queries": 5,
        "tables": ["shop.table1"],
        "inserted": 0,
        "changed": 5,
        "deleted": 0,
        "changes": [],
    }
    assert [one["query"] for one in ask(tmp_path, server, largest=True, limit=2)["writes"]] == [
        f"{first[0]}..{first[-1]}",
        str(first[-1] + 1),
    ]
    assert brief(ask(tmp_path, server, user="bob")) == [(str(first[-1] + 1), "bob", 1, 0, 2, 0)]
    assert brief(ask(tmp_path, server, key=[3], tables=["shop.table1"])) == [(str(first[3]), "anna", 1, 0, 1, 0)]
    within = ask(tmp_path, server, from_ms=server.time_ms(first[1]), to_ms=server.time_ms(first[2]))
    assert brief(within) == [(f"{first[1]}..{first[2]}", "anna", 2, 0, 2, 0)]
    assert ask(tmp_path, server, readable=["t2"])["writes"] == []


@pytest.mark.slow
@pytest.mark.parametrize("has_vault", [False, True])
def test_origin_defined_before_time_range_is_known(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_vault: bool
) -> None:
    monkeypatch.setattr(origin, "ENTRY_BYTES", origin.WINDOW_BYTES // 40)
    monkeypatch.setattr("rewinddb.model.log.origin.WINDOW_ENTRIES", 40)
    server, vault, users = Server(tmp_path), OfflineVault(f"file://{tmp_path}/vault"), {}
    more: dict[str, Any] = {}
    server.image(vault)
    for number in range(150):
        who = (ANNA, BOB)[number % 3 == 0]
        users[server.entry((WritingQuery(*who, f"update by {who[0]}"), [put(1, number)]))] = who[0]
        server.marks.count_entry(len(server.log[-1][3]))
        if has_vault and number % 25 == 0:
            server.ship(vault)
            server.image(vault)
    if has_vault:  # the server has released the older entries
        more = {"vault": {"name": "main", "url": vault.url}, "log": server.own_log(tmp_path / "late", 120)}
        assert ask(tmp_path, server, **more)["since"] == "1970-01-01T00:00:03.000Z", "the vault's first image"
    for first in (5, 48, 81, 120, 150):
        answer = ask(tmp_path, server, each=True, from_ms=server.time_ms(first), **more)
        assert answer["since"] is None, "the whole range is covered"
        found = answer["writes"]
        reported = {int(one["query"]): (one["user"], one["text"], one["changed"]) for one in found}
        assert reported == {entry: (user, f"update by {user}", 1) for entry, user in users.items() if entry >= first}


@pytest.mark.slow
def test_groups_beyond_limit_are_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_groups, "MAX_ACTIVE", 10)
    server = Server(tmp_path)
    rows = {700: 2, 701: 4, 1300: 3}
    names = [
        server.entry((WritingQuery(*ANNA, f"query {number}"), [put(1, row) for row in range(rows.get(number, 1))]))
        for number in range(2500)
    ]
    for largest, numbers in ((False, (2499, 2498, 2497)), (True, (701, 1300, 700))):
        found = ask(tmp_path, server, limit=3, largest=largest)
        assert [one["query"] for one in found["writes"]] == [str(names[number]) for number in numbers]
        assert found["more"] == len(names) - 3


def test_catalog_changes_are_listed(tmp_path: Path) -> None:
    server = Server(tmp_path)

    def change(text: str, *effects: Any, who: Any = ANNA) -> str:
        return str(server.write(catalog_mark(WritingQuery(*who, text)), *effects))

    made = change("index", (int(Kind.CREATE_INDEX), 1, 9, "by_n", FUNCTION))
    gone = change("index drop", (int(Kind.DROP_INDEX), 1, 9))
    user = change("user", (int(Kind.PUT_SYSTEM), "users", "eve", {"password": "hunter2"}))
    table = change("drop", (int(Kind.DROP_TABLE), 2), (int(Kind.PUT_SYSTEM), "dropped_rights", "t2", {}))
    server.write((int(Kind.PUT_SYSTEM), "backups", "b", {"name": "nightly"}))  # the server's own work
    change("dry run of an undo", (int(Kind.PUT_SYSTEM), "undos", "u", {"name": "undo 7"}))
    branch = str(server.write(catalog_mark(WritingQuery(*BOB, "branch"), ("created", "branches", "try"))))
    found = ask(tmp_path, server)
    changes = {
        one["query"]: [(change["change"], change["what"], change["name"]) for change in one["changes"]]
        for one in found["writes"]
    }
    assert changes == {
        made: [("created", "index", "shop.table1.by_n")],
        gone: [("dropped", "index", "shop.table1.by_n")],
        user: [("created", "users", "eve")],
        table: [("dropped", "table", "shop.table2")],
        branch: [("created", "branches", "try")],
    }
    [dropped] = next(one for one in found["writes"] if one["query"] == gone)["changes"]
    assert dropped["definition"]["stored"] == FUNCTION
    assert "hunter2" not in str(found)
    assert ask(tmp_path, server, readable=["t1", "t2"])["writes"] == []  # only `admin` sees those


def test_restore_is_one_query(tmp_path: Path) -> None:
    server = Server(tmp_path)
    restore = WritingQuery(*ANNA, "restore of shop.copy to latest")
    scratch = SCRATCH_UUID + "1"
    first = server.write(
        catalog_mark(restore),
        (int(Kind.CREATE_DATABASE), scratch, f"{SCRATCH_NAME}1"),
        (int(Kind.CREATE_TABLE), 5, "t5", scratch, "0_copy", "id", {}),
    )
    restore.began(first, 0)
    for part in range(2):
        keys = [primary_key_bytes(10 * part + number) for number in range(10)]
        server.write((PUT_ROWS, 5, pack_rows(keys, [b'{"id":%d}' % (10 * part + number) for number in range(10)])))
    server.write(
        catalog_mark(restore),
        (int(Kind.ALTER_TABLE), 5, {"database": "d", "name": "copy"}),
        (int(Kind.DROP_DATABASE), scratch),
    )
    (one,) = ask(tmp_path, server)["writes"]
    assert (one["query"], one["inserted"], one["tables"], one["queries"]) == (str(first), 20, ["shop.copy"], 1)
    assert [(change["change"], change["name"]) for change in one["changes"]] == [("restored", "shop.copy")]


def test_log_without_origins_lists_rows_and_drops(tmp_path: Path) -> None:
    server = Server(tmp_path)
    rows = server.write(put(1, 1), put(1, 2))
    drop = server.write((int(Kind.DROP_TABLE), 2))
    found = ask(tmp_path, server)["writes"]
    assert [(one["query"], one["user"], one["changed"], len(one["changes"])) for one in found] == [
        (str(drop), "", 0, 1),
        (str(rows), "", 2, 0),
    ]


def test_truncated_log_handles_renamed_databases(tmp_path: Path) -> None:
    """Only the current names are known, and two databases had the same name in turn."""
    server = Server(tmp_path)
    server.write((int(Kind.CREATE_DATABASE), "b", "first"), (int(Kind.CREATE_DATABASE), "c", "second"))
    late = server.last_index + 1
    for uuid, name in (("b", "main"), ("b", "former"), ("c", "main")):
        server.write(catalog_mark(WritingQuery(*ANNA, "rename")), (int(Kind.RENAME_DATABASE), uuid, name))
    rows = server.entry((WritingQuery(*BOB, "update"), [put(1, 1)]))
    log = {**server.own_log(tmp_path / "late", late), "databases": [("d", "shop"), ("b", "former"), ("c", "main")]}
    found = ask(tmp_path, server, log=log, each=True)["writes"]
    assert [one["query"] for one in found] == [str(index) for index in range(rows, late - 1, -1)]
    assert [change["name"] for one in found for change in one["changes"]] == ["main", "former", "main"]


def test_catalog_changes_are_filtered_by_table(tmp_path: Path) -> None:
    server = Server(tmp_path)

    def change(*effects: Any) -> str:
        return str(server.write(catalog_mark(WritingQuery(*ANNA, "change")), *effects))

    database = change((int(Kind.CREATE_DATABASE), "s", "stock"))
    table = change((int(Kind.CREATE_TABLE), 7, "t7", "s", "items", "id", {}))
    index = change((int(Kind.CREATE_INDEX), 1, 9, "by_n", FUNCTION))
    for tables, expected in (
        (["stock"], [table, database]),
        (["stock.items"], [table]),
        (["shop.table1"], [index]),
        (["shop.table2"], []),
        ([], [index, table, database]),
    ):
        found = ask(tmp_path, server, each=True, tables=tables)["writes"]
        assert [one["query"] for one in found if one["changes"]] == expected, tables


def test_truncated_log_handles_new_databases(tmp_path: Path) -> None:
    """The log is assumed to start with the current databases, which include these."""
    server = Server(tmp_path)
    late = server.write(put(1, 1))
    made = server.write(catalog_mark(WritingQuery(*ANNA, "make")), (int(Kind.CREATE_DATABASE), "n", "new"))
    server.write(catalog_mark(WritingQuery(*ANNA, "make")), (int(Kind.CREATE_TABLE), 7, "t7", "n", "items", "id", {}))
    log = {**server.own_log(tmp_path / "late", late), "databases": [("d", "shop"), ("n", "new")]}
    found = ask(tmp_path, server, log=log, each=True)["writes"]
    reported = {one["query"]: change["name"] for one in found for change in one["changes"]}
    assert reported == {str(made): "new", str(made + 1): "new.items"}


def test_truncated_log_takes_table_names_from_checkpoint(tmp_path: Path) -> None:
    """Without one, the writes to a table cannot be identified, which must not be reported as no writes."""
    server = Server(tmp_path)
    first = server.entry((WritingQuery(*ANNA, "update"), [put(1, 1)]))
    kept = Checkpoint(server.last_index, 1, server.time_ms(server.last_index))
    (tmp_path / "kept").mkdir()
    server.machine.checkpoint(tmp_path / "kept" / kept.name)
    server.entry((WritingQuery(*ANNA, "update"), [put(1, 2)]))
    log = server.own_log(tmp_path / "late", first)
    with pytest.raises(NoBaseImage, match=r"shop\.table1"):
        ask(tmp_path, server, log=log, tables=["shop.table1"])
    log["checkpoints"] = {"folder": str(tmp_path / "kept"), "names": [kept.name]}
    assert brief(ask(tmp_path, server, log=log, tables=["shop.table1"])) == [
        (f"{first}..{first + 1}", "anna", 2, 0, 2, 0)
    ]


def test_kept_table_may_be_older_than_the_log_and_the_report_says_since_when_it_is_complete(tmp_path: Path) -> None:
    """A member that joins with a snapshot may apply entries before its first checkpoint."""
    server = Server(tmp_path)
    first = server.entry((WritingQuery(*ANNA, "update"), [put(1, 1)]))
    checkpoint = Checkpoint(server.last_index, 1, server.time_ms(server.last_index))
    (tmp_path / "checkpoints").mkdir()
    server.machine.checkpoint(tmp_path / "checkpoints" / checkpoint.name)
    now_ms = server.time_ms(server.entry((WritingQuery(*ANNA, "update"), [put(1, 2)])))
    log = server.own_log(tmp_path / "late", first)
    request = {"log": log, "tables": ["shop.old"], "drops": True, "to_ms": now_ms}
    assert ask(tmp_path, server, **request, kept=["shop.old"])["since"] == format_time(now_ms)
    log["checkpoints"] = {"folder": str(tmp_path / "checkpoints"), "names": [checkpoint.name]}
    assert ask(tmp_path, server, **request, kept=["shop.old"])["since"] == format_time(checkpoint.time_ms)
    with pytest.raises(NoBaseImage, match=r"shop\.old"):
        ask(tmp_path, server, **request, kept=["shop.other"])


def test_times_are_corrected_by_clock_steps(tmp_path: Path) -> None:
    """The clock was an hour behind until the second query, and the step was logged later."""
    server, hour_ms = Server(tmp_path), 3_600_000
    rows = [server.entry((WritingQuery(*ANNA, "update"), [put(1, number)])) for number in range(4)]
    step = {"first_index": 1, "doubted_index": 1, "last_index": rows[1], "by_ms": hour_ms}
    log = {**server.own_log(tmp_path / "log"), "clock_steps": [step]}
    times = [server.time_ms(index) + (hour_ms if index <= rows[1] else 0) for index in rows]
    found = ask(tmp_path, server, log=log, each=True)["writes"]
    assert {int(one["query"]): one["time"] for one in found} == dict(zip(rows, map(format_time, times), strict=True))
    late = ask(tmp_path, server, log=log, each=True, from_ms=times[1], to_ms=times[1])["writes"]
    assert [int(one["query"]) for one in late] == [rows[1]]


@pytest.fixture
def small(tmp_path: Path) -> ScriptedHistory:
    """The vault has a base backup at entry 1, and the server has the log after it."""
    small = ScriptedHistory(tmp_path)
    small.image(1)
    return small


def asked(small: ScriptedHistory, first: int = 2, line: Any = None, **fields: Any) -> dict[str, Any]:
    job = {"from_ms": 0, "to_ms": 1 << 50, "tables": [], "user": None, "address": None, "key": None}
    job |= {"each": False, "largest": False, "limit": 1000, "vault": small.access, "log": small.own_log(first)}
    return find_writes({**job, **fields}, line or Line())


def names(found: dict[str, Any]) -> list[str]:
    return [one["query"] for one in found["writes"]]


def test_counts_respect_filters(small: ScriptedHistory) -> None:
    anna = WritingQuery(*ANNA, "replace")
    small.by(anna, delete_row(1, 1), put_row(1, 2), put_row(1, 3), put_row(1, 4), delete_row(2, 4), new=2)
    small.by(anna, put_row(1, 5), put_row(2, 4), new=1)
    small.by(WritingQuery("anna", "10.0.0.9", "insert"), put_row(2, 2), new=1)
    small.write(put_packed(2, 4, 7, 8))
    packed, away = ("5", "", 1, 3, 0, 0), ("4", "anna", 1, 1, 0, 0)
    for fields, reported in (
        ({}, [packed, away, ("2", "anna", 1, 3, 2, 2)]),
        ({"largest": True}, [("2", "anna", 1, 3, 2, 2), packed, away]),
        ({"tables": ["shop"], "address": "10.0.0.9"}, [away]),
        ({"user": "bob", "address": "10.0.0.9"}, []),
        ({"tables": ["stock"]}, []),
        ({"readable": ["t1"]}, [("2:t1", "anna", 1, 3, 1, 1)]),
        ({"readable": ["t1"], "tables": ["shop.notes"]}, []),
        ({"readable": []}, []),
        ({"key": [4]}, [("5", "", 1, 1, 0, 0), (f"2:t1+2:k{key_digest(primary_key_bytes(4))}", "anna", 1, 0, 2, 1)]),
        ({"key": [3], "tables": ["shop.orders"]}, [(f"2:t1:k{key_digest(primary_key_bytes(3))}", "anna", 1, 1, 0, 0)]),
        ({"from_ms": 3000, "to_ms": 3999}, [("2:e3-3", "anna", 1, 1, 1, 0)]),
    ):
        assert brief(asked(small, **fields)) == reported, fields
    assert asked(small)["writes"][-1]["tables"] == ["shop.notes", "shop.orders"]
    assert [(len(found["writes"]), found["more"]) for found in (asked(small, limit=n) for n in (2, 3, 4))] == [
        (2, 1),
        (3, 0),
        (3, 0),
    ]


def test_pause_splits_groups_but_not_one_query(small: ScriptedHistory) -> None:
    slow = WritingQuery(*ANNA, "update")
    small.by(slow, put_row(1, 1))
    for pause_ms, query in ((MAX_GAP_MS, None), (10 * MAX_GAP_MS, slow), (MAX_GAP_MS + 1, None)):
        small.later_ms += pause_ms - 1000
        small.by(query or WritingQuery(*ANNA, "update"), put_row(1, 1))
    assert brief(asked(small)) == [("5", "anna", 1, 0, 1, 0), ("2..3", "anna", 2, 0, 3, 0)]
    assert names(asked(small, each=True)) == ["5", "3", "2"]


def test_recently_active_groups_survive_trimming(small: ScriptedHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_groups, "MAX_ACTIVE", 4)
    for text in "abcadeafgahia":
        small.by(WritingQuery(*ANNA, text), put_row(1, 1))
    found = asked(small, largest=True, limit=1)
    assert (names(found), found["more"]) == (["2..14"], 8)


def test_single_and_bulk_writes_are_not_grouped(small: ScriptedHistory) -> None:
    for rows in (1, 1, 3, 2, 1):
        small.by(WritingQuery(*ANNA, "insert"), *(put_row(1, number) for number in range(rows)))
    assert names(asked(small)) == ["6", "4..5", "2..3"]


def test_tables_are_shown_under_last_name(small: ScriptedHistory) -> None:
    small.by(WritingQuery(*ANNA, "early"), put_row(1, 1), put_row(2, 1))
    small.write(rename_table(1, "old"), drop_table(2), HIDE, make_table(8, "0_orders", HIDDEN))
    small.by(WritingQuery(*BOB, "late"), put_row(1, 1), put_row(8, 1))
    found = asked(small)["writes"]
    assert [one["tables"] for one in found] == [["shop.old"], [], ["shop.notes", "shop.old"]]
    assert brief(asked(small, tables=["shop.old"])) == [("4:t1", "bob", 1, 0, 1, 0), ("2:t1", "anna", 1, 0, 1, 0)]
    assert brief(asked(small, tables=["shop.orders"])) == [("2:t1", "anna", 1, 0, 1, 0)]


def test_only_drops_are_listed_of_server_changes(small: ScriptedHistory) -> None:
    small.write((int(Kind.CREATE_INDEX), 1, 9, "by_n", FUNCTION), (int(Kind.PUT_SYSTEM), "backups", "b", {}))
    small.write((int(Kind.DROP_INDEX), 1, 9), (int(Kind.DELETE_SYSTEM), "backups", "b"))
    small.write(drop_table(1), drop_table(2), (int(Kind.DROP_DATABASE), "d"))
    found = asked(small)["writes"]
    assert [[change["name"] for change in one["changes"]] for one in found] == [
        ["shop.orders", "shop.notes", "shop"],
        ["shop.orders.by_n"],
    ]
    assert asked(small, key=[1])["writes"] == []


def test_changes_per_group_are_limited(small: ScriptedHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_groups, "MAX_CHANGES", 3)
    query = WritingQuery(*ANNA, "many")
    for changes in ([(int(Kind.ALTER_TABLE), 1, {})] * 2, [make_table(at, f"t{at}") for at in range(5, 9)]):
        query.began(small.write(catalog_mark(query), *changes), 0)
    small.write(catalog_mark(query), drop_table(2))
    [reported] = asked(small)["writes"]
    assert [change["name"] for change in reported["changes"]] == ["shop.orders", "shop.t5", "shop.t6"]


def test_packed_rows_belong_to_restore_or_replication(small: ScriptedHistory) -> None:
    small.write(catalog_mark(WritingQuery(*ANNA, "restore")), make_table(8, "copy"))
    small.by(WritingQuery("", "10.0.0.5", "following"), put_row(1, 1))
    small.by(WritingQuery(*BOB, "update"), put_row(1, 2), put_row(8, 2))
    small.write(put_row(1, 3), put_row(8, 3))
    for table_id in (1, 8, 1):
        small.write(put_packed(table_id, 4, 5))
    assert [(one["query"], one["text"], one["inserted"], one["changed"]) for one in asked(small)["writes"]] == [
        ("6..8", "following", 4, 0),
        ("5", "", 0, 2),
        ("4", "update", 0, 2),
        ("3", "following", 0, 1),
        ("2", "restore", 2, 0),
    ]


def test_gap_is_reported_and_names_survive_it(small: ScriptedHistory) -> None:
    """The vault ends with entry 3, and the server's log begins with 6."""
    small.fill(3).ship()
    small.fill(6).write(drop_table(2))
    for from_ms, to_ms, since in ((0, 9000, second(6)), (6000, 9000, None), (0, 2500, second(1)), (1000, 2500, None)):
        assert asked(small, 6, from_ms=from_ms, to_ms=to_ms)["since"] == since
    found = asked(small, 6, each=True)
    assert names(found) == ["7", "6", "3", "2"]
    assert [change["name"] for change in found["writes"][0]["changes"]] == ["shop.notes"]


def test_truncated_log_rejects_only_unknown_tables(small: ScriptedHistory) -> None:
    small.write(make_table(7, "new"))
    small.by(WritingQuery(*ANNA, "update"), put_row(7, 1), put_row(1, 1))
    for tables, name, changed in (([], "3", 2), (["shop"], "3:t7", 1), (["shop.new"], "3:t7", 1)):
        assert brief(asked(small, vault=None, tables=tables)) == [(name, "anna", 1, 0, changed, 0)]
    with pytest.raises(NoBaseImage, match=r"shop\.orders"):
        asked(small, vault=None, tables=["shop.new", "shop.orders"])
    assert asked(small, tables=["shop.never"])["writes"] == []


def test_progress_is_reported(small: ScriptedHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(summary_reader, "PROGRESS_ENTRIES", 2)
    pipe = RecordingPipe()
    assert names(asked(small.fill(9), line=pipe, to_ms=6500)) == list("65432")
    assert pipe.steps == [("log", 3, 8), ("log", 5, 8), ("log", 7, 8)]


def test_log_is_read_from_image_one_origin_window_earlier(
    small: ScriptedHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rewinddb.model.log.origin.WINDOW_ENTRIES", 2)
    small.fill(3).by(WritingQuery(*ANNA, "update"), put_row(1, 1))
    small.fill(5).by(WritingQuery(*ANNA, "update"), put_row(1, 1))
    for index in (3, 5):
        small.image(index)
    small.damage(small.ship((2, 3), (4, 6))[0])
    assert brief(asked(small, 6, from_ms=6000)) == [("6", "anna", 1, 0, 1, 0)]


def test_rows_after_catalog_change_and_packed_entries_count(small: ScriptedHistory) -> None:
    small.write(catalog_mark(WritingQuery(*ANNA, "undo")), (int(Kind.PUT_SYSTEM), "undos", "u", {}), put_row(1, 1))
    for _ in range(2):
        small.write(put_packed(2, 1))
    assert brief(asked(small, each=True)) == [("4", "", 1, 1, 0, 0), ("3", "", 1, 1, 0, 0), ("2", "anna", 1, 0, 1, 0)]


def test_damage_after_time_range_is_tolerated(small: ScriptedHistory) -> None:
    small.damage(small.fill(7).ship((2, 4), (5, 6), (7, 7))[1])
    assert names(asked(small, 7, to_ms=3000)) == ["3:e3-3", "2:e2-2"]


def test_clock_correction_applies_when_skipping_old_rows(
    small: ScriptedHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rewinddb.model.log.origin.WINDOW_ENTRIES", 1)
    step = {"first_index": 3, "doubted_index": 3, "last_index": 6, "by_ms": 60_000}
    log = {**small.fill(6).own_log(2), "clock_steps": [step]}
    assert names(asked(small, log=log, from_ms=64_000)) == list("654")


def test_filter_by_client_counts_the_writes_of_unknown_origin(tmp_path: Path) -> None:
    server = Server(tmp_path)
    server.marks.mark(WritingQuery(*ANNA, "update"), 0)  # defined in an entry that is gone
    lost = [server.entry((WritingQuery(*ANNA, "insert"), [put(1, number)])) for number in range(3)]
    found = ask(tmp_path, server, user="anna")
    assert (found["writes"], found["unknown_origin"]) == ([], 3)
    assert "unknown_origin" not in ask(tmp_path, server, user="anna", readable=["t2"])
    listed = [(one["query"], one["user"]) for one in ask(tmp_path, server)["writes"]]
    assert listed == [(str(index), "") for index in reversed(lost)]
