"""Changes that are written together."""

from rewinddb.storage.engine import Engine, WriteSet, scan


def test_a_deleted_range_takes_what_was_put_there_before_it_and_leaves_what_is_put_after_it(engine: Engine) -> None:
    changes = WriteSet()
    for key in (b"ra", b"rb", b"rc", b"rd", b"re"):
        changes.put(key, b"before")
    changes.delete_range(b"rb", b"re")
    changes.put(b"rc", b"after")
    changes.delete(b"ra")
    engine.write(changes, 1)
    assert list(scan(engine, b"r", b"s")) == [(b"rc", b"after"), (b"re", b"before")]
