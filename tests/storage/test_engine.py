"""`WriteSet`: an atomic batch of changes."""

from rewinddb.storage.engine import Engine, WriteSet, scan


def test_delete_range_affects_only_earlier_puts(engine: Engine) -> None:
    changes = WriteSet()
    for key in (b"ra", b"rb", b"rc", b"rd", b"re"):
        changes.put(key, b"before")
    changes.delete_range(b"rb", b"re")
    changes.put(b"rc", b"after")
    changes.delete(b"ra")
    engine.write(changes, 1)
    assert list(scan(engine, b"r", b"s")) == [(b"rc", b"after"), (b"re", b"before")]
