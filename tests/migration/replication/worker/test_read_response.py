"""A read response delivers the newest version of each key, and a deletion after earlier versions."""

import json

import pytest

from rewinddb.migration.replication.worker import range_reader
from rewinddb.migration.replication.worker.messages import Read, ReadItems, RowBlock
from rewinddb.migration.replication.worker.outbox import BLOCK_BYTES, CHUNK_ROWS, EventOutbox, unpack_read_items
from rewinddb.model.errors import RewindError
from rewinddb.model.log.packed_rows import unpack_rows
from rewinddb.model.values.keys import key_from_bytes
from tests.migration.replication.worker.kit import fetch, key_range

READY = b'{"state":"ready"}'


class Server:
    """Applies the events of one response to `rows`."""

    def __init__(self, request):
        self.rows, self.events = {}, []
        self._outbox = EventOutbox(self._receive)
        self.add = range_reader.ReadResponse(self._outbox, Read("t", 1, is_comparison=False, request=request), "id").add

    def _receive(self, event):
        self.events.append(type(event))
        self._outbox.acknowledge(event.size)
        is_block = isinstance(event, RowBlock)
        for key, value in zip(*unpack_rows(event.data), strict=True) if is_block else unpack_read_items(event.data):
            self.rows[key_from_bytes(key)] = value and value.decode()


def event(new=None, old=None):
    return json.dumps({"new_val": new, "old_val": old}).encode()


def test_range_is_sent_as_one_block_of_newest_rows():
    server = Server(key_range())
    assert not server.add([b'{"state":"initializing"}', event({"id": 3}), event({"id": 1})])
    assert not server.add([event({"id": 2}), event({"id": 1, "n": 1}, {"id": 1})])
    assert server.events == []

    assert server.add([READY])

    assert server.events == [RowBlock]
    assert list(server.rows.items()) == [(1, '{"id":1,"n":1}'), (2, '{"id":2}'), (3, '{"id":3}')]


def test_recreated_row_ends_in_its_last_state():
    server, text = Server(key_range()), "x" * BLOCK_BYTES
    server.add([event({"id": 1, "text": text}), event({"id": 2})])
    assert server.events == [RowBlock, RowBlock]

    server.add([event(None, {"id": 1}), event(None, {"id": 2}), event({"id": 2, "n": 1})])
    server.add([event({"id": 3, "text": text})])
    server.add([event(None, {"id": 3}), READY])

    assert server.rows == {1: None, 2: '{"id":2,"n":1}', 3: None}


def test_digests_are_sent_in_chunks():
    server = Server(key_range(is_whole=False))
    server.add([event([at, "digest"]) for at in range(CHUNK_ROWS)])
    assert len(server.rows) == CHUNK_ROWS

    assert server.add([event([-1, "digest"]), READY])

    assert (server.rows[-1], set(server.events)) == ("digest", {ReadItems})


def test_dropped_changes_raise():
    server = Server(key_range())

    with pytest.raises(RewindError, match="array size limit"):
        server.add([event({"id": 1}), b'{"error":"Changefeed cache over array size limit"}'])

    assert server.events == []


@pytest.mark.parametrize("read", [key_range(), fetch(1, 2)])
def test_row_deleted_while_buffered_is_sent_as_deleted(read):
    server = Server(read)

    server.add([event({"id": 1}), event({"id": 2}), event(None, {"id": 1}), READY])

    assert server.rows == {1: None, 2: '{"id":2}'}


def test_rows_are_sent_once_and_buffered_until_block_is_full(monkeypatch):
    monkeypatch.setattr(range_reader, "BLOCK_BYTES", 3 * len('{"id":1}'))
    server, found = Server(key_range()), []

    for batch in ([event({"id": 1}), event(None, {"id": 0})], *([event({"id": at})] for at in (2, 3, 4)), [READY]):
        server.add(batch)
        found.append(sorted(server.rows))
        server.rows.clear()

    assert found == [[], [], [0, 1, 2, 3], [], [4]]
