"""A read response delivers the newest version of each key, and a deletion after earlier versions."""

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
        self.outbox.acknowledge(size)
        for key, value in told:
            self.rows[key_from_bytes(key)] = value if value is None else value.decode()


def event(new=None, old=None):
    return json.dumps({"new_val": new, "old_val": old}).encode()


@pytest.fixture
def pipe():
    return Pipe()


def answer(pipe, kind):
    return ReadResponse(pipe.outbox, {"table": "t"}, "id", kind)


def test_range_is_sent_as_one_block_of_newest_rows(pipe):
    told = answer(pipe, RANGE)
    assert not told.add([b'{"state":"initializing"}', event({"id": 3}), event({"id": 1})])
    assert not told.add([event({"id": 2}), event({"id": 1, "n": 1}, {"id": 1})])
    assert pipe.events == []
    assert told.add([READY])
    assert pipe.events == ["rows"]
    assert pipe.rows == {1: '{"id":1,"n":1}', 2: '{"id":2}', 3: '{"id":3}'}


def test_recreated_row_ends_in_its_last_state(pipe):
    told = answer(pipe, RANGE)
    text = "x" * BLOCK_BYTES
    told.add([event({"id": 1, "text": text}), event({"id": 2})])
    assert pipe.events == ["rows", "rows"]
    told.add([event(None, {"id": 1}), event(None, {"id": 2}), event({"id": 2, "n": 1})])
    told.add([event({"id": 3, "text": text})])
    told.add([event(None, {"id": 3}), READY])
    assert pipe.rows == {1: None, 2: '{"id":2,"n":1}', 3: None}


def test_digests_are_sent_in_chunks(pipe):
    told = answer(pipe, DIGESTS)
    told.add([event([at, "digest"]) for at in range(CHUNK_ROWS)])
    assert len(pipe.rows) == CHUNK_ROWS
    assert told.add([event([-1, "digest"]), READY])
    assert pipe.rows[-1] == "digest"
    assert set(pipe.events) == {"told"}


def test_dropped_changes_raise(pipe):
    with pytest.raises(RewindError, match="dropped"):
        answer(pipe, RANGE).add([event({"id": 1}), b'{"error":"Changefeed cache over array size limit"}'])
    assert pipe.events == []


@pytest.mark.parametrize("kind", [RANGE, "rows"])
def test_row_deleted_while_buffered_is_sent_as_deleted(pipe, kind):
    answer(pipe, kind).add([event({"id": 1}), event({"id": 2}), event(None, {"id": 1}), READY])
    assert pipe.rows == {1: None, 2: '{"id":2}'}


def test_rows_are_sent_once_and_buffered_until_block_is_full(pipe, monkeypatch):
    monkeypatch.setattr("rewinddb.migration.replication.worker.read_response.BLOCK_BYTES", 3 * len('{"id":1}'))
    told, found = answer(pipe, RANGE), []
    for batch in ([event({"id": 1}), event(None, {"id": 0})], *([event({"id": at})] for at in (2, 3, 4)), [READY]):
        told.add(batch)
        found.append(sorted(pipe.rows))
        pipe.rows.clear()
    assert found == [[], [], [0, 1, 2, 3], [], [4]]
