"""Document history, lookups by key, and history spans."""

import random
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.backup.recovery.reading.history import (
    local_history,
    vault_history,
)
from rewinddb.backup.recovery.reading.image_rows import VaultRows
from rewinddb.backup.recovery.reading.joined_log import DivergedHistory
from rewinddb.backup.recovery.reading.local_log import LocalLogInfo
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.recovery.reading.target_scan import (
    OLDER_TABLES_UNKNOWN,
    NotFoundAtTarget,
    OutsideHistory,
    documents_at,
    scan_to_target,
    select_tables,
)
from rewinddb.backup.vaults.format.manifest import ImageBlock, TableImage
from rewinddb.backup.vaults.format.plan import NoBaseImage, StopPoint, plan_restore
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry, Snapshot
from rewinddb.history.queries.diff import compare
from rewinddb.history.queries.versions import CHANGED, CREATED, DELETED, DROPPED, EXISTED, document_versions
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Effect, Kind, encode
from rewinddb.model.log.origin import UNMARKED, WritingQuery
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import as_json, diff_targets, log_info, read_tables
from tests.backup.plain_source import vault_source
from tests.backup.random_history import History, random_histories, random_history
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
    row_of,
)
from tests.backup.vault_kit import OfflineVault


def spans(vault: Vault) -> list[HistorySpan]:
    return vault_history(vault).spans()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30, 33))
def test_versions_match_model(tmp_path: Path, seed: int) -> None:
    reported = 0
    for vault, history in random_histories(tmp_path, seed, entries=400):
        known = spans(vault)
        assert len(known) == 1
        oldest = known[0].base.log_index
        names = {name for index, state in history.states.items() if index >= oldest for name in state.by_name()}
        for name in sorted(names)[:6]:
            for number in (0, 7, 13):
                key = primary_key_bytes(number)
                found = [
                    (version.log_index, version.table_id, version.row)
                    for version in document_versions(known, TableName(*name), key)
                    if version.change != EXISTED
                ]
                by_entry = sorted(found, key=lambda version: version[:2])  # one entry's tables come in any order
                assert by_entry == expected_versions(history, oldest, name, key)
                assert [version[0] for version in found] == [version[0] for version in by_entry]
                reported += len(found)
        if reported > 20:
            break
    assert reported > 20


def expected_versions(history: History, oldest: int, name: tuple[str, str], key: bytes):
    bearers: set[int] = set()
    for index in range(oldest, history.last_index + 1):
        state = history.states[index]
        bearers |= {at for at, table in state.tables.items() if (state.databases[table.database], table.name) == name}
    changes = []
    for index in range(oldest + 1, history.last_index + 1):
        before, after = history.states[index - 1].tables, history.states[index].tables
        for table_id in sorted(bearers):
            old = before[table_id].rows.get(key) if table_id in before else None
            new = after[table_id].rows.get(key) if table_id in after else None
            if old != new:
                changes.append((index, table_id, new))
    return changes


def place(folder: Path, last_index: int, databases: Any, now_ms: int) -> LocalLogInfo:
    """Describes a log with the required fields only."""
    return log_info({"folder": str(folder), "last_index": last_index, "databases": databases, "now_ms": now_ms})


def small_history(folder: Path, vault: Vault) -> History:
    history = History(folder, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    history.write((PUT_ROW, 1, primary_key_bytes(7), b'{"id":7,"v":1}'))
    history.image(vault)
    return history


def test_lifecycle_of_one_document(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = small_history(tmp_path, vault)
    anna = ((1, "anna", "10.0.0.7"), (1, "r.table(...).update(...)"))
    history.write(
        (PUT_ROW, 1, primary_key_bytes(8), b"{}"), (PUT_ROW, 1, primary_key_bytes(7), b'{"id":7,"v":2}', anna)
    )
    history.write((PUT_ROW, 1, primary_key_bytes(8), b'{"id":8}'))
    history.write((DELETE_ROW, 1, primary_key_bytes(7), (1, 1, 0, 4, 1)))
    history.write((int(Kind.PUT_SYSTEM), "notes", "a", {}), (PUT_ROW, 1, primary_key_bytes(7), b'{"id":7,"v":3}'))
    history.write((int(Kind.DROP_TABLE), 1), (int(Kind.DROP_DATABASE), "d"))
    history.write((int(Kind.CREATE_DATABASE), "e", "other"))
    history.ship(vault)
    reported = document_versions(spans(vault), TableName("shop", "orders"), primary_key_bytes(7))
    assert [(version.log_index, version.change) for version in reported] == [
        (3, EXISTED),
        (4, CHANGED),
        (6, DELETED),
        (7, CREATED),
        (8, DROPPED),
    ]
    assert as_json(reported[1].as_row()) == {
        "log_index": 4,
        "time": "1970-01-01T00:00:04.000Z",
        "change": "changed",
        "table": "shop.orders",
        "table_id": reported[0].identity.uuid,
        "row": {"id": 7, "v": 2},
        "gap": False,
        "query": "4.1",
        "user": "anna",
        "address": "10.0.0.7",
        "text": "r.table(...).update(...)",
    }
    assert [version.as_row().query for version in reported] == [None, "4.1", "4.1", None, None]
    assert document_versions(spans(vault), TableName("shop", "orders"), primary_key_bytes(70)) == []
    with pytest.raises(NotFoundAtTarget, match=r"no table shop\.notes"):
        document_versions(spans(vault), TableName("shop", "notes"), primary_key_bytes(7))
    history.close()


def restore_begins(history: History, name: str, *rows: Effect) -> str:
    """Writes the first entry of an online restore, and returns its scratch database."""
    scratch = f"{SCRATCH_UUID}{name}"
    history.write(
        (int(Kind.CREATE_DATABASE), scratch, f"{SCRATCH_NAME}{name}"),
        (int(Kind.CREATE_TABLE), 9, "t9", scratch, f"0_{name}", "id", {}),
    )
    history.write(*rows)
    return scratch


def restore_ends(history: History, scratch: str, name: str, *gone: Effect) -> int:
    """Writes the entry that gives the table its final name."""
    named = (int(Kind.ALTER_TABLE), 9, {"database": "d", "name": name})
    return history.write(*gone, named, (int(Kind.DROP_DATABASE), scratch))


@pytest.mark.parametrize("is_image_between", [False, True])
def test_restored_document_exists_from_table_rename(tmp_path: Path, is_image_between: bool) -> None:
    """The restore is one change, from the row in the replaced table."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = small_history(tmp_path, vault)
    key = primary_key_bytes(7)
    scratch = restore_begins(history, "orders", (PUT_ROW, 9, key, b'{"id":7,"v":0}'))
    begin = 3
    if is_image_between:
        begin = history.last_index
        (tmp_path / "later").mkdir()
        vault = OfflineVault(f"file://{tmp_path}/later")
        history.image(vault)
    named = restore_ends(history, scratch, "orders", (int(Kind.DROP_TABLE), 1))
    history.ship(vault)
    reported = document_versions(spans(vault), TableName("shop", "orders"), key)
    assert [(version.log_index, version.change, str(version.identity.name)) for version in reported] == [
        (begin, EXISTED, "shop.orders"),
        (named, CHANGED, "shop.orders"),
    ]
    assert reported[-1].row == b'{"id":7,"v":0}'
    history.close()


def test_restore_in_progress_is_hidden(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = small_history(tmp_path, vault)
    scratch = restore_begins(history, "copy", (PUT_ROW, 9, primary_key_bytes(7), b'{"id":7}'))
    under_way = history.last_index
    named = restore_ends(history, scratch, "copy")
    history.ship(vault)
    contents = list_contents(vault)
    for index, expected in ((under_way, ["shop.orders"]), (named, ["shop.orders", "shop.copy"])):
        scan = scan_to_target(
            vault_source(vault, plan_restore(contents.images, contents.segments, StopPoint(index=index)))
        )
        assert [str(scan.table_name(table)) for table in select_tables(scan, ())] == expected
        with pytest.raises(NotFoundAtTarget, match="no database restoring_copy"):
            select_tables(scan, [TableName("restoring_copy")])
    for first, second, expected in ((3, under_way, []), (3, named, [1]), (under_way, named, [1])):
        found = compare(vault_history(vault), StopPoint(index=first), StopPoint(index=second))
        assert [table.inserted for table in found.tables] == expected
        assert all((table.before, str(table.after)) == (None, "shop.copy") for table in found.tables)
    history.close()


def test_version_after_gap_is_flagged(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = small_history(tmp_path, vault)
    history.write((PUT_ROW, 1, primary_key_bytes(8), b'{"id":8}'))
    history.ship(vault)
    history.write((DELETE_ROW, 1, primary_key_bytes(7)))
    history._shipped = history.last_index
    history.image(vault)
    history.write((PUT_ROW, 1, primary_key_bytes(8), b'{"id":8,"v":1}'))
    history.ship(vault)
    known = spans(vault)
    assert len(known) == 2
    seven = document_versions(known, TableName("shop", "orders"), primary_key_bytes(7))
    assert [(v.log_index, v.change, v.gap) for v in seven] == [(3, EXISTED, False), (5, DELETED, True)]
    eight = document_versions(known, TableName("shop", "orders"), primary_key_bytes(8))
    assert [(v.log_index, v.change, v.gap) for v in eight] == [(4, CREATED, False), (6, CHANGED, True)]
    history.close()


def test_span_after_gap_is_found_after_several_images(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = small_history(tmp_path, vault)
    for value in (2, 3):
        history.write((PUT_ROW, 1, primary_key_bytes(7), b'{"id":7,"v":%d}' % value))
        history.ship(vault)
        history.image(vault)
    history.write((PUT_ROW, 1, primary_key_bytes(7), b'{"id":7,"v":4}'))
    history.image(vault)
    history.close()
    assert [(span.base.log_index, span.last_index) for span in spans(vault)] == [(3, 5), (6, 6)]


@pytest.mark.slow
def test_since_omits_earlier_spans(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path, vault, 40, entries=200)
    contents = list_contents(vault)
    newest = max(image.log_index for image in contents.images)
    [span] = vault_history(vault).spans(StopPoint(index=newest + 1))
    assert span.base.log_index == newest
    [span] = vault_history(vault).spans(StopPoint(index=1))
    assert span.base.log_index == min(image.log_index for image in contents.images)
    history.close()


def test_local_log_continues_vault(tmp_path: Path) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = small_history(tmp_path, vault)
    history.write((PUT_ROW, 1, primary_key_bytes(7), b'{"id":7,"v":2}'))
    history.ship(vault)
    history.write((PUT_ROW, 1, primary_key_bytes(7), b'{"id":7,"v":3}'))
    history.write((PUT_ROW, 1, primary_key_bytes(7), b'{"id":7,"v":4}'))
    store = LogStore(tmp_path / "log")
    store.bootstrap(ConfState(voters=(1,)))
    store.append([Entry(index, term, data=payload) for index, term, _, payload in history.log], None, None)
    store.close()
    own = local_history(place(tmp_path / "log", history.last_index - 1, [("d", "shop")], 10_000))
    name = TableName("shop", "orders")
    joined = document_versions(vault_history(vault).with_local_history(own).spans(), name, primary_key_bytes(7))
    assert [(v.log_index, v.change) for v in joined] == [(3, CREATED), (4, CHANGED), (5, CHANGED)]
    history.image(vault)
    late = vault_history(vault).spans(StopPoint(newest=True))
    assert [span.base.log_index for span in late] == [6]
    both = document_versions(vault_history(vault).with_local_history(own).spans(), name, primary_key_bytes(7))
    assert [(v.log_index, v.change, v.gap) for v in both] == [
        (3, CREATED, False),
        (4, CHANGED, False),
        (5, CHANGED, False),
        (6, EXISTED, True),
    ]
    alone = document_versions(own.spans(), name, primary_key_bytes(7))
    assert [(v.log_index, v.change) for v in alone] == [(3, CREATED), (4, CHANGED), (5, CHANGED)]
    history.close()


def test_local_log_handles_reused_database_name(tmp_path: Path) -> None:
    put = (PUT_ROW, 2, primary_key_bytes(1), b'{"id":1}')
    effects: list[list[Effect]] = [
        [(int(Kind.CREATE_DATABASE), "old", "test")],
        [(int(Kind.CREATE_TABLE), 1, "t1", "old", "people", "id", {})],
        [(int(Kind.DROP_DATABASE), "old")],
        [(int(Kind.CREATE_DATABASE), "new", "test")],
        [(int(Kind.CREATE_TABLE), 2, "t2", "new", "people", "id", {})],
        [put],
        [(int(Kind.RENAME_DATABASE), "renamed", "shop")],
    ]
    store = LogStore(tmp_path, 10, installed=Snapshot(10, 1, ConfState(voters=(1,))))
    store.append([Entry(at, 1, data=encode(made, at * 1000)) for at, made in enumerate(effects, 11)], None, None)
    store.close()
    databases = [("new", "test"), ("renamed", "shop")]

    def tables(moment: int) -> dict[str, list[str]]:
        known = local_history(place(tmp_path, 17, databases, 20_000))
        catalog = scan_to_target(known.source(known.plan(StopPoint(index=moment)))).state.catalog
        return {name: [table.uuid for table in found.tables.values()] for name, found in catalog.databases.items()}

    assert tables(12) == {"test": ["t1"], "shop": []}
    assert tables(13) == {"shop": []}
    assert tables(16) == tables(17) == {"test": ["t2"], "shop": []}
    order = {"log": {"folder": str(tmp_path), "last_index": 17, "databases": databases, "now_ms": 20_000}}
    order |= {"from": "index:15", "to": "latest", "now_ms": 20_000, "names": [], "most_keys": None}
    [changed] = diff_targets(order, None)["tables"]
    assert (changed["after"], changed["inserted"]) == ("test.people", 1)


class Renaming(History):
    """Renames databases, also to names that others had before. `staying` are never dropped."""

    staying: tuple[str, ...] = ()

    def drop_database(self) -> list[Effect]:
        dropped = [uuid for uuid in self.model.databases if uuid not in self.staying]
        if not dropped:
            return []
        uuid = self.rng.choice(dropped)
        gone = [table_id for table_id, table in self.model.tables.items() if table.database == uuid]
        for table_id in gone:
            del self.model.tables[table_id]
        del self.model.databases[uuid]
        return [*((int(Kind.DROP_TABLE), table_id) for table_id in gone), (int(Kind.DROP_DATABASE), uuid)]

    def step(self) -> None:
        name, databases = f"db{self.rng.randrange(4)}", self.model.databases
        if self.rng.random() < 0.15 and databases and name not in databases.values():
            uuid = self.rng.choice(list(databases))
            databases[uuid] = name
            self.write((int(Kind.RENAME_DATABASE), uuid, name))
        elif self.rng.random() < 0.1:
            self.write(*self.rng.choice((self.create_database, self.drop_database))())
        else:
            super().step()


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(8))
def test_truncated_log_knows_tables_created_since(tmp_path: Path, seed: int) -> None:
    """Only the current databases are known; which of them predate the log must be inferred."""
    history = Renaming(tmp_path / "server", random.Random(seed))
    history.steps(60)
    old, first = set(history.model.tables), history.last_index
    history.staying = tuple(history.model.databases)
    history.steps(200)
    history.close()
    store = LogStore(tmp_path / "log", first, installed=Snapshot(first, 1, ConfState(voters=(1,))))
    store.append([Entry(index, term, data=data) for index, term, _, data in history.log[first:]], None, None)
    store.close()
    databases = list(history.model.databases.items())
    for target in range(first + 10, history.last_index + 1, 20):
        known = local_history(place(tmp_path / "log", history.last_index, databases, 1_000_000))
        catalog, then = (
            scan_to_target(known.source(known.plan(StopPoint(index=target)))).state.catalog,
            history.states[target],
        )
        assert {key: (table.name, table.database) for key, table in catalog.tables.items()} == {
            key: (table.name, table.database) for key, table in then.tables.items() if key not in old
        }


def late_log(folder: Path) -> dict[str, Any]:
    """Returns a truncated log: table 1 predates it, and table 2 was created within it."""
    store = LogStore(folder, 10, installed=Snapshot(10, 1, ConfState(voters=(1,))))
    effects = [
        [(PUT_ROW, 1, primary_key_bytes(1), b'{"id":1}')],
        [(int(Kind.CREATE_TABLE), 2, "t2", "d", "notes", "id", {})],
        [(PUT_ROW, 2, primary_key_bytes(1), b'{"id":1}')],
    ]
    store.append([Entry(at, 1, data=encode(made, at * 1000)) for at, made in enumerate(effects, 11)], None, None)
    store.close()
    return {"folder": str(folder), "last_index": 13, "databases": [("d", "shop")], "now_ms": 20_000}


@pytest.mark.parametrize("names", [[], ["shop"], ["shop", "shop.notes"]])
def test_truncated_log_rejects_full_and_database_restores(tmp_path: Path, names: list[str]) -> None:
    """Otherwise the only table that the log knows would be restored as if it were the whole server."""
    request = {"to": "latest", "image": None, "keys": None, "dry_run": True, "now_ms": 20_000}
    job = {**request, "log": late_log(tmp_path / "log")}
    with pytest.raises(NoBaseImage, match="begins with entry 11"):
        read_tables({**job, "names": names})
    reported = RecordingPipe()
    read_tables({**job, "names": ["shop.notes"]}, reported)
    assert [table["name"][1] for table in reported.sent("tables")[-1]["tables"]] == ["notes"]


def test_truncated_log_counts_incomparable_tables(tmp_path: Path) -> None:
    job = {"from": "index:10", "to": "latest", "names": [], "now_ms": 20_000, "log": late_log(tmp_path / "log")}
    found = diff_targets(job)
    assert [(table["after"], table["inserted"]) for table in found["tables"]] == [("shop.notes", 1)]
    assert found["older_tables"] == 1


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(50, 52))
def test_documents_match_model(tmp_path: Path, seed: int) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path, vault, seed, entries=300)
    contents = list_contents(vault)
    oldest = min(image.log_index for image in contents.images)
    keys = [primary_key_bytes(number) for number in range(0, 40, 3)]
    for index in range(oldest, history.last_index + 1, 19):
        source = vault_source(vault, plan_restore(contents.images, contents.segments, StopPoint(index=index)))
        scan = scan_to_target(source)
        for table in select_tables(scan, []):
            rows = history.states[index].tables[table.table_id].rows
            found = dict(documents_at(source, scan, table, keys))
            assert found == {key: rows.get(key) for key in keys}
    history.close()


@pytest.mark.slow
@given(
    st.lists(st.lists(st.integers(0, 300), min_size=1, max_size=6), max_size=12),
    st.lists(st.integers(0, 300), max_size=4),
)
def test_find_works_for_any_block_layout(blocks: list[list[int]], selected: list[int]) -> None:
    vault = OfflineVault("memory://found")
    numbers = sorted({number for block in blocks for number in block})
    parts, at = [], 0
    for block in blocks:
        parts.append(numbers[at : at + len(block)])
        at += len(block)
    stored = []
    for place, part in enumerate(part for part in parts if part):
        keys = [primary_key_bytes(number) for number in part]
        rows = [b'{"id":%d}' % number for number in part]
        name = f"images/x/{place}"
        vault.delete(name)
        sha256, size = vault.put(name, msgspec.msgpack.encode((keys, rows)))
        stored.append(ImageBlock(name, len(rows), 0, size, sha256))
    table = TableImage(1, "t1", "shop", "orders", len(numbers), 0, "", tuple(stored))
    found = VaultRows(vault, None).find(table, {primary_key_bytes(number) for number in selected})
    assert found == {primary_key_bytes(n): b'{"id":%d}' % n for n in selected if n in numbers}


@pytest.fixture
def small(tmp_path: Path) -> ScriptedHistory:
    return ScriptedHistory(tmp_path)


def extent(found: list[HistorySpan]) -> list[tuple[int, int, bool]]:
    """Returns the range and contiguity of each span, and checks that it yields each of its entries once."""
    for span in found:
        indexes = range(span.base.log_index + 1, span.last_index + 1)
        assert [entry[0] for entry in span.entries()] == list(indexes)
    return [(span.base.log_index, span.last_index, span.is_contiguous) for span in found]


def test_local_log_fills_gaps_around_vault_spans(small: ScriptedHistory) -> None:
    small.fill(16).ship((4, 5), (6, 6), (11, 13))
    for index in (3, 5, 6, 10):
        small.image(index)
    small.image(8, "shop.notes")
    vault = vault_history(small.vault)
    assert extent(vault.spans()) == [(3, 6, False), (10, 13, False)]
    for first, last, kept, expected in (
        (1, 16, [], [(0, 16, False)]),
        (3, 9, [], [(2, 3, False), (3, 9, True), (10, 13, False)]),
        (4, 6, [], [(3, 6, False), (10, 13, False)]),
        (7, 13, [], [(3, 13, False)]),
        (8, 16, [], [(3, 6, False), (7, 10, False), (10, 16, True)]),
        (8, 16, [9], [(3, 6, False), (7, 9, False), (9, 16, True)]),
        (14, 16, [], [(3, 6, False), (10, 16, False)]),
        (15, 16, [], [(3, 6, False), (10, 13, False), (14, 16, False)]),
    ):
        assert extent(vault.with_local_history(local_history(small.place(first, last, kept))).spans()) == expected, (
            first,
            last,
            kept,
        )
    assert extent(local_history(small.place(8, 16, [9])).spans()) == [(7, 9, False), (9, 16, True)]


def test_spans_start_at_last_image_before_since(small: ScriptedHistory) -> None:
    small.fill(9).ship()
    for index in (2, 4, 6):
        small.image(index)
    vault, late = vault_history(small.vault), local_history(small.place(8))
    for index, begin in ((1, 2), (3, 2), (4, 4), (5, 4), (6, 6), (9, 6)):
        for since in (StopPoint(index=index), StopPoint(time_ms=index * 1000)):
            assert extent(vault.with_local_history(late).spans(since)) == [(begin, 9, False)], (
                "a truncated log lacks the tables"
            )


def test_diverged_vault_is_not_combined_with_local_log(small: ScriptedHistory) -> None:
    small.image(1)
    small.fill(3).ship()
    server = ScriptedHistory(small.folder).fill(2)
    server.write(put_row(2, 1))
    with pytest.raises(DivergedHistory):
        vault_history(small.vault).with_local_history(local_history(server.place())).spans()


def story(found: list[HistorySpan], number: int, table: str = "orders") -> list[tuple[int, str, bool]]:
    reported = document_versions(found, TableName("shop", table), primary_key_bytes(number))
    return [(version.log_index, version.change, version.gap) for version in reported]


def test_gap_is_flagged_on_first_later_version(small: ScriptedHistory) -> None:
    """Entry 4 is lost, but there is a base backup at that index."""
    small.write(*(put_row(1, number) for number in range(1, 6)), put_row(2, 1))
    small.write(delete_row(1, 4), delete_row(1, 5))
    small.write(put_row(1, 2, 1), delete_row(1, 3), put_row(1, 5), put_row(1, 6), drop_table(2))
    for value in (2, 3):
        small.write(*(put_row(1, number, value) for number in range(1, 7)))
    small.image(2)
    small.image(4)
    small.ship((3, 3), (5, 6))
    found, stood, deleted, last = spans(small.vault), (2, EXISTED, False), (3, DELETED, False), (6, CHANGED, False)
    assert [story(found, number) for number in range(1, 7)] == [
        [stood, (5, CHANGED, True), last],
        [stood, (4, EXISTED, True), (5, CHANGED, False), last],
        [stood, (4, DELETED, True), (5, CREATED, False), last],
        [stood, deleted, (5, CREATED, True), last],
        [stood, deleted, (4, EXISTED, True), (5, CHANGED, False), last],
        [(4, EXISTED, False), (5, CHANGED, False), last],
    ]
    assert story(found, 1, "notes") == [stood, (4, DROPPED, True)]


def test_truncated_log_after_gap_keeps_known_tables_and_rows(small: ScriptedHistory) -> None:
    """Entry 3 is lost. Only the origin marks show whether a row existed before."""
    small.image(small.write(put_row(1, 1), put_row(1, 2), put_row(1, 3), put_row(2, 1)))
    small.write(put_row(1, 5), put_row(1, 6))
    effects = [put_row(1, 4), put_row(1, 5, 1), delete_row(1, 6), put_row(1, 1), put_row(1, 2, 1)]
    small.by(WritingQuery("anna", "", "replace"), *effects, new=1)
    small.write(drop_table(2), make_table(7, "new"))
    small.write(put_row(1, 6), put_row(7, 1))
    found, stood = (
        vault_history(small.vault).with_local_history(local_history(small.place(4))).spans(),
        (2, EXISTED, False),
    )
    assert [story(found, number) for number in range(1, 7)] == [
        [stood],
        [stood, (4, CHANGED, True)],
        [stood],
        [(4, CREATED, False)],
        [(4, CHANGED, False)],
        [(4, DELETED, False), (6, CREATED, False)],
    ]
    assert [story(found, number, "notes") for number in (1, 2)] == [[stood, (5, DROPPED, True)], []]
    assert story(found, 1, "new") == [(6, CREATED, False)]


def test_checkpoint_after_truncated_log_adds_only_missing_versions(small: ScriptedHistory) -> None:
    """Entry 3 is lost; the server's log has 4 and 5, and a checkpoint of 4."""
    small.image(small.write(put_row(1, 1), put_row(1, 2), put_row(1, 3)))
    small.write(put_row(1, 2, 1), delete_row(1, 3))
    small.write(put_row(2, 1))
    small.write(put_row(1, 1, 2), put_row(1, 2, 2))
    found, stood = (
        vault_history(small.vault).with_local_history(local_history(small.place(4, checkpoints=[4]))).spans(),
        (2, EXISTED, False),
    )
    assert [story(found, number) for number in (1, 2, 3)] == [
        [stood, (5, CHANGED, False)],
        [stood, (4, EXISTED, True), (5, CHANGED, False)],
        [stood, (4, DELETED, True)],
    ]


def test_unknown_table_may_predate_history(small: ScriptedHistory) -> None:
    small.fill(4).image(2)
    vault, whole, late = vault_history(small.vault), local_history(small.place()), local_history(small.place(3))
    for found, kind, is_late in (
        (whole.spans(), NotFoundAtTarget, False),
        (vault.with_local_history(whole).spans(), NotFoundAtTarget, False),
        (vault.spans(), OutsideHistory, False),
        (late.spans(), OutsideHistory, True),
        (vault.with_local_history(local_history(small.place(2))).spans(), OutsideHistory, True),
    ):
        with pytest.raises(NotFoundAtTarget, match=r"no table shop\.never") as caught:
            story(found, 1, "never")
        assert (type(caught.value), OLDER_TABLES_UNKNOWN in caught.value.message) == (kind, is_late)
    assert story([], 1) == []


def test_version_is_final_result_of_query_under_name_at_that_time(small: ScriptedHistory) -> None:
    small.image(1)
    small.write(put_packed(1, 0, 1, 2))
    small.write(put_row(1, 1, 1), put_row(1, 1, 0))
    small.write(rename_table(1, "old"))
    small.write(put_row(1, 1, 1), put_row(1, 1, 2), put_row(2, 1))
    small.write(put_packed(1, 0, 2))
    small.write(HIDE, make_table(8, "0_orders", HIDDEN), put_row(8, 1))
    small.write(drop_table(8))
    small.by(WritingQuery("anna", "", "last"), put_row(1, 1, 3), (int(Kind.DROP_DATABASE), "d"))
    small.ship()
    for name in ("orders", "old"):
        reported = document_versions(spans(small.vault), TableName("shop", name), primary_key_bytes(1))
        assert [
            (one.log_index, one.time_ms, one.change, one.identity.name.table, one.row, one.origin) for one in reported
        ] == [
            (2, 2000, CREATED, "orders", row_of(1), UNMARKED),
            (5, 5000, CHANGED, "old", row_of(1, 2), UNMARKED),
            (9, 9000, DROPPED, "old", None, UNMARKED),
        ]


def test_each_query_of_an_entry_makes_a_version(small: ScriptedHistory) -> None:
    small.image(1)
    rows = [put_row(1, 1, 1), put_row(1, 1, 2), delete_row(1, 1), put_row(1, 1, 2)]
    users = ["anna", "bob", "anna", "carl"]
    marks = [small.marks.mark(WritingQuery(user, "", "text"), 0) for user in users]
    small.write(*((*row, mark) for row, mark in zip(rows, marks, strict=True)))
    small.ship()
    for limit in (None, 1, 3):
        found = document_versions(spans(small.vault), TableName("shop", "orders"), primary_key_bytes(1), limit=limit)
        assert [(one.as_row().query, one.origin.user, one.change) for one in found] == [
            ("2", "anna", CREATED),
            ("2.1", "bob", CHANGED),
            ("2.2", "anna", DELETED),
            ("2.3", "carl", CREATED),
        ][-(limit or 4) :]


def test_lookup_ignores_same_keys_in_other_tables(small: ScriptedHistory) -> None:
    small.image(small.write(put_row(1, 1), put_row(1, 2), put_row(1, 3), put_row(2, 1, 7), put_row(2, 4, 7)))
    small.write(delete_row(1, 2), put_row(1, 9), delete_row(2, 1), put_row(2, 3, 7), (int(Kind.ALTER_TABLE), 1, {}))
    small.write(put_packed(1, 5))
    small.write()
    small.ship()
    scan, keys = scan_to_target(source := small.source()), [primary_key_bytes(number) for number in range(1, 6)]
    found = dict(documents_at(source, scan, scan.state.catalog.tables[1], keys))
    assert found == dict(zip(keys, (row_of(1), None, row_of(3), None, row_of(5)), strict=True))


def test_table_of_database_dropped_in_gap_is_forgotten(small: ScriptedHistory) -> None:
    small.image(small.write(put_row(1, 1)))
    small.write(drop_table(1), drop_table(2), (int(Kind.DROP_DATABASE), "d"), (int(Kind.CREATE_DATABASE), "e", "shop"))
    small.write(make_table(7, "orders", "e"), put_row(7, 1))
    found = vault_history(small.vault).with_local_history(local_history(small.place(4))).spans()
    assert story(found, 1) == [(2, EXISTED, False), (4, CREATED, True)]
