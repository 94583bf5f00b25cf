"""Restrictions on writes apply in a fixed order, and independently of each other."""

from itertools import combinations

import pytest

from rewinddb.model.errors import NotLeader, ReqlOpFailedError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW
from rewinddb.model.log.effect_types import DropDatabase, PutSystem
from rewinddb.server.data.admission import WriteHold
from tests.commit_kit import commit, promise
from tests.server.data.replica_fakes import ROW, Run, make_fake_replica

HOLD = WriteHold()
RESTRICTIONS = {  # by precedence; an empty reason lifts each
    "read-only": lambda admission, reason: setattr(admission, "read_only", {1: reason} if reason else {}),
    "newer refusal": lambda admission, reason: admission.set_refusal("fence", reason),
    "older refusal": lambda admission, reason: admission.set_refusal("monitor", reason),
    "damage": lambda admission, reason: admission.set_damage(reason),
    "shortage": lambda admission, reason: admission.set_shortage(reason),
    "hold": lambda admission, reason: admission.add_hold(HOLD) if reason else admission.remove_hold(HOLD),
}


@pytest.mark.parametrize("durability", ["hard", "soft"])
def test_first_restriction_gives_the_error_and_lifting_it_leaves_the_other(durability):
    for pair in combinations(RESTRICTIONS, 2):
        log, _, replica = make_fake_replica()
        for name in reversed(pair):
            RESTRICTIONS[name](replica.admission, name)
        for name in pair:
            error = Run(commit, replica, ROW, durability).result
            assert isinstance(error, NotLeader) if name == "hold" else error.message == name
            RESTRICTIONS[name](replica.admission, "")
        assert replica.admission.is_open
        Run(commit, replica, ROW, durability)
        log.turn()
        assert len(log.entries) == 1


def test_refusal_follows_the_admitted_writes_and_spares_its_collections():
    log, _, replica = make_fake_replica()
    log.fibers.current = "writer"
    promise(replica, ROW, "hard")
    replica.admission.set_refusal("fence", "Demoted.", ["vaults"])
    with pytest.raises(ReqlOpFailedError, match="Demoted"):
        promise(replica, ROW, "hard")
    log.fibers.current = "another"
    assert len(log.entries) == 1
    replica.admission.check([PutSystem("vaults", "main", {})])
    with pytest.raises(ReqlOpFailedError):
        replica.admission.check([PutSystem("users", "ann", {})])


@pytest.mark.parametrize("effect", [(PUT_ROW, 7, b"k", b"{}"), (DELETE_ROW, 7, b"k"), DropDatabase("uuid")])
def test_only_the_exempt_fiber_changes_what_is_read_only(effect):
    log, _, replica = make_fake_replica()
    admission = replica.admission
    admission.read_only = {7: "a copy", "uuid": "holds copies"}
    for admission.exempt_fiber, log.fibers.current in ((None, None), (None, "another"), ("keeper", "another")):
        with pytest.raises(ReqlOpFailedError, match="cop"):
            admission.check([*ROW, effect])
    admission.check([*ROW, PutSystem("users", "uuid", {})])
    log.fibers.current = "keeper"
    admission.check([effect])
