"""`LogState`: the valid entries and terms after a sequence of records, and rejection of inconsistent ones."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import Corrupt
from rewinddb.wal.log_state import EntryMap, LogState, TermRuns
from rewinddb.wal.record import Kind, Record


def charted(*records):
    log_state = LogState()
    for number, record in enumerate(records):
        log_state.add_record(record, 1, number * 100)
    return log_state


HEAD = Record(Kind.SEGMENT, 0, 0)


@pytest.mark.parametrize(
    "records",
    [
        [HEAD, Record(Kind.ENTRY, 1, 2)],
        [HEAD, Record(Kind.ENTRY, 1, 1), Record(Kind.ENTRY, 1, 1)],
        [HEAD, Record(Kind.ENTRY, 2, 1), Record(Kind.ENTRY, 1, 2)],
        [HEAD, Record(Kind.ENTRY, 1, 1), Record(Kind.SEGMENT, 1, 2)],
        [HEAD, Record(Kind.ENTRY, 1, 1), Record(Kind.SEGMENT, 2, 1)],
        [HEAD, Record(Kind.TRUNCATE, 0, 1)],
        [HEAD, Record(9, 0, 1)],
    ],
)
def test_inconsistent_record_is_rejected(records):
    with pytest.raises(Corrupt):
        charted(*records)


def test_a_log_may_begin_with_any_segment():
    log_state = charted(Record(Kind.SEGMENT, 3, 70), Record(Kind.ENTRY, 4, 71))
    assert (log_state.first_index, log_state.last_index, log_state.last_term) == (71, 71, 4)
    assert (log_state.terms.term(70), log_state.terms.term(71)) == (3, 4)


def test_truncation_before_first_segment_moves_start():
    log_state = charted(Record(Kind.SEGMENT, 3, 70), Record(Kind.TRUNCATE, 2, 60), Record(Kind.ENTRY, 4, 61))
    assert (log_state.first_index, log_state.last_index, log_state.terms.term(60), log_state.terms.term(61)) == (
        61,
        61,
        2,
        4,
    )


def test_truncation_drops_conf_change_indexes():
    changes = [Record(Kind.CONF_ENTRY, 1, index) for index in (1, 2, 3)]
    assert charted(HEAD, *changes, Record(Kind.TRUNCATE, 1, 2)).conf_change_indexes == [1, 2]


def test_a_repeated_configuration_is_kept_once():
    log_state = charted(
        HEAD,
        Record(Kind.CONF_STATE, 0, 4, b"a"),
        Record(Kind.CONF_STATE, 0, 8, b"b"),
        Record(Kind.CONF_STATE, 0, 8, b"b"),
    )
    assert [(record.log_index, record.payload) for record in log_state.conf_states] == [(4, b"a"), (8, b"b")]


@given(st.lists(st.tuples(st.integers(1, 9), st.integers(0, 2), st.integers(0, 5)), max_size=12), st.integers(0, 40))
def test_terms_follow_truncation_and_release(steps, released):
    runs, terms, raft_term = TermRuns(0, 0), [0], 0
    for count, newer, back in steps:
        if back:
            keep = max(len(terms) - 1 - back, 0)
            runs.truncate_after(keep)
            del terms[keep + 1 :]
        raft_term += newer
        for _ in range(count):
            terms.append(raft_term)
            runs.note(len(terms) - 1, raft_term)
    released = min(released, len(terms) - 1)
    runs.release_before(released)
    assert [runs.term(index) for index in range(released, len(terms))] == terms[released:]
    assert runs.last_term == terms[-1]


def test_small_entries_share_an_anchor():
    """Otherwise the index of a long log would use much memory."""
    entry_map = EntryMap()
    for index in range(100_000):
        entry_map.note(index, 1, index * 100)
    assert 100 < len(entry_map.anchors(0, 100_000)) < 1000


def test_the_first_entry_after_a_truncation_is_always_an_anchor():
    entry_map = EntryMap()
    for index in range(1, 10):
        entry_map.note(index, 1, index * 10)
    entry_map.truncate_after(5)
    entry_map.release_before(1)  # also if a release comes between them
    entry_map.note(6, 1, 200)
    entry_map.note(7, 2, 0)
    assert [(anchor.log_index, anchor.segment, anchor.offset) for anchor in entry_map.anchors(1, 9)] == [
        (1, 1, 10),
        (6, 1, 200),
        (7, 2, 0),
    ]
    assert [anchor.log_index for anchor in entry_map.anchors(6, 9)] == [6, 7]
    entry_map.release_before(2)
    assert [anchor.log_index for anchor in entry_map.anchors(1, 9)] == [7]


@pytest.mark.parametrize("seed", range(10))
def test_state_matches_list_model(seed):
    rng, log_state = random.Random(seed), charted(Record(Kind.SEGMENT, 1, 20))
    before, entries, places, raft_term = Record(Kind.SEGMENT, 1, 20), [], {}, 1
    for place in range(1, 80):
        last, what = [before, *entries][-1], rng.random()
        raft_term += rng.random() < 0.3
        if what < 0.7:
            record = Record(rng.choice([Kind.ENTRY, Kind.CONF_ENTRY, Kind.CONF_ENTRY_V2]), raft_term, last[2] + 1)
            entries.append(record)
            places[record.log_index] = (record.log_index, place, 40)
        elif what < 0.9:
            del entries[rng.randint(0, len(entries)) :]
            record = [before, *entries][-1]._replace(kind=Kind.TRUNCATE)
        else:  # a snapshot, or a truncation into a released segment
            kind, step = rng.choice([(Kind.RESTART, 0), (Kind.RESTART, 5), (Kind.TRUNCATE, -1)])
            before = record = Record(kind, raft_term, before.log_index + step)
            entries = []
        log_state.add_record(record, place, 40)  # each in a segment of its own, so each entry is an anchor
        known = [before, *entries]
        assert (log_state.first_index, log_state.last_index) == (before.log_index + 1, known[-1].log_index)
        assert log_state.last_term == log_state.terms.last_term == known[-1].raft_term
        assert [log_state.terms.term(each.log_index) for each in known] == [each.raft_term for each in known]
        assert log_state.conf_change_indexes == [each.log_index for each in entries if each.kind != Kind.ENTRY]
        assert log_state.map.anchors(0, 100) == [places[each.log_index] for each in entries]


def test_newest_hard_state_and_configuration_win():
    votes = [Record(Kind.HARD_STATE, raft_term, 0) for raft_term in (1, 2)]
    members = [Record(Kind.CONF_STATE, 0, index) for index in (2, 4, 8, 3)]
    log_state = charted(HEAD, *votes, *members)
    assert (log_state.hard_state, log_state.conf_states) == (votes[1], [members[0], members[3]])
    new = charted()
    assert (new.first_index, new.last_index, new.last_term, new.terms.runs(0, 9)) == (1, 0, 0, [(0, 0)])


def test_term_runs_cover_exactly_the_range():
    runs = TermRuns(2, 1)
    for index, raft_term in enumerate([1, 1, 3, 3, 4, 7], 3):
        runs.note(index, raft_term)
    assert runs.runs(0, 100) == runs.runs(4, 8) == [(2, 1), (5, 3), (7, 4), (8, 7)]
    assert (runs.runs(5, 7), runs.runs(6, 6), runs.runs(8, 9)) == ([(5, 3), (7, 4)], [(5, 3)], [(8, 7)])
    runs.release_before(6)
    assert runs.runs(0, 100) == [(6, 3), (7, 4), (8, 7)]
    runs.truncate_after(0)
    assert runs.runs(0, 100) == [(6, 3)]
    runs.restart(50, 9)
    assert runs.runs(0, 100) == [(50, 9)]


def test_a_read_begins_at_the_nearest_anchor():
    entry_map = EntryMap()
    for index in range(1, 10):  # anchors at 1, 3, 5, 7 and 9
        entry_map.note(index, 1, 1_000_000 + index * 20_000)
    found = [[anchor.log_index for anchor in entry_map.anchors(low, 2)] for low in (0, 1, 2, 3, 6, 9, 50)]
    assert found == [[1, 3], [1, 3], [1, 3], [3, 5], [5, 7], [9], [9]]
