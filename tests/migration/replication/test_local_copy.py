"""Replicated rows are written in order, with each version in its own log entry."""

import pytest

from rewinddb.migration.replication.local_copy import BATCH_ROWS, SCAN_ROWS, LocalCopy, RowWriter
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS
from rewinddb.model.log.origin import Origin
from rewinddb.model.log.packed_rows import pack_rows
from tests.commit_kit import gate_before

ORIGIN = Origin("", "db1", "copied from db1")


class Data:
    def __init__(self):
        self.entries = []
        self.waited = 0
        self.refusals = 0
        self.catalog = Catalog()
        self.catalog.tables = {table_id: Table(table_id, "t", "d", "t", "id", {}) for table_id in (7, 8)}
        self.writing = gate_before(self).writing

    def propose(self, effects, unpacked):
        if self.refusals:
            self.refusals -= 1
            raise Overloaded("the log is full")
        self.entries.append(effects)
        return self.wait

    def wait(self):
        self.waited += 1


class Fibers:
    def __init__(self):
        self.rests = 0

    def sleep(self, seconds):
        self.rests += 1

    def maybe_yield(self):
        pass


def test_two_versions_of_a_row_use_two_entries():
    data = Data()
    writer = RowWriter(data, Fibers(), ORIGIN)
    writer.write(7, [(b"a", b"1"), (b"b", b"1"), (b"a", None), (b"a", b"2")])
    assert data.entries == [
        [(PUT_ROW, 7, b"a", b"1"), (PUT_ROW, 7, b"b", b"1")],
        [(DELETE_ROW, 7, b"a")],
        [(PUT_ROW, 7, b"a", b"2")],
    ]
    writer.drain()
    assert data.waited == 3


def test_entries_are_bounded_and_retried_on_overload():
    data, fibers = Data(), Fibers()
    data.refusals = 2
    RowWriter(data, fibers, ORIGIN).write(7, [(b"%d" % at, b"{}") for at in range(BATCH_ROWS + 1)])
    assert [len(effects) for effects in data.entries] == [BATCH_ROWS, 1]
    assert fibers.rests == 2


def test_write_after_end_fails():
    data = Data()
    writer = RowWriter(data, Fibers(), ORIGIN)
    writer.ended = "It was stopped."
    with pytest.raises(RewindError, match="stopped"):
        writer.write(7, [(b"a", b"1")])
    assert data.entries == []


def test_key_range_excludes_start_and_includes_end():
    stored = [b"%05d" % at for at in range(2 * SCAN_ROWS + 10)]

    def scan(table_id, low, high, limit):
        keys = [key for key in stored if (low is None or key >= low) and (high is None or key < high)][:limit]
        return keys, keys

    copy = LocalCopy(7, Data(), scan, RowWriter(Data(), Fibers(), ORIGIN), Fibers())
    assert copy.keys(None, None) == stored
    assert copy.keys(stored[3], stored[6]) == stored[4:7]


def test_keys_include_pending_writes():
    writer = RowWriter(Data(), Fibers(), ORIGIN)
    copy = LocalCopy(7, Data(), lambda table_id, low, high, limit: ([b"b", b"d"], [b"", b""]), writer, Fibers())
    writer.write(7, [(b"a", b"1"), (b"c", b"1"), (b"d", None), (b"e", b"1")])
    writer.write(8, [(b"bb", b"1")])
    writer.write_packed(8, pack_rows([b"bc"], [b"1"]), [b"bc"], [b"1"])
    assert copy.keys(b"a", b"d") == [b"b", b"c"]
    writer.drain()
    assert copy.keys(b"a", b"d") == [b"b", b"d"]


def test_packed_rows_are_written_unchanged_and_visible():
    data = Data()
    writer = RowWriter(data, Fibers(), ORIGIN)
    copy = LocalCopy(7, Data(), lambda table_id, low, high, limit: ([b"a"], [b""]), writer, Fibers())
    packed = pack_rows([b"b", b"c"], [b"1", b"2"])
    writer.write_packed(7, packed, [b"b", b"c"], [b"1", b"2"])
    assert data.entries == [[(PUT_ROWS, 7, packed)]]
    assert copy.keys(None, b"b") == [b"a", b"b"]
