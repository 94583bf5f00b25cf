"""Query summaries change no answer, whatever their state, and spare a reader the ordinary entries."""

import random
from functools import partial
from pathlib import Path

import msgspec
import pytest

from rewinddb.backup.recovery.reading import local_filters, summary_reader
from rewinddb.backup.recovery.reading.checkpoints import FILTERS_DIR
from rewinddb.backup.recovery.reading.local_log import LocalLog
from rewinddb.backup.service.checkpoints.key_filters import UpdateFilters, update_filters
from rewinddb.backup.vaults.format import key_filters, query_summaries
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.history.queries import largest_groups, variant_records, write_groups, write_series, write_variants
from rewinddb.history.queries.activity import FindActivity, find_activity
from rewinddb.history.queries.write_search import FindWrites, WritesFilter, find_writes
from rewinddb.model.log.effect_types import PutSystem
from rewinddb.model.log.origin import OriginMarks, QueryId, WritingQuery
from rewinddb.server.jobs.pipe import NullPipe
from tests.backup.history_requests import log_info, source_of
from tests.backup.recovery.reading.filter_kit import add_local_filters, add_vault_filters, damaged
from tests.backup.recovery.reading.random_traffic import RandomTraffic
from tests.backup.scripted_history import ScriptedHistory, put_row, second
from tests.history.queries.kit import read as read_histories

EVER = {"from_ms": 0, "to_ms": 1 << 42}


@pytest.fixture(autouse=True)
def short_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local_filters, "RUN_BYTES", 20 * local_filters.ENTRY_COST_BYTES)
    monkeypatch.setattr(summary_reader, "MIN_LOG_BYTES", 1)
    monkeypatch.setattr(summary_reader, "MIN_RECORDS", 2)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_answers_are_those_of_a_full_scan(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    past = RandomTraffic(tmp_path, seed, 300)
    rng, source = past.rng, past.store_with(has_vault=seed % 2 == 0)
    monkeypatch.setattr(summary_reader, "BATCH_RECORDS", rng.choice((50, 10_000)))
    monkeypatch.setattr(query_summaries, "MAX_DICTIONARY_BYTES", rng.choice((200, 1 << 20)))
    monkeypatch.setattr(write_series, "FIRST_RECORDS", 10)
    monkeypatch.setattr(query_summaries, "MAX_PATTERNS", rng.choice((30, 8192, 8192)))
    for module in (write_variants, variant_records):
        for name, value in (("MAX_TEXTS", 4), ("WINDOW_QUERIES", 5), ("BURST_QUERIES", 4)):
            monkeypatch.setattr(module, name, value)
    expected = list(past.answers(source, seed, 4))

    def compare() -> None:
        for (request, found), (_, scanned) in zip(past.answers(source, seed, 4), expected, strict=True):
            assert found == scanned, request

    names = add_vault_filters(past.vault)
    for last_index in (past.last_index - 50, past.last_index):
        update_filters(UpdateFilters(log=past.place(source.log.first_index, last_index)), NullPipe())
    compare()
    file = rng.choice(sorted((source.log.checkpoints_folder / FILTERS_DIR).iterdir()))
    file.write_bytes(damaged(file.read_bytes(), rng))
    for name in rng.sample(names, len(names) // 3):
        rng.choice((past.damage, past.vault.delete))(name)
    compare()


def routine(folder: Path, entries: int) -> ScriptedHistory:
    """Entry N is at second N, and comes from one of four addresses."""
    past = ScriptedHistory(folder)
    past.image(1)
    for index in range(2, entries + 1):
        write(past, index % 4, put_row(1, index))
    return past


def write(past: ScriptedHistory, host: int, *rows: tuple[object, ...]) -> None:
    past.marks = OriginMarks()
    past.by(WritingQuery("app", f"10.0.0.{host}", "update"), *rows)


@pytest.mark.slow
@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize("has_tag_hashes", [False, True])
def test_tags_are_found_in_summarized_parts(tmp_path: Path, monkeypatch, is_local: bool, has_tag_hashes: bool) -> None:
    past = ScriptedHistory(tmp_path)
    past.image(1)
    for number in range(2, 122):
        query = WritingQuery("app", "", "text", {"request": str(number), "user": f"u{number % 50}"})
        past.write((*put_row(1, number), OriginMarks().mark(query, 1)))
    segments = past.ship((2, 60), (61, 121))
    if not has_tag_hashes:  # as 0.10.0 builds filters
        monkeypatch.setattr(key_filters, "TAGS_ITEM", 100)
        monkeypatch.setattr(key_filters, "KeyFilter", lambda *fields, has_tags, **more: KeyFilter(*fields, **more))
    job = {"log": past.own_log()} if is_local else {"vault": past.access}
    if is_local:
        job["log"]["checkpoints"] = {"folder": str(tmp_path / "checkpoints"), "names": []}
    assert add_local_filters(job["log"]) if is_local else add_vault_filters(past.vault)

    def found(**options: object) -> list[object]:
        request = FindWrites(filter=WritesFilter(**EVER, is_each=True, **options), source=source_of(job))
        return [(row.query, row.tags) for row in find_writes(request, NullPipe()).writes]

    assert [query for query, _ in found(tags={"user": "u7"})] == ["107", "57", "7"]
    assert found(tags={"user": "u7", "request": "8"}) == []
    if has_tag_hashes:
        assert found(limit=40)[-1] == ("82", {"request": "82", "user": "u32"})
        past.damage(segments[0])
        assert found(tags={"request": "70"}) == [("70", {"request": "70", "user": "u20"})]


def test_groups_that_are_not_listed_are_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (write_groups, write_series):
        monkeypatch.setattr(module, "MAX_ACTIVE", 60)
    past, rng = routine(tmp_path, 1), random.Random(1)
    for _ in range(500):
        past.later_ms += rng.choice((-1000, 0, 30_000))
        write(past, rng.randrange(4), *[put_row(1, 1)] * rng.choice((1, 1, 1, 2)))
    past.ship()
    source = source_of({"vault": past.access})
    modes = ({}, {"largest": True}, {"is_each": True}, {"is_each": True, "largest": True})
    requests = [FindWrites(filter=WritesFilter(**EVER, limit=40, **mode), source=source) for mode in modes]
    expected = [find_writes(request, NullPipe()) for request in requests]
    add_vault_filters(past.vault)
    assert [find_writes(request, NullPipe()) for request in requests] == expected
    assert all(report.more > 200 for report in expected)


@pytest.mark.slow
def test_summarized_segments_are_not_read(tmp_path: Path) -> None:
    past = routine(tmp_path, 90)
    older, _, newer = past.ship((1, 30), (31, 60), (61, 90))
    add_vault_filters(past.vault)
    for name in (older, newer):
        past.damage(name)
    source = source_of({"vault": past.access})
    [line] = find_writes(FindWrites(filter=WritesFilter(**EVER, folds=True), source=source), NullPipe()).writes
    assert (line.query, line.changed, line.addresses) == ("2..90:all", 89, 4)
    activity = FindActivity(from_ms=0, to_ms=120_000, step_ms=60_000, source=source)
    assert find_activity(activity, NullPipe()).written == [58, 31]
    found = read_histories(tmp_path, None, QueryId(40, last=44), vault=past.access).events["targets"]
    assert found["before"] == {"rows": 38, "time": second(2), "until": second(39), "searched_to": None}
    assert (found["between"], found["after"]["rows"], found["after"]["searched_to"]) == (3, 46, None)


@pytest.mark.slow
def test_undo_of_a_rare_user_is_that_of_a_full_scan(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(summary_reader, "BATCH_RECORDS", 1)
    past = routine(tmp_path, 20)
    for others in ([], [PutSystem("notes", "unsummarized", {})], []):
        past.marks = OriginMarks()
        past.by(WritingQuery("job", "10.0.0.9", "fix"), put_row(1, 1), *others)
        past.write(put_row(1, 2))
        for key in range(20):
            write(past, 1, put_row(1, key))
    past.ship(*((first, min(first + 9, past.last_index)) for first in range(1, past.last_index, 10)))
    request = partial(read_histories, tmp_path, None, vault=past.access, user="job", from_ms=30_000, to_ms=50_000)
    expected = request().events["targets"]
    add_vault_filters(past.vault)
    assert request().events["targets"] == expected
    assert (expected["before"]["rows"], expected["changes"], expected["after"]["rows"]) == (1, 1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_more_loops_than_are_listed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """They overlap, and cross midnight."""
    monkeypatch.setattr(largest_groups, "MIN_LOOP_ROWS", 10)
    monkeypatch.setattr(largest_groups, "MAX_LISTED", 4)
    past, rng = routine(tmp_path, 1), random.Random(seed)
    past.later_ms += largest_groups.DAY_MS - 150_000
    for _ in range(600):
        past.later_ms -= 600
        past.marks = OriginMarks()
        past.by(WritingQuery("app", "", f"loop {rng.randrange(5)}"), put_row(1, 1))
    past.ship()
    source = source_of({"vault": past.access})
    request = FindActivity(from_ms=0, to_ms=2 * largest_groups.DAY_MS, step_ms=3_600_000, source=source)
    expected = find_activity(request, NullPipe())
    add_vault_filters(past.vault)
    assert find_activity(request, NullPipe()) == expected
    assert len(expected.large) == 4


@pytest.mark.slow
def test_undo_says_where_its_search_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    past = routine(tmp_path, 90)
    log = past.own_log(31, checkpoints=[30])
    for archived_index, searched_to in ((31, None), (30, second(31))):
        before = read_histories(tmp_path, log, QueryId(40), archived_index=archived_index).events["targets"]["before"]
        assert (before["rows"], before["searched_to"]) == (9, searched_to)
    past.image(30)
    past.damage(past.ship((1, 30), (31, 90))[0])
    monkeypatch.setattr("rewinddb.model.log.origin.WINDOW_ENTRIES", 1)
    found = read_histories(tmp_path, None, QueryId(40), vault=past.access).events["targets"]
    assert (found["before"]["searched_to"], found["after"]["searched_to"]) == (second(40), None)


@pytest.mark.slow
@pytest.mark.parametrize("pause_ms", [0, 1 << 31])
def test_log_is_read_if_its_summary_is_unusable(tmp_path: Path, pause_ms: int) -> None:
    """Either the records are malformed, or a pause is too long for them."""
    past = routine(tmp_path, 9)
    past.later_ms += pause_ms
    write(past, 1, put_row(1, 1))
    past.ship()
    request = FindWrites(filter=WritesFilter(**EVER), source=source_of({"vault": past.access}))
    expected = find_writes(request, NullPipe())
    _, name = add_vault_filters(past.vault)
    if not pause_ms:
        content = msgspec.msgpack.decode(past.vault.get(name))
        content[-1][-2][2] = b"no records"
        past.vault.delete(name)
        past.vault.put(name, msgspec.msgpack.encode(content))
    assert find_writes(request, NullPipe()) == expected


def as_of_release_0_8(found: KeyFilter) -> KeyFilter:
    return msgspec.structs.replace(found, queries=None, unused=[0, 1, b"records", [], ["text"], []])


@pytest.mark.slow
def test_log_is_read_in_place_of_summaries_of_release_0_8(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    past, describe = routine(tmp_path, 90), key_filters.describe_entries
    past.ship((1, 30), (31, 90))
    request = FindWrites(filter=WritesFilter(**EVER), source=source_of({"vault": past.access}))
    expected = find_writes(request, NullPipe())
    monkeypatch.setattr(key_filters, "describe_entries", lambda *arguments: as_of_release_0_8(describe(*arguments)))
    add_vault_filters(past.vault)
    assert find_writes(request, NullPipe()) == expected


def test_filters_of_an_earlier_release_get_summaries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = routine(tmp_path, 90).own_log()
    with monkeypatch.context() as earlier:
        earlier.setattr(query_summaries.QueryRecorder, "finish", lambda recorder: None)
        last = add_local_filters(log)
    assert list(LocalLog(log_info(log)).summaries(1, 90)) == [[]]
    add_local_filters(log)
    [filters] = LocalLog(log_info(log)).summaries(1, 90)
    assert sum(one.queries.count for one in filters) == last > 50
