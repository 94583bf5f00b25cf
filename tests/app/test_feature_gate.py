"""Features that RethinkDB lacks are refused until no rollback is possible."""

import pytest

from rewinddb.app.feature_gate import FeatureGate
from rewinddb.conf.settings import Features
from rewinddb.migration.replication.ownership import FINISHED, OWNED, OWNERSHIP, ROLLING_BACK
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.features import IDEMPOTENCY_KEYS, SCHEMAS
from rewinddb.model.log.effect import Kind
from rewinddb.server.cluster.members import Member


@pytest.mark.parametrize("state", [OWNED, ROLLING_BACK])
def test_cutover_closes_the_gate_until_it_is_finished(state):
    catalog = Catalog()
    gate = FeatureGate(Features(), catalog, "c", 1)
    gate.require(SCHEMAS)
    catalog.apply((Kind.PUT_SYSTEM, OWNERSHIP.name, "state", {"state": state, "attempt": "a"}))
    with pytest.raises(ReqlOpFailedError, match="allow_during_cutover"):
        gate.require(SCHEMAS)
    FeatureGate(Features(allow_during_cutover=True), catalog, "c", 1).require(SCHEMAS)

    catalog.apply((Kind.PUT_SYSTEM, OWNERSHIP.name, "state", {"state": FINISHED, "attempt": "a"}))
    gate.require(SCHEMAS)


def test_keys_wait_until_all_other_members_have_them():
    catalog = Catalog()
    gate = FeatureGate(Features(), catalog, "c", 1)
    catalog.apply(Member(1, "c", "s1", "own", "a:1").effect())
    gate.require(IDEMPOTENCY_KEYS)
    catalog.apply(Member(2, "c", "s2", "older", "b:1", features=()).effect())
    with pytest.raises(ReqlOpFailedError, match="older version: older"):
        gate.require(IDEMPOTENCY_KEYS)
    catalog.apply(Member(2, "c", "s2", "older", "b:1", features=(IDEMPOTENCY_KEYS,)).effect())
    gate.require(IDEMPOTENCY_KEYS)
