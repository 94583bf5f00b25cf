"""The commit gate on the real replica and fibers: whoever writes, the same waits and checks apply."""

import pytest
from rethinkdb import r

from rewinddb.model.documents import delete_effect, put_effect
from rewinddb.model.errors import ReqlOpFailedError, ReqlOpIndeterminateError, RewindError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.commit import TableDropped
from rewinddb.reql.context.row_check import ConstraintViolation
from tests.server.data.kit import KEY, QUERY, ROW, put, put_all, put_packed, start, table_id
from tests.stepping_kit import Server

T = r.table("t")


def erase(data, table):
    data.erase_rows(lambda catalog: [(DELETE_ROW, table, primary_key_bytes(1))], QUERY, is_inherited=False)


@pytest.mark.parametrize("write", [put, put_all, put_packed, erase])
def test_every_writer_waits_for_a_reservation(write):
    server = Server()
    holder = server.reserve_forever()
    writer = start(server, lambda: write(server.data, table_id(server)))
    assert (server.run(T.count()), writer.is_done) == (2, False)
    server.pool.interrupt(holder, "the client left")
    server.finish(writer)
    assert server.run(T.count()) == (1 if write is erase else 3)


@pytest.mark.parametrize("write", [put, put_all, put_packed])
def test_every_writer_observes_unique_indexes(write):
    server = Server([{"id": 0, "n": 0}])
    server.world.pause = lambda env, seconds: (server.world.machine.build_step(0), env.fibers.maybe_yield())
    server.run(T.index_create("u", r.row["n"], unique=True))
    with pytest.raises(ConstraintViolation) as caught:
        server.finish(start(server, lambda: write(server.data, table_id(server))))
    assert (caught.value.key, server.run(T.count())) == (KEY, 1)


@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.parametrize("write", [put, put_all, put_packed, erase])
def test_no_writer_reaches_a_dropped_table(write, is_applied):
    server = Server()
    dropped = table_id(server)
    drop = start(server, lambda: server.data.change_catalog(lambda *_: ([(Kind.DROP_TABLE, dropped)], None), QUERY))
    if is_applied:
        server.finish(drop)
    with pytest.raises(TableDropped):
        server.finish(start(server, lambda: write(server.data, dropped)))


@pytest.mark.parametrize("write", [T.insert({}), T.insert([{}, {}]), T.get(0).update({"n": 5}), T.get(0).delete()])
def test_query_behind_an_unapplied_drop_fails(write):
    server = Server()
    drop = server.start(r.table_drop("t"))
    server.run_until(lambda: server.log.pending.dropped, applies=False)
    call = server.start(write)
    server.run_until(lambda: call.is_done, applies=False)
    assert type(call.error) is ReqlOpFailedError and "`test.t`" in call.error.message
    server.finish(drop)


def test_write_whose_table_is_replaced_midway_is_indeterminate():
    server = Server()
    call = server.start(T.insert(r.range(5000).map(lambda n: {"text": "x" * 1000})))
    server.run_until(lambda: server.data.count(table_id(server)) > 2)
    server.run(r.expr([r.table_drop("t"), r.table_create("t")]))
    with pytest.raises(ReqlOpIndeterminateError):
        server.finish(call)
    assert server.run(T.count()) == 0


def test_job_state_is_in_the_entry_of_its_rows_and_sees_unapplied_changes():
    server = Server()
    data, table = server.data, table_id(server)
    server.world.apply(put_effect("jobs", "j", {"rows": 0}))
    server.log.catch_up()

    def job(catalog):
        if "j" not in catalog.documents("jobs"):
            raise RewindError("cancelled")
        return [put_effect("jobs", "j", {"rows": 1})]

    before = data.applied_index
    server.finish(start(server, lambda: put(data, table, job)))
    assert (data.applied_index, data.catalog.documents("jobs")) == (before + 1, {"j": {"rows": 1}})
    start(server, lambda: data.change_catalog(lambda *_: ([delete_effect("jobs", "j")], None), QUERY))
    with pytest.raises(RewindError, match="cancelled"):
        server.finish(start(server, lambda: put(data, table, job)))
    server.log.catch_up()
    assert (data.applied_index, data.catalog.documents("jobs")) == (before + 2, {})


def test_rows_cannot_bypass_the_gate():
    server = Server()
    data, effects = server.data, [(PUT_ROW, table_id(server), KEY, ROW)]
    for bypass in (
        lambda: data.change_catalog(lambda *_: (effects, None), QUERY),
        lambda: data.erase_rows(lambda catalog: effects, QUERY, is_inherited=False),
        lambda: data.writing(table_id(server), QUERY).commit(job=lambda catalog: effects),
    ):
        with pytest.raises(AssertionError):
            server.finish(start(server, bypass))
    assert server.run(T.count()) == 2


def test_batch_is_refused_after_another_write():
    server = Server()
    stale = server.data.writing(table_id(server), QUERY)
    stale.put(KEY, None, ROW)
    server.run(T.insert({"id": 7, "n": 1}))
    with pytest.raises(AssertionError):
        stale.commit()


def test_only_an_inherited_erasure_is_written_to_a_read_only_branch():
    server = Server()
    data, deletion = server.data, (DELETE_ROW, table_id(server), primary_key_bytes(1))
    data.admission.set_refusal("test", "The branch cannot be written to.")
    with pytest.raises(ReqlOpFailedError):
        server.finish(start(server, lambda: erase(data, table_id(server))))
    server.finish(start(server, lambda: data.erase_rows(lambda catalog: [deletion], QUERY, is_inherited=True)))
    assert server.run(T.count()) == 1
