"""The cache of open points in time: sharing, limits and eviction."""

import weakref

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail, maybeDeferred, succeed

from rewinddb.history.time_travel.cache import BUSY_S, IDLE_S, MAX_OPEN_POINTS, TimeTravelCache
from rewinddb.history.time_travel.rebuild_jobs import (
    FindRows,
    PastCatalog,
    PastStorage,
    ReadCatalog,
    RebuildTable,
)
from rewinddb.history.time_travel.rows import SharedResult
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NoScratchSpace, ReqlOpFailedError, RewindError
from rewinddb.model.log.effect import PUT_ROW, Kind, encode
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.worker_queue import WorkerQueue
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.disk_kit import leave_spare_bytes

TABLE = [
    (int(Kind.CREATE_DATABASE), "d", "db"),
    (int(Kind.CREATE_TABLE), 7, "t", "d", "table", "id", {}),
]

OF_ONE_USER = 8


def catalog_at(log_index):
    return PastCatalog(log_index=log_index, time_ms=0, effects=TABLE, unchanged_since={7: log_index}, has_copies=False)


class Fibers:
    """Returns the result of a Deferred. An unfired one stands for an interrupted query."""

    def wait(self, deferred, timeout_s=None):
        found = []
        deferred.addBoth(found.append)
        if not found:
            raise TimeoutError
        if isinstance(found[0], Exception | str | PastCatalog | dict | None):
            return found[0]
        found[0].raiseException()


class Query:
    read_mode = "single"
    applied_index = 1000

    def __init__(self, user):
        self.user = user
        self.freshness = self
        self.prepared = []
        self.resources = []
        self.own = self.resources.append

    def end(self):
        for resource in self.resources:
            resource.close()

    def prepare_read(self, mode):
        self.prepared.append(mode)


class Past:
    """A history reader that rebuilds one table with one row, unless `held` is set."""

    def __init__(self):
        self.requests = []
        self.held = None
        self.error = None
        self.rebuild_costs = {}
        self.has_room = True
        self.queue = WorkerQueue()

    async def wait_until_readable(self, log_index):
        pass

    def run(self, request, *targets, user):
        self.requests.append(request)
        if self.error:
            return Deferred().addErrback(lambda _: None) if self.held else self._failed()
        if self.held is not None:
            self.held.append(Deferred())
            return self.held[-1]
        if isinstance(request, ReadCatalog):
            catalog = catalog_at(int(request.to.removeprefix("index:")) if "index:" in request.to else 5)
            return succeed(replace(catalog, rebuild_costs=self.rebuild_costs))
        if isinstance(request, FindRows):
            return succeed([b"1" if key == b"a" else None for key in request.keys[:2]])  # as if they were large
        if not self.has_room:
            return fail(WorkerFailed("The disk is too small.", kind=NoScratchSpace.__name__))
        machine = Machine(RocksEngine(request.folder, RocksSettings(cache_bytes=1 << 20)))
        machine.apply([(1, encode([*TABLE, (PUT_ROW, 7, b"a", b"1")], 0))])
        machine.close()
        return succeed(PastStorage(request.folder, frozenset([7])))

    def _failed(self):
        deferred = Deferred()
        deferred.errback(self.error)
        return deferred


class Bench:
    def __init__(self, folder):
        self.now_s = 0.0
        self.past = Past()
        self.removed = []

        def in_thread(call, place, *arguments):
            if call is remove_tree:
                self.removed.append(place.name)
            return maybeDeferred(call, place, *arguments)

        self.cache = TimeTravelCache(
            self.past,
            folder=folder,
            fibers=Fibers(),
            in_thread=in_thread,
            now_s=lambda: self.now_s,
            now_ms=lambda: 90_000_000,
        )

    def data(self, at, user="ann"):
        """Starts a query, which ends when its data is dropped. Raises TimeoutError if it has to wait."""
        query = Query(user)
        try:
            data = self.cache.data(query, at).data
        except Exception:
            query.end()
            raise
        weakref.finalize(data, query.end)
        return data


@pytest.fixture
def bench(tmp_path):
    return Bench(tmp_path)


def test_table_is_rebuilt_once_on_first_read(bench, tmp_path):
    data = bench.data("index:5")
    assert isinstance(data.catalog, Catalog)
    assert [type(request) for request in bench.past.requests] == [ReadCatalog]
    assert (data.get(7, b"a"), data.count(7), data.scan_rows(7, None, None, 5)) == (b"1", 1, ([b"1"], b""))
    assert bench.data("index:5").get(7, b"a") == b"1"
    assert [type(request) for request in bench.past.requests] == [ReadCatalog, RebuildTable]
    assert bench.past.requests[1].to == "index:5"
    bench.cache.close_all()
    assert list(tmp_path.iterdir()) == []
    with pytest.raises(ReqlOpFailedError, match="closed"):
        data.get(7, b"a")


@pytest.mark.parametrize("has_room", [True, False])
def test_rows_are_looked_up_until_a_rebuild_is_cheaper(bench, has_room):
    bench.past.rebuild_costs, bench.past.has_room = {7: 7000}, has_room
    data = bench.data("index:5")
    assert data.get_many(7, [b"x", b"a", b"y", b"a"]) == [None, b"1", None, b"1"]
    assert (data.get(7, b"a"), data.get(7, b"x"), data.get(7, b"b")) == (b"1", None, None)
    assert [type(request) for request in bench.past.requests] == [ReadCatalog, FindRows, FindRows, FindRows]
    assert (data.get(7, b"c"), data.get(7, b"d")) == (None, None)
    later = [RebuildTable] if has_room else [RebuildTable, FindRows, FindRows]
    assert [type(request) for request in bench.past.requests[4:]] == later
    bench.cache.evict_all()
    with pytest.raises(ReqlOpFailedError, match="closed"):
        data.get(7, b"a")


def test_idle_copy_is_deleted_when_the_server_needs_its_space(bench, monkeypatch):
    bench.data("index:5").count(7)
    bench.now_s += 2 * BUSY_S
    for spare_bytes, removed in ((1, []), (0, ["past-1"])):
        leave_spare_bytes(monkeypatch, spare_bytes)
        bench.cache.tick()
        assert bench.removed == removed


def test_reads_keep_point_open(bench):
    for _ in range(4):
        bench.data("index:5")
        bench.now_s += IDLE_S * 0.6
        bench.cache.tick()
    assert [type(request) for request in bench.past.requests] == [ReadCatalog]


def test_read_mode_is_checked(bench):
    query = Query("ann")
    bench.cache.data(query, "index:5")
    assert query.prepared == ["single"]


def test_equivalent_targets_share_a_point(bench):
    first = bench.data("1970-01-02T00:00:00Z")
    time = {"$reql_type$": "TIME", "epoch_time": 86400, "timezone": "+00:00"}
    assert bench.data(time).catalog is first.catalog
    assert bench.data("-1h").catalog is first.catalog
    for wrong in ("tomorrow", 5, None):
        with pytest.raises(ReqlOpFailedError):
            bench.data(wrong)


def test_failed_job_is_retried(bench):
    bench.past.error = RewindError("The vault is gone.")
    with pytest.raises(ReqlOpFailedError, match="The vault is gone"):
        bench.data("index:5")
    bench.past.error = None
    data = bench.data("index:5")
    bench.past.error = RewindError("It is damaged.")
    with pytest.raises(ReqlOpFailedError, match="It is damaged"):
        data.get(7, b"a")
    bench.past.error = None
    assert data.get(7, b"a") == b"1"


def test_interrupted_query_does_not_cancel_job(bench):
    bench.past.held = []
    with pytest.raises(TimeoutError):
        bench.data("index:5")
    [scan] = bench.past.held
    scan.callback(catalog_at(5))
    assert bench.data("index:5").applied_index == 5
    assert len(bench.past.requests) == 1


def test_least_recently_read_point_is_evicted(bench):
    opened = []
    for number in range(OF_ONE_USER):
        opened.append(bench.data(f"index:{number}"))
        bench.now_s += 0.1
    with pytest.raises(TimeoutError):
        bench.data("index:99")
    bench.now_s = BUSY_S + 0.15
    opened[0].get(7, b"a")
    bench.data("index:99")
    assert bench.removed == ["past-2"]
    assert opened[0].get(7, b"a") == b"1"


@pytest.mark.slow
def test_finished_query_does_not_prevent_eviction(bench):
    first = bench.data("index:0")
    for number in range(1, 3 * OF_ONE_USER):
        assert bench.data(f"index:{number}").get(7, b"a") == b"1"
    assert len(bench.cache._open) == OF_ONE_USER
    assert "past-1" not in bench.removed
    assert first.get(7, b"a") == b"1"


def test_point_is_not_evicted_while_its_catalog_is_read(bench):
    opened = [bench.data(f"index:{number}") for number in range(OF_ONE_USER - 1)]
    bench.past.held = []
    with pytest.raises(TimeoutError):
        bench.data("index:50")
    bench.past.held = None
    with pytest.raises(TimeoutError):
        bench.data("index:99")
    assert len(bench.past.requests) == OF_ONE_USER  # the query that gave up has left the queue
    del opened[3]
    bench.data("index:99")
    assert bench.removed == ["past-4"]


def test_one_user_cannot_starve_others(bench):
    queries = [bench.data(f"index:{number}", "greedy") for number in range(OF_ONE_USER)]
    with pytest.raises(TimeoutError):
        bench.data("index:99", "greedy")
    others = [bench.data("index:100", "ann"), *(bench.data(f"index:{at}", "admin") for at in (101, 102))]
    assert len(bench.cache._open) == len([*queries, *others]) == 11 < MAX_OPEN_POINTS
    bench.now_s = BUSY_S + 1
    for number in range(OF_ONE_USER):
        bench.now_s += 0.1
        bench.data(f"index:{200 + number}", "greedy")  # it replaces the user's own
    assert [data.get(7, b"a") for data in others] == [b"1"] * 3


def test_point_with_running_job_stays_open(bench):
    for number in range(OF_ONE_USER):
        bench.data(f"index:{number}")
        bench.now_s += 0.1
    bench.past.held = []
    with pytest.raises(TimeoutError):
        bench.data("index:0").get(7, b"a")
    bench.now_s = IDLE_S + 1.0
    bench.cache.tick()
    assert bench.removed == [f"past-{number}" for number in range(2, OF_ONE_USER + 1)]
    [table] = bench.past.held
    table.errback(RewindError("It is damaged."))
    bench.now_s += IDLE_S + 1
    bench.cache.tick()
    assert bench.removed[-1] == "past-1"


def test_table_finished_after_shutdown_is_deleted(bench, tmp_path):
    data = bench.data("index:5")
    bench.past.held = []
    with pytest.raises(TimeoutError):
        data.get(7, b"a")
    bench.cache.close_all()
    (tmp_path / "past-1" / "7").mkdir(parents=True)
    bench.past.held[0].callback({})
    assert list(tmp_path.iterdir()) == []


def test_idle_point_is_closed(bench):
    data = bench.data("index:5")
    data.get(7, b"a")
    bench.now_s = IDLE_S - 1
    data.get(7, b"a")
    bench.now_s += IDLE_S - 1
    bench.cache.tick()
    assert bench.removed == []
    bench.now_s += 2
    bench.cache.tick()
    assert bench.removed == ["past-1"]
    with pytest.raises(ReqlOpFailedError, match="closed"):  # and its files are closed
        data.get(7, b"a")


@pytest.mark.slow
def test_closed_points_free_their_slots(bench):
    for _ in range(2):
        opened = [bench.data(f"index:{number}") for number in range(OF_ONE_USER)]
        assert [data.get(7, b"a") for data in opened] == [b"1"] * OF_ONE_USER
        bench.now_s += IDLE_S + 1
        bench.cache.tick()
        assert len(bench.removed) == OF_ONE_USER
        bench.removed.clear()


def test_shared_result_reaches_all_waiters():
    """Also after one of them has given up. A later waiter gets it at once."""

    class Waiting:
        def __init__(self):
            self.deferreds = []

        def wait(self, deferred):
            self.deferreds.append(deferred)
            if not deferred.called:
                raise TimeoutError
            return deferred.result

    for outcome in ("rows", RewindError("gone")):
        work, fibers, results = Deferred(), Waiting(), []
        once = SharedResult(work)
        for _ in range(3):
            with pytest.raises(TimeoutError):
                once.wait(fibers)
        first, *others = fibers.deferreds
        first.callback("it was interrupted")
        for deferred in others:
            deferred.addBoth(lambda found, results=results: results.append(getattr(found, "value", found)))
        work.callback(outcome) if outcome == "rows" else work.errback(outcome)
        assert results == [outcome] * 2
        if outcome == "rows":
            assert once.wait(fibers) == "rows"


def test_user_evicts_own_least_recently_read_point(bench):
    """Never that of a user who has fewer, however long it has been idle."""
    for user, number in [("ann", 100), *(("greedy", number) for number in range(OF_ONE_USER)), ("greedy", 0)]:
        bench.data(f"index:{number}", user)
        bench.now_s += 1
    for number in (50, 51):
        bench.data(f"index:{number}", "greedy")
    assert bench.removed == ["past-3", "past-4"]


def test_concurrent_reads_share_one_rebuild(bench):
    data = bench.data("index:5")
    bench.past.held = []
    for _ in range(3):
        with pytest.raises(TimeoutError):
            data.get(7, b"a")
    assert len(bench.past.held) == 1
    bench.cache.close_all()
    with pytest.raises(ReqlOpFailedError, match="closed"):
        data.get(8, b"a")
    assert len(bench.past.held) == 1


def test_idle_time_starts_after_rebuild(bench, monkeypatch):
    data, run_job = bench.data("index:5"), bench.past.run

    def slowly(request, *targets, user):
        bench.now_s += IDLE_S + 1
        return run_job(request, user=user)

    monkeypatch.setattr(bench.past, "run", slowly)
    data.get(7, b"a")
    bench.cache.tick()
    assert data.get(7, b"a") == b"1"


def test_point_waits_for_the_rebuild_of_another_with_the_same_table(bench, monkeypatch):
    run_job, held = bench.past.run, Deferred()

    def run(request, *targets, user):
        if isinstance(request, ReadCatalog):
            return run_job(request, user=user).addCallback(lambda found: replace(found, unchanged_since={7: 1}))
        return held.addCallback(lambda _: run_job(request, user=user))

    monkeypatch.setattr(bench.past, "run", run)
    points = [bench.data("index:5"), bench.data("index:6")]
    for data in points:
        with pytest.raises(TimeoutError):
            data.get(7, b"a")
    held.callback(None)
    assert [data.get(7, b"a") for data in points] == [b"1", b"1"]
    assert [type(request) for request in bench.past.requests] == [ReadCatalog, ReadCatalog, RebuildTable]


def test_evicted_point_keeps_its_directory_until_its_worker_has_ended(tmp_path):
    bench = Bench(tmp_path)
    data = bench.data("index:5")
    bench.past.held = []
    with pytest.raises(TimeoutError):
        data.get(7, b"a")
    bench.cache.evict_all()
    assert bench.removed == []
    folder = bench.past.requests[-1].folder
    bench.past.held[0].callback(PastStorage(folder, frozenset([7])))
    assert bench.removed == [folder.parent.name]
