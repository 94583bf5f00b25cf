"""Concurrent clients and an administrator on three servers under faults: see `integration/consensus/chaos`."""

import pytest

from integration.consensus.chaos import degradation
from integration.consensus.chaos.clean_stop import was_disturbed
from integration.consensus.chaos.runner import report, run_seed
from integration.kit.clusters import Cluster
from integration.kit.server_watch import expect_exit
from integration.kit.waiting import wait_until


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("is_aged", [False, True], ids=["new", "aged"])
def test_invariants_hold_under_concurrent_changes_and_faults(rng, tmp_path, is_aged):
    history = run_seed(2 * rng.randrange(1 << 31) + is_aged, tmp_path)
    assert not history.violations, report(history)


@pytest.mark.needs("cc")
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "size, kinds",
    [
        (3, ["hanging_syncs", "hanging_flushes"]),
        pytest.param(3, ["slow_syncs", "slow_links", "unable_to_dial"], marks=pytest.mark.extended),
        pytest.param(3, ["blocked_writes", "paused", "starved"], marks=pytest.mark.extended),
        pytest.param(3, ["ordinary_load"], marks=pytest.mark.extended),
        pytest.param(1, ["hanging_syncs", "hanging_flushes", "blocked_writes"], marks=pytest.mark.extended),
    ],
    ids=lambda value: value if isinstance(value, int) else value[0],
)
def test_slow_failures_are_reported_and_worked_around(rng, tmp_path, size, kinds):
    expect_exit("(?s)/s4 exited.*removed from its cluster")  # the ordinary load adds a member, and removes it again
    history = degradation.run_seed(3 * rng.randrange(1 << 30) + (size > 1), tmp_path, kinds)
    assert not history.violations, report(history)


@pytest.mark.parametrize("how, is_disturbed", [("stop", False), ("kill", True)])
def test_only_an_unplanned_election_disturbs_a_stop(tmp_path, request, how, is_disturbed):
    """The chaos test reads this from the servers' logs, and does not check the soft writes of a disturbed stop."""
    cluster = Cluster(tmp_path, is_proxied=False, election_timeout_ms=5000)
    request.addfinalizer(cluster.close)
    leader = cluster.grow(3).leader().process
    printed = {member.process: len(member.process.lines) for member in cluster.members}

    def outputs():
        return ["\n".join(process.lines[start:]) for process, start in printed.items()]

    getattr(leader, how)()
    wait_until(lambda: any(output.count("is the leader") >= 2 for output in outputs()), "both lines of the new leader")
    assert was_disturbed(outputs()) == is_disturbed, outputs()
