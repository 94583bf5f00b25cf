"""The archiving worker on a simulated S3: what it costs, and that crashes, losses and other writers do no harm."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count, pairwise

import pytest

from benchmarks.archiving.simulation import BEGAN_S, Simulation
from rewinddb.backup.service.vault_inventory import LIST_INTERVAL_S, listing_interval_s
from rewinddb.backup.vault_requests import (
    ArchiveError,
    ArchiveReady,
    LateSegmentDeleted,
    LeaseDenied,
    MaintenanceFailed,
    SegmentRewritten,
)
from rewinddb.backup.vaults.archiving import compaction, compaction_plan, maintenance, segment_listing
from rewinddb.backup.vaults.archiving.lease import LeaseHeld, WriterLease, list_tokens
from rewinddb.backup.vaults.format.key_filters import FILTERS, decode_filter, filter_name, summary_name
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.backup.vaults.format.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.format.sealing import Keyring, new_key
from rewinddb.backup.vaults.format.segment_ranges import group_by_cover
from rewinddb.backup.vaults.format.vault_contents import list_segments
from rewinddb.backup.vaults.planning.inventory import ListedLog, VaultListing
from rewinddb.model.log.effect import encode
from tests.backup.faults import Killed
from tests.backup.plain_source import read_entries
from tests.backup.vault_kit import image_at


@pytest.fixture
def small(monkeypatch):
    """Scales compaction down, so that rows of 300 bytes pass two levels within a few rounds."""
    monkeypatch.setattr(compaction_plan, "MIN_MERGE_SEGMENTS", 4)
    monkeypatch.setattr(compaction_plan, "LARGE_BYTES", 5000)
    monkeypatch.setattr(compaction, "REMOVAL_DELAY_S", 50)


def problems(simulation):
    return [event for event in simulation.events if not isinstance(event, ArchiveReady | SegmentRewritten)]


def plan_all(simulation):
    image = image_at(0, cluster_id="cluster")
    return plan_restore([image], list_segments(simulation.vault()), StopPoint(index=simulation.shipped_index))


def check_log(simulation, plan=None):
    """A restore, planned now or earlier, reads exactly the entries that were written."""
    plan = plan or plan_all(simulation)
    found = [(index, payload) for index, _, _, payload in read_entries(simulation.vault(), plan)]
    assert found == [(index, simulation.entry(index).payload) for index in range(1, plan.last_index + 1)]


def at_second(simulation, actions):
    """Calls each action once, before the server's first command after its time."""
    command, pending = simulation.latest_command, sorted(actions.items(), reverse=True)

    def acting(timeout_s):
        if pending and simulation.now_s >= pending[-1][0]:
            simulation.submit(pending.pop()[1]).result()
        return command(timeout_s)

    simulation.latest_command = acting


# -- costs


def test_idle_vault_takes_few_requests_and_still_changes_every_ten_seconds(tmp_path):
    """Servers of every build that wait for the lease, or that recover the cluster, rely on those changes."""
    simulation, writes_s = Simulation(tmp_path, lambda second: int(second == 1)), []

    def note(method, key):
        simulation.delay(method, key)
        writes_s.extend([simulation.now_s] * (method == "PUT" and "/marks/" in key))

    simulation.s3.on_request = note
    simulation.run(2001, 1000)
    assert simulation.costs[1].requests <= 0.45 * 1000
    assert len(writes_s) >= 199 and max(b - a for a, b in pairwise(writes_s)) < 11.5


def test_lease_is_renewed_every_ten_seconds_while_there_is_nothing_to_mark(tmp_path):
    simulation = Simulation(tmp_path, lambda second: 0)
    simulation.run(105)
    assert [token.renewal for token in list_tokens(simulation.vault())] == [10]


@pytest.mark.slow
def test_a_kilobyte_a_second_is_sent_and_fetched_about_three_times(tmp_path):
    simulation = Simulation(tmp_path, lambda second: 1000)
    simulation.run(6001, 3000)
    costs = simulation.costs[1]
    assert problems(simulation) == [] and costs.max_lag_s < 0.3
    assert costs.requests <= 4.6 * costs.counts["segments"]
    assert max(costs.counts["sent"], costs.counts["fetched"]) <= 3.3 * costs.counts["log"]
    merged = [cover for cover, _ in group_by_cover(list_segments(simulation.vault()))]
    assert merged[0].last_index > 3500 and len(merged) < 110
    check_log(simulation)


@pytest.mark.slow
def test_busy_log_is_merged_from_memory_as_fast_as_it_grows(tmp_path, monkeypatch):
    """A megabyte a second, with all sizes divided by 64."""
    for module, name in (
        (compaction, "LARGE_BYTES"),
        (compaction_plan, "LARGE_BYTES"),
        (compaction_plan, "MERGED_BYTES"),
        (maintenance, "MERGED_BYTES"),
        (segment_listing, "CACHE_BYTES"),
    ):
        monkeypatch.setattr(module, name, getattr(module, name) // 64)
    simulation = Simulation(tmp_path, lambda second: 1_000_000 // 64)
    simulation.run(1401, 700)
    costs = simulation.costs[1]
    assert costs.requests <= 5 * costs.counts["segments"] and costs.counts["fetched"] <= 2.1 * costs.counts["log"]
    groups = group_by_cover(list_segments(simulation.vault()))
    assert sum(one.first_index == one.last_index for one, _ in groups) <= 34 and costs.objects < 760


@pytest.mark.slow
def test_cost_of_a_minute_does_not_grow_with_the_age_of_the_vault(tmp_path):
    costs = []
    for days in (0.1, 3):
        (directory := tmp_path / str(days)).mkdir()
        simulation = Simulation(directory, lambda second: 100 * (second % 20 == 1))
        simulation.age(days, 1_000_000)
        simulation.run(2 * 3700 + 1, 3700)  # the first hour watches for late writes
        costs.append(simulation.costs[1])
        assert problems(simulation) == []
    young, old = costs
    assert old.objects > 15_000 and old.requests <= 1.02 * young.requests
    assert old.counts["listed"] <= young.counts["listed"]


def test_server_lists_a_large_vault_less_often():
    def listing(segments):
        return VaultListing(url="", log=ListedLog(segments))

    assert listing_interval_s(None) == listing_interval_s(listing(1000)) == LIST_INTERVAL_S
    assert listing_interval_s(listing(1_000_000)) == 10 * listing_interval_s(listing(100_000))


# -- archiving does not wait


@pytest.mark.slow
def test_archiving_goes_on_while_a_merge_hangs(tmp_path, small):
    simulation = Simulation(tmp_path, lambda second: 300)
    is_hanging, may_go_on, main = threading.Event(), threading.Event(), threading.current_thread()
    rounds = []

    def request(method, key):
        if threading.current_thread() is not main and method == "PUT":
            is_hanging.set()
            assert may_go_on.wait(60)

    def submit(call, *arguments):
        if simulation.now_s < 60 or rounds:
            return Simulation.submit(simulation, call, *arguments)
        rounds.append(pool.submit(call, *arguments))
        assert is_hanging.wait(60)
        return rounds[0]

    simulation.s3.on_request, simulation.submit = request, submit
    with ThreadPoolExecutor(1) as pool:
        try:
            simulation.run(300)
            assert simulation.shipped_index == 299 and simulation.costs[0].max_lag_s == 0
        finally:
            may_go_on.set()
    rounds[0].result()
    check_log(simulation)


@pytest.mark.slow
def test_failing_compaction_is_reported_once_and_does_not_stop_archiving(tmp_path, small):
    simulation = Simulation(tmp_path, lambda second: 300)

    def refuse_merges(method, key):
        span = key.removeprefix("vault/log/").split("-")[:2]
        if method == "PUT" and "/log/" in key and span[0] != span[1] and simulation.now_s < 200:
            raise OSError("quota exceeded")

    simulation.s3.on_request = refuse_merges
    simulation.run(400)
    [failure] = problems(simulation)
    assert isinstance(failure, MaintenanceFailed) and "quota exceeded" in failure.message
    assert simulation.shipped_index == 399 and len(list_segments(simulation.vault())) < 200


def test_end_of_an_outage_is_reported_without_a_new_segment(tmp_path):
    simulation = Simulation(tmp_path, lambda second: int(second == 1))

    def refuse(method, key):
        if 20 < simulation.now_s < 40:
            raise OSError("no route")

    simulation.s3.on_request = refuse
    simulation.run(59)
    assert [type(event) for event in simulation.events[-2:]] == [ArchiveError, ArchiveReady]


# -- crashes


def sparse_rows(seed):
    rng = random.Random(seed)
    sizes = {second: rng.choice((100, 300, 900)) for second in range(1, 240, 12)}
    return lambda second: sizes.get(second, 0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_crash_or_error_at_every_step_of_compaction(tmp_path, small, seed):
    """The step is a change of the log or of its filters, and is interrupted just before or after it takes effect."""
    keyring, error = Keyring([new_key()] * (seed % 2)), OSError if seed % 3 == 2 else Killed
    for step in count():
        simulation, steps = Simulation(tmp_path, sparse_rows(seed), 0, keyring), count()
        was_changed = []

        def interrupt(method, key, simulation=simulation, steps=steps, step=step, was_changed=was_changed):
            span = key.rpartition("/")[2].split("-")[:2]
            is_merged = method == "PUT" and span[0] != span[-1]
            is_change = ("/log/" in key or f"/{FILTERS}/" in key) and (is_merged or method == "DELETE")
            is_step = is_change or bool(was_changed)
            was_changed[:] = [True] * is_change
            if is_step and next(steps) == step:
                raise error

        simulation.s3.on_request = interrupt
        with suppress(Killed):
            simulation.run(310)
        is_complete = next(steps) <= step
        simulation.s3.on_request = lambda method, key: None
        planned = plan_all(simulation)
        check_log(simulation, planned)
        simulation.run(600 - simulation.now_s)
        check_log(simulation, planned)
        check_log(simulation)
        groups = group_by_cover(list_segments(simulation.vault()))
        assert simulation.shipped_index == 20 and len(groups) <= 7 and not any(parts for _, parts in groups)
        if is_complete:
            assert step > 8
            return


# -- other writers and losses


@pytest.mark.slow
def test_late_segment_is_deleted_within_a_minute_for_an_hour_after_a_takeover(tmp_path):
    simulation = Simulation(tmp_path, lambda second: 100 * (second % 10 == 1))
    simulation.run(100)
    late = SliceName(11, 12, 1000 * BEGAN_S + 100_500, 1000 * BEGAN_S + 100_500)
    content = encode_segment(ArchivedSegment("cluster", [(at, 1, 0, encode([], late.last_ms)) for at in (11, 12)]))
    at_second(simulation, {3100: lambda: simulation.vault().put(late.name, content)})
    simulation.run(3062)
    assert problems(simulation) == [LateSegmentDeleted(11, 12)]
    check_log(simulation)


@pytest.mark.slow
@pytest.mark.parametrize("is_busy", [False, True])
def test_copy_cannot_take_over_while_the_holder_runs(tmp_path, is_busy):
    simulation, outcomes = Simulation(tmp_path, lambda second: int(is_busy or second == 1)), []
    (other := tmp_path / "other").mkdir()
    (other / "lock").touch()
    lease = WriterLease(simulation.vault(), other, lambda *token: None, lambda: simulation.now_s)

    def poll():
        with pytest.raises(LeaseHeld) as refused:
            lease.acquire()
        outcomes.append(refused.value.is_seen)

    at_second(simulation, dict.fromkeys(range(5, 400, 3), poll))
    simulation.run(401)
    assert problems(simulation) == [] and all(outcomes[5:])


@pytest.mark.parametrize("request_number", range(16))
def test_takeover_at_any_request_lets_at_most_the_write_in_flight_through(tmp_path, request_number):
    """The holder is paused with its clock, around a renewal. That segment does not count as archived."""
    simulation, requests, taken = Simulation(tmp_path, lambda second: 100, 0), count(), []
    heir = "vault/writers/00000009-aaaaaaaaaaaaaaaa-00000000"

    def take_over(method, key):
        if simulation.now_s >= 20 and next(requests) == request_number:
            for token in [one for one in simulation.s3.sizes if "/writers/" in one]:
                simulation.s3.remove(token)
            simulation.s3.add(heir, 0)
            simulation.s3.contents[heir] = b""
            taken.append((simulation.shipped_index, sum("/log/" in one for one in simulation.s3.sizes)))

    simulation.s3.on_request = take_over
    simulation.run(50)
    [(shipped_index, stored)] = taken
    assert simulation.shipped_index == shipped_index and len(list_segments(simulation.vault())) <= stored + 1
    assert {type(event) for event in problems(simulation)} == {LeaseDenied}
    assert [f"vault/{token.name}" for token in list_tokens(simulation.vault())] == [heir]


@pytest.mark.slow
@pytest.mark.parametrize("last_second", [100, 1000])
@pytest.mark.parametrize("lost", [[100], [70, 71, 90]])
def test_segments_lost_at_the_end_are_archived_again(tmp_path, lost, last_second):
    simulation = Simulation(tmp_path, lambda second: 100 * (second <= last_second))

    def lose():
        vault = simulation.vault()
        vault.delete_many(one.name for one in list_segments(vault) if one.first_index == one.last_index in lost)

    at_second(simulation, {100: lose})
    simulation.run(190)
    assert simulation.shipped_index == simulation.last_index
    check_log(simulation)


@pytest.mark.slow
def test_older_copy_of_the_vault_is_noticed_before_the_next_segment(tmp_path):
    simulation, copy = Simulation(tmp_path, lambda second: 100), {}

    def put_back():
        for key in list(simulation.s3.sizes):
            simulation.s3.remove(key)
        for key, content in copy.items():
            simulation.s3.pipe_file(f"bucket/{key}", content)

    at_second(simulation, {15: lambda: copy.update(simulation.s3.contents), 30: put_back})
    simulation.run(40)
    [error] = problems(simulation)
    assert "no longer holds the log up to entry 30" in error.message
    check_log(simulation)


@pytest.mark.slow
def test_expired_segments_do_not_return_from_memory(tmp_path):
    simulation = Simulation(tmp_path, lambda second: 300 * (second % 3 == 1))

    def expire():
        vault = simulation.vault()
        vault.delete_many(one.name for one in list_segments(vault) if one.last_index <= 10)

    at_second(simulation, {150: expire})
    simulation.run(320)
    merged, parts = group_by_cover(list_segments(simulation.vault()))[0]
    assert problems(simulation) == [] and merged.first_index == 11 and len(parts) >= 60


# -- what is stored


@pytest.mark.slow
def test_merged_and_large_segments_have_filters_and_others_have_none(tmp_path, small):
    simulation = Simulation(tmp_path, lambda second: 6000 if second == 200 else 300 * (second % 12 == 1 < second < 400))
    simulation.run(1000)
    vault = simulation.vault()
    segments = [one for one in list_segments(vault) if one.first_index < one.last_index or one.stored_bytes > 6000]
    assert len(segments) > 2 and [name for name, _ in vault.names(FILTERS)] == [
        name(one) for one in segments for name in (filter_name, summary_name)
    ]
    assert all(decode_filter(vault.get(filter_name(one)), one, "cluster") is not None for one in segments)
    stored = vault.names(FILTERS)
    vault.delete_many(map(summary_name, segments))  # as in the vault of an earlier release
    simulation.run(200)
    assert vault.names(FILTERS) == stored


@pytest.mark.slow
def test_merged_segments_are_bounded_in_memory_and_fetched_rarely_after_a_restart(tmp_path, small, monkeypatch):
    """Entries that compress well are small in the vault, so their names do not show how large they are."""
    monkeypatch.setattr(compaction, "MAX_CONTENT_BYTES", 10 * compaction.ENTRY_BYTES + 500)
    simulation = Simulation(tmp_path, lambda second: int(second <= 300))
    simulation.run(500)
    segments = list_segments(simulation.vault())
    assert len(segments) < 45 and max(one.last_index - one.first_index for one in segments) < 10
    fetched = []
    simulation.s3.on_request = lambda method, key: fetched.extend([key] * (method == "GET" and "/log/" in key))
    simulation.run(1000)
    assert len(fetched) < 10 and list_segments(simulation.vault()) == segments
    check_log(simulation)
