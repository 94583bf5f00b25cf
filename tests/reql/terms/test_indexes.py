"""Secondary index behavior that differs from RethinkDB's (docs/differences.md)."""

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import Kind


def test_renamed_index_is_usable_immediately(run, table):
    table("t", [{"id": 1, "a": 5}, {"id": 2, "a": 6}])
    run(r.table("t").index_create("a"))
    run(r.table("t").index_wait())
    assert run(r.table("t").index_rename("a", "b")) == {"renamed": 1}
    assert [row["id"] for row in run(r.table("t").get_all(5, index="b"))] == [1]
    assert run(r.table("t").index_list()) == ["b"]


@pytest.mark.parametrize("takes_s", [0.01, 0.5, 30.0])
def test_index_wait_polls_with_backoff(world, table, monkeypatch, takes_s):
    table("t", [{"id": 1, "a": 5}])
    world.run(r.table("t").index_create("a"))
    monkeypatch.setattr(world.data, "index_ready", lambda index_id: sum(pauses) >= takes_s)
    pauses = []
    monkeypatch.setattr(world, "pause", lambda env, seconds: pauses.append(seconds))
    world.run(r.table("t").index_wait())
    assert sum(pauses) - takes_s <= max(0.005, min(0.25 * takes_s, 0.25))
    assert len(pauses) <= 30 + takes_s * 5


def test_index_wait_fails_if_its_table_is_dropped(world, table, monkeypatch):
    table("t", [{"id": 1, "a": 5}])
    world.run(r.table("t").index_create("a"))
    drops = [(Kind.DROP_TABLE, world.machine.catalog.databases["test"].tables["t"].table_id)]
    monkeypatch.setattr(world.data, "index_ready", lambda index_id: False)
    monkeypatch.setattr(world, "pause", lambda env, seconds: world.apply(drops.pop()))
    with pytest.raises(ReqlOpFailedError, match="does not exist"):
        world.run(r.table("t").index_wait())
