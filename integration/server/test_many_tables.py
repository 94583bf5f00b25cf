"""Servers with many tables stay responsive, and report changes that they apply in time slices completely."""

import json
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.customers import Customers, measure
from integration.kit.deployed.deployment import Deployment
from rewinddb.app.server_process import ServerProcess

MAX_STALL_MS = 200  # of CPU time: a third of the default election timeout


@pytest.mark.alone
@pytest.mark.timeout(3600)
@pytest.mark.no_recovery_check("it runs a drill and restores every table")
def test_no_operation_stalls_a_member(tmp_path):
    """It runs alone, because the longest stall is near the limit, and CPU times vary on an overloaded machine."""
    with closing(Deployment(tmp_path, is_proxied=False, has_web=True)) as deployment:
        customers = Customers(deployment.deploy())
        customers.grow(3000)
        elections = customers.elections()

        costs = {name: measure(deployment.members, action) for name, action in customers.operations().items()}

        assert {name: cost.stall_ms for name, cost in costs.items() if cost.stall_ms > MAX_STALL_MS} == {}
        assert customers.elections() == elections > 0


def test_large_drop_is_audited_and_reported_as_one_change(tmp_path):
    names = [f"t{number}" for number in range(150)]
    audit, settings = tmp_path / "audit.log", tmp_path / "settings.yaml"
    settings.write_text(f"logging: {{audit_file: {audit}}}")
    with ServerProcess(tmp_path / "data", "--config", str(settings)) as server, server.connect() as conn:
        r.expr(names).for_each(lambda name: r.table_create(name)).run(conn)
        configs = r.db("rethinkdb").table("table_config").changes()["old_val"]["name"].run(conn)
        rows = r.table(names[-1]).changes().run(conn)

        assert r.db_drop("test").run(conn)["tables_dropped"] == len(names)

        assert sorted(configs.next() for _ in names) == sorted(names)
        with pytest.raises(r.ReqlOpFailedError):
            rows.next()
        assert server.stop() == 0
    changes = json.loads(audit.read_text().splitlines()[-1])["changes"]
    assert [change["name"] for change in changes] == [*(f"test.{name}" for name in names), "test"]
