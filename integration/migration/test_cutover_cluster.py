"""`kill -9` at each step of a cutover and a rollback, with a three-server RethinkDB cluster as the source."""

import pytest

from integration.kit.replication import SHOP
from integration.kit.rethinkdb_process import RethinkDB
from integration.migration.cutover_crashes import BACK, OVER, VICTIMS, kill_at_each, make_tables

pytestmark = pytest.mark.needs("rethinkdb")


@pytest.fixture
def first(tmp_path):
    """The server that RewindDB connects to. All three have every row."""
    servers = [RethinkDB(tmp_path / "first")]
    servers += [RethinkDB(tmp_path / name, join=servers[0]) for name in ("second", "third")]
    with servers[0].connect() as there:
        make_tables(there)
        SHOP.reconfigure(shards=1, replicas=3).run(there)
        SHOP.wait().run(there)
    yield servers[0]
    for server in servers:
        server.kill()


@pytest.mark.parametrize("victim", VICTIMS)
def test_exactly_one_owner_after_kill(first, tmp_path, victim):
    kill_at_each((*OVER, *BACK), victim, first, tmp_path)
