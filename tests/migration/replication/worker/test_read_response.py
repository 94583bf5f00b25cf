"""What the child tells of a range: of each key the newest version, and a deletion after the rows before it."""

import json

import pytest

from rewinddb.migration.replication.worker.outbox import (
    BLOCK_BYTES,
    CHUNK_ROWS,
    EventOutbox,
    unpack_block,
    unpack_read_items,
)
from rewinddb.migration.replication.worker.read_response import DIGESTS, RANGE, ReadResponse
from rewinddb.model.errors import RewindError
from rewinddb.model.keys import key_from_bytes

READY = b'{"state":"ready"}'


class Pipe:
    """The server's end: the rows that it knows of."""

    def __init__(self):
        self.rows = {}
        self.events = []
        self.outbox = EventOutbox(self)

    def send_event(self, event, size, data, table):
        self.events.append(event)
        if event == "rows":
            _, keys, rows = unpack_block(data)
            assert keys == sorted(keys)
            told = zip(keys, rows, strict=True)
        else:
            told = unpack_read_items(data)
        self.outbox.taken(size)
        for key, value in told:
            self.rows[key_from_bytes(key)] = value if value is None else value.decode()


def event(new=None, old=None):
    return json.dumps({"new_val": new, "old_val": old}).encode()


@pytest.fixture
def pipe():
    return Pipe()


def answer(pipe, kind):
    return ReadResponse(pipe.outbox, {"table": "t"}, "id", kind)


def test_a_range_is_told_in_one_block_with_the_newest_rows(pipe):
    told = answer(pipe, RANGE)
    assert not told.add([b'{"state":"initializing"}', event({"id": 3}), event({"id": 1})])
    assert not told.add([event({"id": 2}), event({"id": 1, "n": 1}, {"id": 1})])
    assert pipe.events == []
    assert told.add([READY])
    assert pipe.events == ["rows"]
    assert pipe.rows == {1: '{"id":1,"n":1}', 2: '{"id":2}', 3: '{"id":3}'}


def test_a_row_that_was_deleted_and_made_anew_is_told_as_it_is_last(pipe):
    told = answer(pipe, RANGE)
    text = "x" * BLOCK_BYTES
    told.add([event({"id": 1, "text": text}), event({"id": 2})])
    assert pipe.events == ["rows", "rows"]
    told.add([event(None, {"id": 1}), event(None, {"id": 2}), event({"id": 2, "n": 1})])
    told.add([event({"id": 3, "text": text})])
    told.add([event(None, {"id": 3}), READY])
    assert pipe.rows == {1: None, 2: '{"id":2,"n":1}', 3: None}


def test_digests_are_told_in_parts(pipe):
    told = answer(pipe, DIGESTS)
    told.add([event([at, "digest"]) for at in range(CHUNK_ROWS)])
    assert len(pipe.rows) == CHUNK_ROWS
    assert told.add([event([-1, "digest"]), READY])
    assert pipe.rows[-1] == "digest"
    assert set(pipe.events) == {"told"}


def test_dropped_changes_are_an_error(pipe):
    with pytest.raises(RewindError, match="dropped"):
        answer(pipe, RANGE).add([event({"id": 1}), b'{"error":"Changefeed cache over array size limit"}'])
    assert pipe.events == []


@pytest.mark.parametrize("kind", [RANGE, "rows"])
def test_a_row_that_is_deleted_while_it_waits_here_is_told_as_gone(pipe, kind):
    answer(pipe, kind).add([event({"id": 1}), event({"id": 2}), event(None, {"id": 1}), READY])
    assert pipe.rows == {1: None, 2: '{"id":2}'}


def test_what_was_told_is_not_told_again_and_the_next_rows_wait_for_their_block(pipe, monkeypatch):
    monkeypatch.setattr("rewinddb.migration.replication.worker.read_response.BLOCK_BYTES", 3 * len('{"id":1}'))
    told, found = answer(pipe, RANGE), []
    for batch in ([event({"id": 1}), event(None, {"id": 0})], *([event({"id": at})] for at in (2, 3, 4)), [READY]):
        told.add(batch)
        found.append(sorted(pipe.rows))
        pipe.rows.clear()
    assert found == [[], [], [0, 1, 2, 3], [], [4]]
