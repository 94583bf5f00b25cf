"""A backup waits until it is known whether this server may write into one of its vaults, and no longer."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import ensureDeferred
from twisted.internet.task import Clock

from rewinddb.backup.service.archiver import OK, REFUSED, STARTING, ArchiveStatus
from rewinddb.backup.service.lease_wait import wait_for_lease
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.sleeper import Sleeper


def vault(name, state, is_leased_elsewhere):
    status = ArchiveStatus({"name": name}, 0.0)
    status.state, status.is_leased_elsewhere, status.error = state, is_leased_elsewhere, f"{name} is another's"
    return status


def waiting(clock, *statuses):
    """The outcomes of waiting for one of these vaults, and one that is gone; none as long as it goes on."""
    archiver = SimpleNamespace(statuses={status.name: status for status in statuses})
    outcomes = []
    names = [*archiver.statuses, "gone"]
    ensureDeferred(wait_for_lease(archiver, Sleeper(clock), names)).addBoth(outcomes.append)
    return outcomes


@pytest.mark.parametrize(
    "statuses",
    [
        [],
        [("a", OK, False)],
        [("a", REFUSED, True), ("b", OK, False)],
        [("a", REFUSED, False)],  # for another reason, which the job will meet itself
        [("a", STARTING, False)],
    ],
)
def test_where_it_may_write_or_will_hear_why_not_it_begins_at_once(statuses):
    assert waiting(Clock(), *(vault(*status) for status in statuses)) == [None]


def test_it_waits_until_one_is_its_own():
    clock, first, second = Clock(), vault("a", REFUSED, True), vault("b", STARTING, True)
    outcomes = waiting(clock, first, second)
    clock.pump([1.0] * 100)
    assert outcomes == []
    second.state, second.is_leased_elsewhere = OK, False
    clock.advance(1.0)
    assert outcomes == [None]


def test_it_fails_once_all_are_anothers():
    clock, first, second = Clock(), vault("a", REFUSED, True), vault("b", STARTING, True)
    outcomes = waiting(clock, first, second)
    second.state = REFUSED
    clock.advance(1.0)
    [failure] = outcomes
    assert failure.check(RewindError)
    assert str(failure.value) == "in vault a: a is another's; in vault b: b is another's"
