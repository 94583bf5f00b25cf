"""Builds the bytes of WAL groups, as the writer would."""

from rewinddb.wal.record import encode


def encode_all(records, segment, group):
    return b"".join(encode(record, segment, group) for record in records)
