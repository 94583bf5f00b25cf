"""Entries for a log."""

from rewinddb.wal.record import Kind, Record


def entries(first, count, raft_term=1, size=100):
    return [Record(Kind.ENTRY, raft_term, index, f"{index}:".encode() * size) for index in range(first, first + count)]
