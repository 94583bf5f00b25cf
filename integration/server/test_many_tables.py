"""Three members with 3,000 indexed tables and 300 users stay responsive, whatever their operators do."""

from contextlib import closing

import pytest

from integration.kit.customers import Customers, measure
from integration.kit.deployed.deployment import Deployment

ELECTED = "is the leader in term"
MAX_STALL_MS = 200  # of CPU time: a third of the default election timeout


@pytest.mark.timeout(3600)
@pytest.mark.no_recovery_check("it runs a drill and restores every table")
def test_no_operation_stalls_a_member(tmp_path, record_property):
    with closing(Deployment(tmp_path, is_proxied=False, has_web=True)) as deployment:
        customers = Customers(deployment.deploy())
        customers.grow(3000)
        elections = deployment.output().count(ELECTED)

        costs = {name: measure(deployment.members, action) for name, action in customers.operations().items()}

        record_property("costs", costs)
        assert {name: cost.stall_ms for name, cost in costs.items() if cost.stall_ms > MAX_STALL_MS} == {}
        assert deployment.output().count(ELECTED) == elections > 0
