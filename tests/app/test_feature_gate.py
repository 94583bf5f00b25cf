"""Features that older servers lack are refused until every member supports them and no rollback is possible."""

import pytest

from rewinddb.app.feature_gate import FeatureGate
from rewinddb.conf.settings import Features
from rewinddb.migration.replication.ownership import FINISHED, OWNED, OWNERSHIP, ROLLING_BACK
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.features import GATED_FEATURES, UNDO_SELECTIONS
from rewinddb.server.cluster.members import FEATURES, REMOVED, Member

each_feature = pytest.mark.parametrize("feature", GATED_FEATURES)


def member(member_id, cluster_id="c", **fields):
    return Member(member_id, cluster_id, f"id{member_id}", f"db{member_id}", "host:1", **fields).effect()


@each_feature
def test_older_member_closes_the_gate_until_it_is_upgraded(feature):
    catalog = Catalog()
    gate = FeatureGate(Features(), catalog, "c", 1)
    for ignored in (member(1), member(2, wanted=REMOVED), member(3, "restored from")):
        catalog.apply(ignored)
    gate.require(feature)

    catalog.apply(member(4))
    with pytest.raises(ReqlOpFailedError, match="db4"):
        gate.require(feature)
    FeatureGate(Features(allow_with_older_members=True), catalog, "c", 1).require(feature)

    catalog.apply(member(4, features=FEATURES))
    gate.require(feature)


@pytest.mark.parametrize("state", [OWNED, ROLLING_BACK])
@each_feature
def test_cutover_closes_the_gate_until_it_is_finished(feature, state):
    catalog = Catalog()
    gate = FeatureGate(Features(), catalog, "c", 1)
    catalog.apply((Kind.PUT_SYSTEM, OWNERSHIP.name, "state", {"state": state, "attempt": "a"}))
    with pytest.raises(ReqlOpFailedError, match="allow_during_cutover"):
        gate.require(feature)
    FeatureGate(Features(allow_during_cutover=True), catalog, "c", 1).require(feature)

    catalog.apply((Kind.PUT_SYSTEM, OWNERSHIP.name, "state", {"state": FINISHED, "attempt": "a"}))
    gate.require(feature)


def test_option_of_a_job_depends_only_on_the_members():
    catalog = Catalog()
    gate = FeatureGate(Features(allow_with_older_members=True), catalog, "c", 1)
    catalog.apply((Kind.PUT_SYSTEM, OWNERSHIP.name, "state", {"state": OWNED, "attempt": "a"}))
    catalog.apply(member(2, features=FEATURES))
    gate.require(UNDO_SELECTIONS)
    catalog.apply(member(3, features=GATED_FEATURES))
    with pytest.raises(ReqlOpFailedError, match="db3"):
        gate.require(UNDO_SELECTIONS)
