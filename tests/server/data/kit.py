"""Writes rows in a fiber, as a job does."""

from types import SimpleNamespace

from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.values.keys import primary_key_bytes

KEY, ROW = primary_key_bytes(7), b'{"id":7,"n":0}'
QUERY = WritingQuery("admin", "", "a test")


def table_id(server):
    return server.data.catalog.databases["test"].tables["t"].table_id


def start(server, work):
    """Runs `work` in a fiber, as a job would."""
    call = SimpleNamespace(is_done=False, value=None, error=None)
    server.pool.run_task(work).addCallbacks(
        lambda value: vars(call).update(is_done=True, value=value),
        lambda failure: vars(call).update(is_done=True, error=failure.value),
    )
    return call


def put(data, table, job=None):
    batch = data.writing(table, QUERY)
    batch.put(KEY, None, ROW)
    batch.commit(job=job)


def put_all(data, table):
    batch = data.writing(table, QUERY)
    batch.put_all({KEY: ROW})
    batch.commit_later()()


def put_packed(data, table):
    batch = data.writing(table, QUERY)
    batch.put_packed(pack_rows([KEY], [ROW]), [KEY], [ROW])
    batch.commit_later()()
