"""Pieces are taken in their order, each once; what the child failed with comes after them."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.internet.task import Clock

from rewinddb.backup.past.handover import file_of
from rewinddb.model.errors import RewindError
from rewinddb.model.packed_rows import pack_rows, plain_rows
from rewinddb.server.backups.children import ChildFailed
from rewinddb.server.backups.job_queue import Job
from rewinddb.server.backups.restores.past_reader import WATCH_S, PastReader, ReceivedRows, RestorePorts
from rewinddb.server.backups.restores.writing import ReceivedChunk


class Script:
    """Fibers whose every wait lets the next thing happen."""

    def __init__(self, *events: Callable[[], None]) -> None:
        self.events = list(events)

    def wait_for(self, begin, timeout_s=None):
        told = []
        begin(told.append)
        while not told:
            self.events.pop(0)()


def piece(number: int) -> ReceivedChunk:
    rows = [b"row of %d" % number] * (number + 1)
    keys = [b"%d" % at for at in range(number + 1)]
    return ReceivedChunk(7, pack_rows(keys, rows), keys, rows, 10 * number)


def put(folder: Path, number: int) -> dict[str, object]:
    """As backup/past/handover does; something longer was there before."""
    _, packed, keys, rows, row_bytes = piece(number)
    plain = plain_rows(keys, rows)
    file_of(folder, number).write_bytes(packed + plain + b"of a piece before")
    sizes = {"bytes": row_bytes, "packed": len(packed), "plain": len(plain)}
    return {"event": "chunk", "number": number, "table_id": 7, **sizes}


def test_pieces_and_the_end(tmp_path: Path) -> None:
    counts: list[int] = []
    script = Script(lambda: arrivals.arrived(put(tmp_path, 2)), lambda: arrivals.ended())
    arrivals = ReceivedRows(tmp_path, script, counts.append)
    arrivals.arrived(put(tmp_path, 0))
    arrivals.arrived(put(tmp_path, 1))
    taken = [arrivals.next_chunk() for _ in range(3)]
    assert taken == [piece(number) for number in range(3)]
    assert counts == [1, 2, 3]
    assert arrivals.next_chunk() is None and arrivals.next_chunk() is None
    assert not script.events


def test_an_error_comes_when_all_that_arrived_is_taken(tmp_path: Path) -> None:
    arrivals = ReceivedRows(tmp_path, Script(), lambda count: None)
    arrivals.arrived(put(tmp_path, 0))
    arrivals.ended(RewindError("a block is damaged"))
    assert arrivals.next_chunk() == piece(0)
    for _ in range(2):
        with pytest.raises(RewindError, match="damaged"):
            arrivals.next_chunk()


def test_a_file_that_is_too_short_is_refused(tmp_path: Path) -> None:
    counts: list[int] = []
    arrivals = ReceivedRows(tmp_path, Script(), counts.append)
    arrivals.arrived(put(tmp_path, 3))
    file = file_of(tmp_path, 3)
    file.write_bytes(file.read_bytes()[: -len(b"of a piece before") - 1])
    with pytest.raises(RewindError, match="shorter"):
        arrivals.next_chunk()
    assert not counts


def test_a_piece_is_taken_as_soon_as_it_has_arrived(tmp_path: Path) -> None:
    """The child waits for that before it hands over more."""
    arrivals = ReceivedRows(tmp_path, Script(lambda: arrivals.arrived(put(tmp_path, 0))), lambda count: None)
    assert arrivals.next_chunk() == piece(0) and not arrivals.is_awaited


class Reading:
    """A job's reader, and its child."""

    def __init__(self, folder: Path) -> None:
        self.clock, self.done, self.heard_s = Clock(), Deferred(), 0.0
        self.job = Job({}, None, 0.0)
        children = SimpleNamespace(start=self.start, seconds=self.clock.seconds, call_later=self.clock.callLater)
        self.reader = PastReader(RestorePorts(None, None, children, None, None, 60.0), self.job, folder, print)
        self.surveyed = outcomes(self.reader.survey({}))

    def start(self, order, hear):
        self.say = hear
        return self

    def kill(self, why, is_of_source=False):
        self.done.errback(ChildFailed(why))


def outcomes(work) -> list[object]:
    """Gets the result, or the text of the error."""
    found: list[object] = []
    ensureDeferred(work).addCallbacks(found.append, lambda failure: found.append(str(failure.value)))
    return found


@pytest.mark.parametrize("has_surveyed", [False, True])
@pytest.mark.parametrize(
    ("end", "result", "early"),
    [
        (
            lambda it: it.done.callback({"rows": 1}),
            {"rows": 1},
            "The child process ended before it had looked at the past.",
        ),
        (lambda it: it.done.errback(ChildFailed("damaged")), "damaged", None),
        (lambda it: it.job.cancel("enough"), "enough", None),
        (lambda it: outcomes(it.reader.close()), "Its result is not needed any more.", None),
    ],
)
def test_however_the_child_ends_all_are_told_and_nothing_waits_any_more(tmp_path, has_surveyed, end, result, early):
    reading, survey = Reading(tmp_path), {"event": "surveyed"}
    if has_surveyed:
        reading.say(survey)
    end(reading)
    assert reading.surveyed == [survey if has_surveyed else early or result]
    assert outcomes(reading.reader.result()) == [result] and outcomes(reading.reader.close()) == [None]
    reading.clock.advance(WATCH_S)
    assert (reading.job.on_cancel, reading.clock.getDelayedCalls()) == (None, [])
