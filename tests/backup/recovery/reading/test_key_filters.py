"""Readers of the past give the same answers with any state of the key filters as without them."""

import json
import random
import shutil
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from rewinddb.backup.recovery.reading import local_filters
from rewinddb.backup.recovery.reading.checkpoints import FILTERS_DIR
from rewinddb.backup.recovery.reading.history import local_history, vault_history
from rewinddb.backup.vaults.format import row_filter
from rewinddb.backup.vaults.format.key_filters import build_filters, describe_entries
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.backup.vaults.format.query_summaries import QueryRecorder
from rewinddb.backup.vaults.format.row_filter import NO_ROWS, rows_of
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.log import origin
from rewinddb.model.log.effect import Effect, Kind
from rewinddb.model.log.origin import QueryId, WritingQuery, catalog_mark
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import diff_targets, find_versions, log_info, read_catalog, read_tables
from tests.backup.recovery.reading.filter_kit import add_local_filters, add_vault_filters, damaged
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
from tests.history.queries.kit import read as read_histories

KEYS = 40
PADDED = [json.dumps(str(value) * 1000) for value in range(3)]  # so that the WAL has several segments
NAMES = ("orders", "notes", "items")


@pytest.fixture(autouse=True)
def short_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Filters of four entries, and origins that are defined again after twelve."""
    monkeypatch.setattr(local_filters, "RUN_BYTES", 4 * local_filters.ENTRY_COST_BYTES)
    for module in (origin, row_filter):
        monkeypatch.setattr(module, "WINDOW_BYTES", 12 * origin.ENTRY_BYTES)


class BusyHistory(ScriptedHistory):
    """Random queries of several users, some of many entries, with renames, drops, restores and new leaders."""

    def __init__(self, folder: Path, seed: int, entries: int) -> None:
        super().__init__(folder)
        self.rng = random.Random(seed)
        self.tables = {"orders": 1, "notes": 2}
        self.queries: list[WritingQuery] = []
        self._next_id = 3
        self._restoring = 0
        self.write(HIDE)
        steps = (self._rows, self._continue, self._packed, self._catalog, self._restore, self._new_leader)
        while self.last_index < entries:
            self.rng.choices(steps, (30, 4, 1, 2, 2, 1))[0]()

    def write(self, *effects: Effect) -> int:
        index = super().write(*effects)
        self.marks.count_entry(len(self.log[-1][3]))
        return index

    def _query(self) -> WritingQuery:
        return WritingQuery(self.rng.choice(("anna", "bob")), "10.0.0.1", f"query {self.rng.randrange(3)}")

    def _row(self) -> Effect:
        rng = self.rng
        table_id, number = rng.choice(list(self.tables.values())), rng.choice((0, rng.randrange(KEYS)))
        return (
            delete_row(table_id, number) if rng.random() < 0.2 else put_row(table_id, number, PADDED[rng.randrange(3)])
        )

    def _rows(self) -> None:
        self.queries.append(self._query())
        self.by(self.queries[-1], *(self._row() for _ in range(self.rng.randrange(1, 3))), new=self.rng.randrange(2))

    def _continue(self) -> None:
        if self.queries:
            self.by(self.rng.choice(self.queries), self._row())

    def _packed(self) -> None:
        self.write(put_packed(self.rng.choice(list(self.tables.values())), *sorted(self.rng.sample(range(KEYS), 5))))

    def _catalog(self) -> None:
        name, mark = self.rng.choice(NAMES), catalog_mark(self._query())
        if name not in self.tables and self.rng.random() < 0.5:
            self.tables[name] = self.tables.pop(self.rng.choice(list(self.tables)))
            self.write(mark, rename_table(self.tables[name], name))
        elif name not in self.tables:
            self.tables[name], self._next_id = self._next_id, self._next_id + 1
            self.write(mark, make_table(self.tables[name], name))
        elif len(self.tables) > 1 and self.rng.random() < 0.4:
            self.write(mark, drop_table(self.tables.pop(name)))
        else:
            self.by(self._query(), self._row(), (int(Kind.PUT_SYSTEM), "notes", name, {"at": self.last_index}))

    def _restore(self) -> None:
        if not self._restoring:
            self._restoring, self._next_id = self._next_id, self._next_id + 1
            self.write(make_table(self._restoring, "0_copy", HIDDEN))
            self.write(put_packed(self._restoring, *range(0, KEYS, 2)))
            return
        name = self.rng.choice(NAMES)
        replaced = [drop_table(self.tables[name])] if name in self.tables else []
        self.write(*replaced, rename_table(self._restoring, name))
        self.tables[name], self._restoring = self._restoring, 0

    def _new_leader(self) -> None:
        self.raft_term += 1
        self.write()

    def ship_in_parts(self, last_index: int) -> None:
        ends = [0, *sorted(self.rng.sample(range(1, last_index), last_index // 6)), last_index]
        self.ship(*((before + 1, last) for before, last in pairwise(ends)))


def filter_files(log: dict[str, Any]) -> list[Path]:
    return sorted((Path(log["checkpoints"]["folder"]) / FILTERS_DIR).iterdir())


def answers(past: BusyHistory, source: dict[str, Any], seed: int) -> Iterator[Any]:
    """Yields the result or error of each kind of request, with random arguments."""
    rng, job = random.Random(seed), {**source, "now_ms": past.times[-1] + 500}

    def attempt(run: Any, **fields: Any) -> Any:
        try:
            return run({**job, **fields}, RecordingPipe())
        except RewindError as error:
            return type(error), error.message

    def undo(fields: dict[str, Any], pipe: object) -> Any:
        shutil.rmtree(past.folder / "scratch", ignore_errors=True)
        found = read_histories(past.folder, fields.pop("log", None), *fields.pop("queries", ()), **fields)
        return found.events["targets"], found.rows

    for name in NAMES:
        for key in (0, rng.randrange(KEYS)):
            yield (every := attempt(find_versions, table=f"shop.{name}", key=key))
            limit = rng.choice((1, 2, 6))
            newest = attempt(find_versions, table=f"shop.{name}", key=key, limit=limit)
            if isinstance(every, dict) and not (source.get("vault") and source.get("log")):
                assert newest["versions"] == every["versions"][::-1][:limit]
                assert newest["more"] == (len(every["versions"]) > limit)
            yield newest
    for _ in range(3):
        first, last = sorted(rng.sample(range(30, past.last_index), 2))
        to = rng.choice((f"index:{last}", second(last + 0.5), "latest"))
        yield attempt(diff_targets, **{"from": f"index:{first}", "to": to, "rows": True})
        yield attempt(read_catalog, to=to)
        yield attempt(read_tables, to=to, names=[f"shop.{rng.choice(NAMES)}"], keys=rng.sample(range(KEYS), 3))
        query = rng.choice(past.queries)
        yield attempt(undo, queries=[QueryId(query.entry, last=rng.choice((0, query.entry + 9)))])
        yield attempt(undo, user="anna", from_ms=first * 1000, to_ms=(first + 9) * 1000)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_local_filters_change_no_answer(tmp_path: Path, seed: int) -> None:
    past = BusyHistory(tmp_path, seed, 150)
    log = past.own_log(first=(1, 1, 12)[seed % 3], checkpoints=(25, 90)[: seed % 3])
    expected = list(answers(past, {"log": log}, seed))
    add_local_filters(log, add_local_filters({**log, "last_index": 70}))
    assert list(answers(past, {"log": log}, seed)) == expected
    files = filter_files(log)
    assert sum(file.suffix == ".summary" for file in files) > 1
    for file in past.rng.sample(files, 3):
        file.write_bytes(damaged(file.read_bytes(), past.rng))
    past.rng.choice(files).unlink()
    assert list(answers(past, {"log": log}, seed)) == expected
    assert add_local_filters(log) > past.last_index - 4
    assert list(answers(past, {"log": log}, seed)) == expected


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_vault_filters_change_no_answer(tmp_path: Path, seed: int) -> None:
    past = BusyHistory(tmp_path, seed, 150)
    for index in (20, 80):
        past.image(index)
    past.ship_in_parts(110 if seed % 2 else past.last_index)
    source = {"vault": past.access, "log": past.own_log(100, checkpoints=[120]) if seed % 2 else None}
    expected = list(answers(past, source, seed))
    names = add_vault_filters(past.vault)
    if source["log"]:
        add_local_filters(source["log"])
    assert list(answers(past, source, seed)) == expected
    for name in past.rng.sample(names[1:], len(names) // 2):
        stored, content, other = past.vault.get_stored(name), past.vault.get(name), past.vault.get(names[0])
        past.vault.delete(name)
        match past.rng.randrange(4):
            case 0:
                past.vault.put_stored(name, damaged(stored, past.rng))
            case 1:
                past.vault.put(name, content[: past.rng.randrange(len(content))])
            case 2:
                past.vault.put(name, other)
    assert list(answers(past, source, seed)) == expected


@pytest.mark.slow
def test_damaged_bucket_of_a_summary_hides_no_version(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    for number in range(100):
        past.write(put_row(1, number, PADDED[0]))
    log = past.own_log()
    add_local_filters(log)
    [summary] = [file for file in filter_files(log) if file.suffix == ".summary"]
    summary.write_bytes(summary.read_bytes()[:-100] + bytes(100))
    for key in range(0, 100, 5):
        assert len(find_versions({"log": log, "table": "shop.orders", "key": key})["versions"]) == 1


def test_filters_of_released_entries_are_deleted(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    for number in range(200):
        past.write(put_row(1, number, PADDED[0]))
    log = past.own_log()
    checked, before = add_local_filters(log), filter_files(log)
    later = {**log, "first_index": int(before[2].name, 16), "terms": [(1, 1)]}
    assert add_local_filters(later, checked) == checked
    assert filter_files(log) == before[2:]


def test_filters_of_another_history_are_ignored_and_replaced(tmp_path: Path) -> None:
    """The two logs have the same indexes, terms, times and record positions."""
    logs = []
    for number in (1, 2):
        past = ScriptedHistory(tmp_path)
        for value in range(20):
            past.write(put_row(1, number, value))
        logs.append(past.own_log())
    other, log = logs
    add_local_filters(other)
    shutil.copytree(other["checkpoints"]["folder"], log["checkpoints"]["folder"])
    job = {"log": log, "table": "shop.orders", "key": 2}
    assert len(find_versions(job)["versions"]) == 20
    assert add_local_filters(log, checked_index=20) > 17
    assert len(find_versions(job)["versions"]) == 20
    assert filter_files(log)[0].read_bytes() != filter_files(other)[0].read_bytes()


@pytest.mark.slow
def test_only_runs_with_the_key_are_read(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(1)
    for index in range(2, 401):
        past.write(put_row(2, 7) if index == 202 else put_row(1, 7, "0" * 400))  # several WAL segments
    past.ship(*((first, first + 3) for first in range(1, 401, 4)))
    log = past.own_log()
    add_vault_filters(past.vault)
    assert add_local_filters(log) >= 397
    for history in (vault_history(past.vault), local_history(log_info(log))):
        plan = history.plan(StopPoint(newest=True))
        for only, expected in ((NO_ROWS, False), (rows_of([2], [primary_key_bytes(7)]), True)):
            entries = list(history.source(plan).entries(only))
            assert len(entries) < 12 and entries[-1][:3] == (400, 1, 400_000)
            assert ((202, 1, 202_000, past.log[201][3]) in entries) == expected


def test_search_for_a_key_does_not_overlook_its_damaged_entry(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    for index in range(2, 20):
        past.write(put_row(1, 7 if index in (5, 9) else 1))
    log, key = past.own_log(), primary_key_bytes(7)
    add_local_filters(log)
    local = local_history(log_info(log)).log
    assert [one.log_index for one in local.read(1, 19, only=rows_of([1], [key])) if one.payload][:3] == [1, 5, 9]
    [file] = [one for one in Path(log["folder"]).iterdir() if key in one.read_bytes()]
    file.write_bytes(file.read_bytes().replace(key, primary_key_bytes(8), 1))
    with pytest.raises(RewindError):
        list(local.read(1, 19, only=rows_of([1], [key])))


def test_filter_of_another_cluster_or_of_malformed_entries_hides_no_error(tmp_path: Path) -> None:
    for cluster, payload in (("other", None), ("c1", b"\x93\x01\x00\x91\x91\x01")):
        past = ScriptedHistory(tmp_path).fill(2)
        past.image(1)
        part = ArchivedSegment(cluster, [(2, 1, 0, payload or past.log[1][3])])
        past.vault.put((segment := SliceName(2, 2, 2000, 2000)).name, encode_segment(part))
        for name, content in build_filters(segment, part).items():
            past.vault.put(name, content)
        with pytest.raises(UnfitArchive):
            read_catalog({"vault": past.access, "to": "latest"})


def test_newest_versions_need_no_vault(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(1)
    for value in range(9):
        past.by(WritingQuery("anna", "", f"query {value}"), put_row(1, 1, value))
        past.marks.begin_window()
    [segment] = past.ship((2, 3))
    past.ship((4, 10))
    job = {"vault": past.access, "log": past.own_log(4, checkpoints=[5]), "table": "shop.orders", "key": 1}
    found = find_versions({**job, "limit": 8})
    assert ([one["log_index"] for one in found["versions"]], found["more"]) == (list(range(10, 2, -1)), True)
    past.damage(segment)
    found = find_versions({**job, "limit": 4})
    assert ([one["log_index"] for one in found["versions"]], found["more"]) == ([10, 9, 8, 7], True)
    with pytest.raises(UnfitArchive):
        find_versions({**job, "limit": 5})
    found = find_versions({**job, "limit": 20, "is_local": True})
    assert ([one["log_index"] for one in found["versions"]], found["more"]) == (list(range(10, 4, -1)), True)


def test_filter_omits_the_origins_that_each_entry_defines_for_itself(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    for_later = past.by(WritingQuery("anna", "::1", "insert"), put_row(1, 1))
    past.marks = origin.OriginMarks()
    past.by(WritingQuery("bob", "::1", "update"), put_row(1, 2))
    found = describe_entries(
        [(index, raft_term, 0, payload) for index, raft_term, _, payload in past.log], QueryRecorder()
    )
    assert [entry[0] for entry in found.outline_with_origins() if b"::1" in entry[3]] == [for_later]
