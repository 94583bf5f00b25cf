"""Updates of system documents lose neither concurrent changes nor the fields of other versions."""

import pytest
from msgspec import UNSET, UnsetType

from rewinddb.model.documents import Collection, Document, Number, put_effect, replace, to_datum
from rewinddb.model.errors import NotLeader
from rewinddb.server.jobs.documents import EVENT_LOG, MAX_LOG_ROWS, Timestamp, ignore_logged_failure, time_at
from tests.server.jobs.kit import LateLog


class Part(Document, frozen=True, kw_only=True):
    name: str
    is_done: bool = False


class Thing(Document, frozen=True, kw_only=True):
    url: str
    pause: bool = False
    count: Number = 0
    added: Timestamp | None = None
    note: str | UnsetType = UNSET
    parts: list[Part] = []
    by_name: dict[str, Part] = {}


THINGS = Collection("things", Thing)


def log_with(**stored):
    log = LateLog()
    log.apply(put_effect("things", "t", {"url": "a", **stored}))
    return log


def set_fields(log, **fields):
    log.documents.update(THINGS, "t", lambda thing: replace(thing, **fields)).addErrback(ignore_logged_failure)


def test_concurrent_updates_are_all_kept():
    log = log_with()
    set_fields(log, pause=True)
    for _ in range(3):
        log.documents.update(THINGS, "t", lambda thing: replace(thing, count=thing.count + 1))
    assert log.stored(THINGS) == {"t": {"url": "a", "pause": True, "count": 3}}


def test_update_back_to_the_applied_value_is_not_skipped():
    log = log_with(pause=False)
    set_fields(log, pause=True)
    set_fields(log, pause=False)
    assert log.stored(THINGS) == {"t": {"url": "a", "pause": False}}


def test_update_does_not_recreate_a_document_that_is_being_deleted():
    log = log_with()
    log.documents.change(lambda catalog: [THINGS.delete("t")])
    set_fields(log, pause=True)
    assert log.stored(THINGS) == {}


def test_failed_proposal_releases_the_lock():
    log = log_with()
    set_fields(log, pause=True)
    set_fields(log, url="b")
    log.in_flight.pop()[1].errback(NotLeader("stepped down"))
    assert log.stored(THINGS) == {"t": {"url": "b"}}


@pytest.mark.slow
def test_unchanged_updates_propose_nothing_and_do_not_overflow_the_stack():
    log = log_with()
    for _ in range(2000):
        set_fields(log, pause=True)
    assert log.stored(THINGS) == {"t": {"url": "a", "pause": True}}
    assert log.proposals == 1


A, B = {"name": "a", "future": 1}, {"name": "b", "future": 2}


@pytest.mark.parametrize(
    ("stored", "changes", "expected"),
    [
        ({"future": [1]}, {"pause": True}, {"future": [1], "pause": True}),
        ({"note": "x"}, {"note": UNSET}, {}),
        ({}, {"note": "x"}, {"note": "x"}),
        ({"parts": [A, B]}, {"count": 1}, {"parts": [A, B], "count": 1}),
        (
            {"parts": [A, B]},
            {"parts": [Part(name="a", is_done=True), Part(name="b")]},
            {"parts": [{**A, "is_done": True}, B]},
        ),
        ({"parts": [A, B]}, {"parts": [Part(name="b")]}, {"parts": [B]}),
        ({"by_name": {"a": A, "b": B}}, {"by_name": {"b": Part(name="b")}}, {"by_name": {"b": B}}),
    ],
)
def test_update_changes_only_what_differs(stored, changes, expected):
    log = log_with(**stored)
    set_fields(log, **changes)
    assert log.stored(THINGS) == {"t": {"url": "a", **expected}}


@pytest.mark.parametrize("time_ms", [0, 5000, 1_700_000_000_123])
def test_timestamp_is_stored_as_a_reql_time(time_ms):
    assert repr(to_datum(Timestamp.at(time_ms))) == repr(time_at(time_ms))
    assert log_with(added=time_at(time_ms)).all(THINGS)["t"].added == Timestamp.at(time_ms)


def test_cached_documents_follow_the_catalog():
    first, second = log_with(count=1), log_with(count=2)
    assert [log.all(THINGS)["t"].count for log in (first, second, first)] == [1, 2, 1]
    set_fields(first, count=3)
    first.apply_all()
    assert first.documents.get(THINGS, "t").count == 3


@pytest.mark.slow
def test_event_log_is_bounded_and_drops_future_rows_first():
    log = LateLog()
    log.now_ms += 10**9
    log.apply(*log.documents.log_event("ahead", "", {}))
    log.now_ms -= 10**9
    for number in range(MAX_LOG_ROWS + 1):
        log.now_ms += 1
        log.apply(*log.documents.log_event("event", str(number), {}))
    messages = [row["message"] for _, row in sorted(log.catalog.documents(EVENT_LOG).items())]
    assert messages == [str(number) for number in range(1, MAX_LOG_ROWS + 1)]
