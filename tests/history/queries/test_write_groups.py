"""For any filter, undoing a group's query ID targets exactly the writes that the group counts."""

import random
from collections import Counter

import pytest

from rewinddb.backup.recovery.reading.history import vault_history
from rewinddb.backup.recovery.reading.row_writes import write_position
from rewinddb.history.queries import write_folding, write_groups, write_search
from rewinddb.history.queries.undo_targets import UndoFilter, UndoTargets
from rewinddb.history.queries.write_search import WriteSearch, WritesFilter
from rewinddb.model.log.origin import QueryId, WritingQuery
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import as_json
from tests.backup.scripted_history import RecordingPipe, ScriptedHistory, ignore_progress, put_row

ENTRIES = 40


def write_history(past: ScriptedHistory, rng: random.Random) -> dict[int, tuple[int, int, int, str]]:
    """Queries of two users that share entries, pause and resume. Returns position -> (time, table, row, user)."""
    writes, running = {}, []
    addresses, texts = rng.choice([["::1"], ["::1", "::2", "::3"]]), rng.choice(["a", "aaab", "aaaaabcdefgh"])
    for _ in range(ENTRIES):
        past.later_ms += rng.choice([0] * 9 + [70_000])
        log_index, effects, found = past.last_index + 1, [], []
        is_shared = rng.random() < 0.7
        for _ in range(rng.randint(1, 3) if is_shared else 1):
            if running and rng.random() < 0.3:
                query = running.pop(rng.randrange(len(running)))
            else:
                query = WritingQuery(rng.choice(["anna", "anna", "bob"]), rng.choice(addresses), rng.choice(texts))
            rows = [(rng.randint(1, 2), rng.randint(1, 3)) for _ in range(1 if is_shared else 3)]
            mark = past.marks.mark(query, 0)
            query.began(log_index, len(effects))
            effects += [(*put_row(*rows[0]), mark), *(put_row(*row) for row in rows[1:])]
            found += [(*row, query) for row in rows]
        past.write(*effects)
        running += dict.fromkeys(query for *_, query in found if rng.random() < 0.3)
        for at, (table_id, row, query) in enumerate(found):
            writes[write_position(log_index, at)] = (past.times[-1], table_id, row, query.client[0])
    return writes


@pytest.mark.parametrize("folds", [False, True])
@pytest.mark.parametrize("seed", range(10))
def test_id_covers_exactly_the_writes_of_its_group(tmp_path, monkeypatch, seed, folds):
    rng, past = random.Random(seed), ScriptedHistory(tmp_path)
    monkeypatch.setattr(write_search, "LOOKAHEAD_ENTRIES", rng.choice([3, ENTRIES]))
    monkeypatch.setattr(write_groups, "MAX_ACTIVE", rng.choice([2, 1000]))
    monkeypatch.setattr(write_folding, "MAX_ADDRESSES", rng.choice([1, 1000]))
    monkeypatch.setattr(write_search, "MIN_LARGEST_ROWS", 1)
    past.image(1)
    writes = write_history(past, rng)
    past.ship()
    spans, times = vault_history(past.vault).spans(), sorted(write[0] for write in writes.values())
    for table, key in ((None, None), (1, None), (1, 2)):
        low, high = rng.choice([0, *rng.sample(times[:30], 1)]), rng.choice([times[-1], *rng.sample(times[30:], 1)])
        selected = WritesFilter(
            low,
            high,
            [TableName("shop", "orders")] if table else (),
            key=key and primary_key_bytes(key),
            is_each=not folds and rng.random() < 0.2,
            folds=folds,
            limit=rng.choice([3, 1000, 1000]),
        )
        listing = WriteSearch(selected)
        listing.read(spans, RecordingPipe())
        found, targeted = as_json(listing.report()), []
        for line in found["writes"]:
            targets = UndoTargets(UndoFilter((QueryId.parse(line["query"]),)), ())
            targets.read(spans, past.last_index, ignore_progress)
            assert len(targets.positions) == line["changed"], line
            assert {writes[place][3] for place in targets.positions} == {line["user"]}
            targeted += targets.positions
            if "largest" in line and not found["more"]:
                largest = UndoTargets(UndoFilter((QueryId.parse(line["largest"]["query"]),)), ())
                largest.read(spans, past.last_index, ignore_progress)
                assert len(largest.positions) == line["largest"]["rows"] >= line["changed"] / line["queries"]
        lines_by_shape = Counter((line["user"], line["text"]) for line in found["writes"])
        assert not folds or max(lines_by_shape.values(), default=0) <= write_folding.MAX_GROUPS
        shown = [
            place
            for place, (time_ms, table_id, row, _) in writes.items()
            if low <= time_ms <= high and table in (None, table_id) and key in (None, row)
        ]
        assert len(set(targeted)) == len(targeted) and set(targeted) <= set(shown)
        assert found["more"] or sorted(targeted) == shown


def test_period_narrows_an_id_and_reports_a_query_that_it_divides(tmp_path):
    past, query = ScriptedHistory(tmp_path), WritingQuery("anna", "::1", "update")
    past.image(1)
    for row in range(3):
        mark = past.marks.mark(query, 0)
        query.began(past.last_index + 1, 0)
        past.write((*put_row(1, row), mark))
    past.ship()
    name, times = QueryId(query.entry), past.times[-3:]
    for first, last in ((0, 2), (0, 1), (1, 2), (1, 1)):
        targets = UndoTargets(UndoFilter((name,), from_ms=times[first], to_ms=times[last]), ())
        targets.read(vault_history(past.vault).spans(), past.last_index, ignore_progress)
        assert list(targets.positions) == [write_position(name.entry + at, 0) for at in range(first, last + 1)]
        assert targets.summary(past.last_index).divided == ([] if last - first == 2 else [str(name)])
