"""Reading the histories of the rows that an undo targets."""

import sys
from itertools import product
from typing import Any

import pytest

from rewinddb.backup.recovery.reading import key_sorter, row_versions, spill
from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.recovery.reading.image_rows import VaultRows
from rewinddb.backup.recovery.reading.key_sorter import ITEM_BYTES, KeySorter
from rewinddb.backup.recovery.reading.local_log import LogSegmentReleased
from rewinddb.backup.recovery.reading.restore_plan import DamagedImage
from rewinddb.history.queries import row_histories, undo_targets
from rewinddb.history.queries.undo_targets import NotInLog
from rewinddb.history.rules.undo_rules import RowHistory
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Effect, Kind
from rewinddb.model.log.origin import WritingQuery, catalog_mark
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import read_row_histories
from tests.backup.scripted_history import RecordingPipe, ScriptedHistory, delete_row, put_row, row_of
from tests.backup.vault_kit import OfflineVault
from tests.disk_kit import leave_free_bytes
from tests.history.queries.kit import ANNA, BOB, Reader, Server, changes_something, history_from, read


def one_write(before: bytes, after: bytes) -> RowHistory:
    return history_from(before, [(after, True)])


def name_of(query: WritingQuery) -> str:
    return f"{query.entry}.{query.position}"


@pytest.mark.slow
@pytest.mark.parametrize("memory_bytes", [1000, 1 << 20])
@pytest.mark.parametrize("seed", range(3))
def test_histories_match_model(tmp_path, monkeypatch, seed, memory_bytes):
    monkeypatch.setattr(key_sorter, "MEMORY_BYTES", memory_bytes)
    monkeypatch.setattr(row_histories, "CHUNK_ROWS", 3)
    monkeypatch.setattr(row_versions, "BATCH_WRITES", 2)
    vault = OfflineVault(f"file://{tmp_path}/vault")
    server = Server(tmp_path, seed)
    queries = [WritingQuery(*who, f"query {number}") for number in range(6) for who in (ANNA, BOB)]
    for step in range(120):
        if step == 40:
            server.image(vault)
            late = server.last_index + 1
        writers = server.rng.sample([*queries[step // 15 :][:4], None], 2)
        server.entry(*((query, server.some_rows()) for query in writers))
    server.ship(vault)
    whole = server.own_log(tmp_path / "log")
    begun = [query for query in queries if query.entry]
    for query in begun:
        assert read(tmp_path, whole, name_of(query)).rows == server.expected(query)
    assert read(tmp_path, whole, *map(name_of, begun[:3])).rows == server.expected(*begun[:3])
    of_bob = {"user": "bob", "address": None, "from_ms": 0, "to_ms": 1 << 40}
    assert read(tmp_path, whole, **of_bob).rows == server.expected(*(one for one in queries if one.client == BOB))
    since_image = next(query for query in begun if query.entry > late)
    found = read(
        tmp_path,
        server.own_log(tmp_path / "late", late),
        name_of(since_image),
        vault={"name": "main", "url": vault.url},
    )
    assert found.rows == server.expected(since_image)
    server.close()


@pytest.fixture
def server(tmp_path):
    """Table 1 has rows 0 to 9. Anna overwrites them in two entries, and Bob writes in between."""
    server = Server(tmp_path)
    server.entry((None, [put(number, 0) for number in range(10)]))
    server.wrong = WritingQuery(*ANNA, "wrong")
    server.entry((server.wrong, [put(number, 1) for number in range(5)]))
    server.entry((WritingQuery(*BOB, "one"), [put(7, 5)]), (WritingQuery(*BOB, "other"), [put(3, 5)]))
    server.entry((server.wrong, [put(number, 1) for number in range(5, 10)]))
    yield server
    server.close()


def put(number: int, value: int) -> Effect:
    return (PUT_ROW, 1, primary_key_bytes(number), b'{"id":%d,"n":%d}' % (number, value))


def test_summary_names_origin_and_tables(server, tmp_path):
    log = server.own_log(tmp_path / "log")
    reported = read(tmp_path, log, name_of(server.wrong)).events["targets"]
    times = {"time": "1970-01-01T00:00:05.000Z", "until": "1970-01-01T00:00:07.000Z"}
    who = {"user": "anna", "address": "10.0.0.1", "text": "wrong"}
    assert reported["queries"] == [{"query": "5", **times, **who, "queries": 1, "rows": 10}]
    assert (reported["changes"], reported["more_queries"]) == (10, 0)
    assert reported["tables"] == {
        "1": {"uuid": "t1", "database_uuid": "d", "name": ["shop", "table1"], "primary_key": "id", "first_index": 5}
    }


def test_range_covers_queries_of_one_origin(server, tmp_path):
    single = [WritingQuery(*BOB, "single") for _ in range(5)]
    for number, query in enumerate(single):
        server.entry((WritingQuery(*ANNA, "single"), [put(number, 8)]), (query, [put(number + 1, 9)]))
    name = f"{single[1].entry}.1..{single[3].entry}"
    found = read(tmp_path, server.own_log(tmp_path / "log"), name)
    assert found.rows == server.expected(*single[1:4])
    [reported] = found.events["targets"]["queries"]
    assert (reported["query"], reported["queries"], reported["rows"]) == (name, 3, 3)


def test_resume_skips_processed_rows(server, tmp_path):
    log, all_rows = server.own_log(tmp_path / "log"), server.expected(server.wrong)
    left = read(tmp_path, log, name_of(server.wrong), done=[1, primary_key_bytes(6).hex()]).rows
    assert left == {name: changes for name, changes in all_rows.items() if name[1] > primary_key_bytes(6)}
    assert len(left) == 3


def test_many_writes_are_streamed_into_one_run(server, tmp_path, monkeypatch):
    monkeypatch.setattr(row_versions, "BATCH_BYTES", 5 * ITEM_BYTES)
    for value in range(200):
        server.entry((None, [put(0, value)]))
    found = read(tmp_path, server.own_log(tmp_path / "log"), name_of(server.wrong)).rows
    assert found == server.expected(server.wrong) and len(found[1, primary_key_bytes(0)].runs) == 2


def test_packed_rows_count_as_earlier_version(server, tmp_path):
    rows = {primary_key_bytes(20): b'{"id":20,"n":1}'}
    server.write((PUT_ROWS, 1, pack_rows(list(rows), list(rows.values()))))
    query = WritingQuery(*ANNA, "late")
    server.entry((query, [put(20, 2)]))
    found = read(tmp_path, server.own_log(tmp_path / "log"), name_of(query)).rows
    assert found == {(1, primary_key_bytes(20)): one_write(b'{"id":20,"n":1}', b'{"id":20,"n":2}')}


def test_rows_after_catalog_change_in_same_entry(server, tmp_path):
    query = WritingQuery(*ANNA, "late")
    mark = server.marks.mark(query, 0)
    query.began(server.last_index + 1, 1)
    server.write((int(Kind.PUT_SYSTEM), "notes", "a", {}), (*put(1, 9), mark), put(2, 9))
    found = read(tmp_path, server.own_log(tmp_path / "log"), name_of(query)).rows
    assert {key: [run.after for run in changes.runs] for (_, key), changes in found.items()} == {
        primary_key_bytes(number): [b'{"id":%d,"n":9}' % number] for number in (1, 2)
    }


def test_origin_defined_before_image_is_known(server, tmp_path):
    """Marks refer to an origin that an earlier entry defined, which a base backup does not hold."""
    vault, carl = OfflineVault(f"file://{tmp_path}/vault"), ("carl", "10.0.0.3")
    server.image(vault)
    server.entry((WritingQuery(*carl, "early"), [put(1, 6)]))
    late = server.image(vault) and server.last_index + 1
    query = WritingQuery(*carl, "late")
    server.entry((query, [put(2, 6)]))
    server.ship(vault)
    span = {"user": "carl", "from_ms": server.time_ms(late), "to_ms": server.time_ms(late)}
    place = {"name": "main", "url": vault.url}
    assert read(tmp_path, server.own_log(tmp_path / "log", late), vault=place, **span).rows == server.expected(query)


def test_no_matching_writes(server, tmp_path):
    found = read(tmp_path, server.own_log(tmp_path / "log"), user="carl", to_ms=1 << 40)
    assert (found.events["targets"]["queries"], found.rows) == ([], {})


def test_unlisted_queries_are_counted_and_targeted(server, tmp_path, monkeypatch):
    monkeypatch.setattr(undo_targets, "MAX_SUMMARIES", 3)
    queries = [WritingQuery(*BOB, f"query {number}") for number in range(8)]
    for number, query in enumerate(queries):
        server.entry((query, [put(number, 9)]))
    since = {"user": "bob", "from_ms": server.time_ms(queries[0].entry), "to_ms": 1 << 40}
    found = read(tmp_path, server.own_log(tmp_path / "log"), **since)
    reported = found.events["targets"]
    assert (len(reported["queries"]), reported["more_queries"], reported["changes"]) == (3, 5, 8)
    assert found.rows == server.expected(*queries)


def test_released_log_is_an_error(server, tmp_path):
    log = server.own_log(tmp_path / "log")
    known = {"first_index": 1, "terms": [(1, 1)]}
    assert read(tmp_path, {**log, **known}, name_of(server.wrong)).rows == server.expected(server.wrong)
    with pytest.raises(LogSegmentReleased, match=f"entry {server.last_index + 1}"):
        read(tmp_path, {**log, **known, "last_index": server.last_index + 3}, name_of(server.wrong))
    for file in (tmp_path / "log").glob("*.wal"):
        file.unlink()
    with pytest.raises(LogSegmentReleased):
        read(tmp_path, {**log, **known}, name_of(server.wrong))


def test_unknown_query_is_an_error(server, tmp_path):
    log = server.own_log(tmp_path / "log")
    with pytest.raises(NotInLog, match=r"Query 5\.1"):
        read(tmp_path, log, name_of(server.wrong), "5.1")


def test_table_drop_cannot_be_undone(server, tmp_path):
    drop = WritingQuery(*ANNA, "drop")
    index = server.write(catalog_mark(drop), (int(Kind.DROP_TABLE), 2))
    with pytest.raises(NotInLog, match=f"{index} did not write rows") as error:
        read(tmp_path, server.own_log(tmp_path / "log"), index)
    assert "undrop" in error.value.hint


def test_earlier_rows_come_from_checkpoint(server, tmp_path):
    """There is no vault, and the entries that created the table have been released."""
    checkpoint = Checkpoint(server.last_index, 1, server.time_ms(server.last_index))
    (tmp_path / "kept").mkdir()
    server.machine.checkpoint(tmp_path / "kept" / checkpoint.name)
    query = WritingQuery(*ANNA, "late")
    server.entry((query, [put(number, 9) for number in range(12)]), (WritingQuery(*BOB, "other"), [put(3, 5)]))
    log = server.own_log(tmp_path / "log", checkpoint.log_index + 1)
    with pytest.raises(NotInLog, match="rows before"):
        read(tmp_path, log, name_of(query))
    log["checkpoints"] = {"folder": str(tmp_path / "kept"), "names": [checkpoint.name]}
    found = read(tmp_path, log, name_of(query)).rows
    assert len(found) == 12 and found == server.expected(query)


def test_unknown_earlier_rows_are_an_error(server, tmp_path):
    """A log that begins with the query, and no vault."""
    with pytest.raises(NotInLog, match="before query 5"):
        read(tmp_path, server.own_log(tmp_path / "log", 5), name_of(server.wrong))


def test_gap_after_query_is_an_error(server, tmp_path):
    vault = OfflineVault(f"file://{tmp_path}/vault")
    server.image(vault)
    query = WritingQuery(*ANNA, "late")
    server.entry((query, [put(1, 9)]))
    server.ship(vault)
    for value in range(5):
        server.entry((None, [put(1, value)]))
    server.image(vault)
    server.entry((None, [put(2, 7)]))
    log = server.own_log(tmp_path / "log", server.last_index)
    with pytest.raises(NotInLog, match="gap"):
        read(tmp_path, log, name_of(query), vault={"name": "main", "url": vault.url})


def test_table_created_within_log_needs_no_image(server, tmp_path):
    """The first base backup is newer than the query, so it has the rows as the query left them."""
    vault, query = OfflineVault(f"file://{tmp_path}/vault"), WritingQuery(*ANNA, "insert")
    begin = server.write((int(Kind.CREATE_TABLE), 7, "t7", "d", "table7", "id", {}))
    server.entry((query, [(PUT_ROW, 7, primary_key_bytes(number), b'{"id":%d}' % number) for number in range(3)]))
    server.image(vault)
    server.entry((WritingQuery(*BOB, "other"), [put(1, 9)]))
    place = {"name": "main", "url": vault.url}
    found = read(tmp_path, server.own_log(tmp_path / "log", begin), name_of(query), vault=place).rows
    assert len(found) == 3 and found == server.expected(query)


def test_chunks_are_bounded(server, tmp_path, monkeypatch):
    """The server reverts a chunk without yielding to other writers."""
    log = server.own_log(tmp_path / "log")
    for limit, value, expected in (("CHUNK_ROWS", 4, [4, 4, 2]), ("CHUNK_BYTES", 180, [3, 3, 4])):
        with monkeypatch.context() as patched:
            patched.setattr(row_histories, limit, value)
            found = read(tmp_path, log, name_of(server.wrong))
        assert (found.chunks, found.rows) == (expected, server.expected(server.wrong))


@pytest.fixture
def small(tmp_path):
    return ScriptedHistory(tmp_path)


def read_small(small: ScriptedHistory, first: int, *queries: Any, **fields: Any) -> Reader:
    """Reads from the vault, and from the local log from an entry on."""
    return read(small.folder / "not yet", small.own_log(first), *queries, vault=small.access, **fields)


def test_every_order_of_targeted_and_other_writes(small):
    """Each row has another order. Half of the rows are in the base backup."""
    orders = list(product(product((None, 0, 1), (True, False)), repeat=3))
    rows = list(enumerate(product((None, 0), orders)))
    small.image(small.write(*(put_row(1, number) for number, (stood, _) in rows if stood is not None)))
    query = WritingQuery(*ANNA, "wrong")
    for step in range(3):
        for is_targeted in (True, False):
            values = [(number, order[step][0]) for number, (_, order) in rows if order[step][1] == is_targeted]
            effects = [
                delete_row(1, number) if value is None else put_row(1, number, value) for number, value in values
            ]
            small.by(query if is_targeted else WritingQuery(*BOB, "other"), *effects)
    small.ship()
    expected = {}
    for number, (stood, order) in rows:
        row = {None: None, 0: row_of(number, 0), 1: row_of(number, 1)}
        changes = history_from(row[stood], [(row[value], is_targeted) for value, is_targeted in order])
        if changes_something(changes):
            expected[1, primary_key_bytes(number)] = changes
    assert read_small(small, 3, query.entry).rows == expected


def test_time_filter_needs_complete_log(small):
    """The vault lacks the entries 5 and 6."""
    for _ in range(8):
        small.by(WritingQuery(*ANNA, "update"), put_row(1, small.last_index + 1))
        small.marks.begin_window()
    small.image(2)
    small.image(6)
    small.ship((3, 4), (7, 9))
    for from_ms in (1999, 2000, 5999):
        with pytest.raises(NotInLog, match=r"before 1970-01-01T00:00:06"):
            read_small(small, 9, user="anna", from_ms=from_ms, to_ms=9000)
    found = read_small(small, 9, user="anna", from_ms=6000, to_ms=8000)
    assert list(found.rows) == [(1, primary_key_bytes(number)) for number in (7, 8)]
    assert list(read_small(small, 9, 7).rows) == [(1, primary_key_bytes(7))], "the gap is before the query"


def test_query_right_after_image_uses_its_rows(small):
    """A truncated local log reaches the base backup, but has none of the rows."""
    small.fill(3).image(3)
    index = small.by(WritingQuery(*ANNA, "update"), put_row(1, 1, 9))
    small.ship((4, 4))
    assert read_small(small, 3, index).rows == {(1, primary_key_bytes(1)): one_write(row_of(1, 3), row_of(1, 9))}


def test_image_is_read_only_for_rows_missing_from_log(small):
    image = small.image(small.write(put_row(1, 1), put_row(1, 2)))
    small.damage(image.tables[0].blocks[0].name)
    small.write(put_row(1, 1, 1))
    reported, unmarked = (small.by(WritingQuery(*ANNA, "update"), put_row(1, number, 2)) for number in (1, 2))
    assert read_small(small, 3, reported).rows == {(1, primary_key_bytes(1)): one_write(row_of(1, 1), row_of(1, 2))}
    with pytest.raises(DamagedImage) as caught:
        read_small(small, 3, unmarked)
    assert caught.value.image == image.image


def test_batches_are_bounded(small, monkeypatch):
    small.image(1)
    index = small.by(WritingQuery(*ANNA, "insert"), *(put_row(1, number) for number in range(7)), put_row(2, 1))
    for limit, value in (("BATCH_WRITES", 3), ("BATCH_BYTES", 3 * (ITEM_BYTES + len(row_of(1))))):
        asked: list[int] = []
        with monkeypatch.context() as patched:
            patched.setattr(row_versions, limit, value)
            patched.setattr(
                VaultRows, "find", lambda rows, table, keys, keep, asked=asked: asked.append(len(keys)) or {}
            )
            assert read_small(small, 2, index).chunks == [7, 1]
        assert asked == [3, 3, 1, 1]
    monkeypatch.setattr(row_histories, "CHUNK_BYTES", 1)
    assert read_small(small, 2, index).chunks == [1] * 8


@pytest.mark.parametrize("is_deletion", [False, True])
def test_earlier_versions_of_large_rows_need_no_scratch_space(small, monkeypatch, is_deletion):
    monkeypatch.setattr(row_versions, "FIRST_BATCH_WRITES", 2)
    monkeypatch.setattr(row_versions, "BATCH_BYTES", 20_000)
    monkeypatch.setattr(spill, "MEMORY_BYTES", 10_000)
    rows = {primary_key_bytes(number): b'{"id":%d,"text":"%s"}' % (number, b"a" * 5000) for number in range(30)}
    written = {key: None if is_deletion else row.replace(b"a", b"b") for key, row in rows.items()}
    small.image(small.write(*((PUT_ROW, 1, key, row) for key, row in rows.items())))
    effects = [(PUT_ROW, 1, key, row) if row else (DELETE_ROW, 1, key) for key, row in written.items()]
    index = small.by(WritingQuery(*ANNA, "wrong"), *effects)
    leave_free_bytes(monkeypatch, 0)
    assert read_small(small, 3, index).rows == {(1, key): one_write(row, written[key]) for key, row in rows.items()}


def test_only_touched_rows_are_sorted(small, monkeypatch):
    monkeypatch.setattr(row_versions, "REPORTED_BYTES", 1)
    added, add = [], KeySorter.add
    monkeypatch.setattr(KeySorter, "add", lambda sorter, write: (added.append(write.key), add(sorter, write)))
    small.image(small.write())
    index = small.by(WritingQuery(*ANNA, "insert"), put_row(1, 1))
    small.write(put_row(1, 1, 5), put_row(2, 1), *(put_row(1, number) for number in range(2, 40)))
    small.fill(7)
    job = {
        "user": None,
        "address": None,
        "from_ms": 0,
        "to_ms": sys.maxsize,
        "done": None,
        "scratch": str(small.folder / "s"),
    }
    job |= {"queries": [str(index)], "vault": small.access, "log": small.own_log(3)}
    pipe = RecordingPipe()
    assert read_row_histories(job, pipe) is None
    assert added == 5 * [primary_key_bytes(1)]
    assert pipe.steps == [("rows", done, 5) for done in range(1, 6)]
    assert read_row_histories({**job, "queries": [], "user": "bob", "from_ms": 1000}, pipe) is None


def test_log_is_read_from_image_one_origin_window_before_query(small, monkeypatch):
    monkeypatch.setattr("rewinddb.model.log.origin.WINDOW_ENTRIES", 2)
    small.fill(3).by(WritingQuery(*ANNA, "update"), put_row(1, 1))
    small.fill(5).by(WritingQuery(*ANNA, "update"), put_row(1, 1))
    for index in (1, 3, 5):
        small.image(index)
    small.damage(small.ship((2, 3), (4, 6))[0])
    for found in (read_small(small, 6, 6), read_small(small, 6, user="anna", from_ms=6000, to_ms=6000)):
        assert found.events["targets"]["queries"][0]["user"] == "anna"
        assert found.rows == {(1, primary_key_bytes(1)): one_write(row_of(1, 5), row_of(1, 0))}
