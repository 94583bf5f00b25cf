"""Writes effects through the real commit gate, and puts that gate in front of a test's own log."""

from types import SimpleNamespace

from rewinddb.model.log.effect import PUT_ROW, PUT_ROWS, packed_contents
from rewinddb.model.log.origin import WritingQuery
from rewinddb.server.data.commit import CommitGate
from rewinddb.server.data.constraints import EnforcedConstraints
from rewinddb.server.data.destructive_queries import DestructiveQueries
from rewinddb.server.data.leadership import Leadership


def batch_of(data, effects, query=None, new=0):
    """Returns an open batch with row effects of one table. The first `new` rows count as inserted."""
    batch = data.writing(effects[0][1], query)
    for at, effect in enumerate(effects):
        if effect[0] == PUT_ROWS:
            batch.put_packed(effect[2], *packed_contents(effect))
        else:
            batch.put(effect[2], None if at < new else b"{}", effect[3] if effect[0] == PUT_ROW else None)
    return batch


def _default_query(durability):
    """A soft write needs a query. Others have none, so that their effects get no origin mark."""
    return WritingQuery("admin", "", "") if durability == "soft" else None


def commit(data, effects, durability, query=None, new=0):
    batch_of(data, effects, query or _default_query(durability), new).commit(durability)


def promise(data, effects, durability):
    return batch_of(data, effects, _default_query(durability)).promise(durability)


def commit_later(data, effects, query=None):
    return batch_of(data, effects, query).commit_later()


def intercept_commits(data, wrapper):
    """Calls `wrapper(effects, query, submit)` for each admitted write. `submit()` proposes it and returns its wait."""
    gate, submit = data._gate, data._submit
    gate.submit = lambda effects, durability, query, new, is_last: wrapper(
        effects, query, lambda: submit(effects, durability, query, new, is_last)
    )


def gate_before(log):
    """Returns a gate without unique indexes and reservations.

    `log` has a `catalog`, and `propose(effects, unpacked)`, which returns a function that waits for the entry.
    """

    def submit_alone(effects, query, unpacked):
        wait = log.propose(effects, unpacked)
        return lambda done: done(wait)

    def wait_for(begin):
        begin(lambda wait: wait())

    return CommitGate(
        SimpleNamespace(leadership=Leadership()),
        log,
        SimpleNamespace(dropped=(), catalog=log.catalog),
        SimpleNamespace(wait_for=wait_for),
        SimpleNamespace(reserved_tables=()),
        EnforcedConstraints(),
        destructive=DestructiveQueries(log, now_ms=int, newest_index=int),
        submit=lambda effects, durability, query, new, is_last: submit_alone(effects, query, None),
        submit_alone=submit_alone,
    )
