"""Whichever step of a cutover or a rollback fails, exactly one side owns the data, and the job says which."""

from copy import deepcopy
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, fail, succeed

from rewinddb.migration.cutover.checks import Problem
from rewinddb.migration.cutover.cutover import Cutover
from rewinddb.migration.cutover.rollback import Rollback, finish, finish_problems
from rewinddb.migration.cutover.steps import CUTOVERS, MAX_RECOUNTED_ROWS, CutoverContext, CutoverJob
from rewinddb.migration.cutover.worker.inventory import IndexEntry, Inventory, TableEntry, UserEntry
from rewinddb.migration.cutover.worker.messages import (
    BlockWrites,
    Flush,
    ReadAdmin,
    ReadInventory,
    SourceAdmin,
    UnblockWrites,
)
from rewinddb.migration.replication.documents import REPLICATED_TABLES, REPLICATED_USERS, SOURCES, SourceDocument
from rewinddb.migration.replication.ownership import (
    HOLDING,
    OWNED,
    OWNERSHIP,
    ROLLING_BACK,
    UNBLOCKING,
    frozen_tables,
    is_held,
    is_owner,
    ownership,
    read_only_reasons,
    reverse_state,
)
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.migration.replication.users import locked_user
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import put_effect, replace, to_datum
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Kind
from rewinddb.model.users import current_grants
from rewinddb.server.jobs.documents import LogEvent, SystemDocuments, Timestamp
from rewinddb.server.jobs.queue import Job, JobQueue
from tests.user_documents import new_user, user_effect

SHOP, USERS = "11111111-0000-4000-8000-000000000001", "22222222-0000-4000-8000-000000000001"
SOURCE = SourceDocument(id="main", url="rethinkdb://db1", databases=["db"])
LINK = {"source": "main", "table": USERS, "indexes": {}, "write_hook": None, "faults": {}, "chosen": "shop.users"}
LARGE = MAX_RECOUNTED_ROWS + 1


class World:
    """Stands for the local data, the clients, the source and reverse replication.

    Args:
        failing: The step, request class or ownership state that fails while clients are held.
        silent: The class of a request that gets no response then.
        while_held: Changes the source's inventory once clients are held.
    """

    problems = unfenced = ()
    behind = 0

    def __init__(self, failing=None, silent=None, while_held=lambda source: None, rows=5):
        self.failing, self.silent, self.while_held, self.rows = failing, silent, while_held, rows
        self.catalog, self.states, self.now_s = Catalog(), [], 0.0
        self.counted = []  # (whether clients were held, table name)
        self.on_count = lambda: None
        users = {
            "admin": UserEntry(has_password=False),
            "bob": UserEntry(has_password=True, grants={"": {"read": True, "config": True}}),
        }
        self.table = TableEntry("there", "id", rows=rows)
        self.source = Inventory({"shop": "db"}, {"shop.users": self.table}, users, ["server"])
        for effect in (
            (int(Kind.CREATE_DATABASE), SHOP, "shop"),
            (int(Kind.CREATE_TABLE), 1, USERS, SHOP, "users", "id", {}),
            user_effect("admin"),
            user_effect("bob", locked_user()),
            SOURCES.put(self.catalog, "main", SOURCE),
            put_effect(REPLICATED_TABLES.name, "there", LINK),
            put_effect(REPLICATED_USERS.name, "bob", {"source": "main"}),
        ):
            self.catalog.apply(effect)
        self.context = CutoverContext(
            data=self,
            fibers=self,
            clients=self,
            seconds=lambda: self.now_s,
            now_ms=lambda: 1000,
            applied_index=lambda: 77,
            address=str,
            server_count=lambda: 1,
            system_tables=list,
        )
        row = CutoverJob(id="job", name="", requested=Timestamp.at(0), requested_by="admin", action="", accept=True)
        row = replace(row, state="running")
        self.catalog.apply(CUTOVERS.put(self.catalog, "job", row))
        documents = SystemDocuments(lambda: self.catalog, None, lambda: True, lambda: 1000, None, None)
        queue = JobQueue(CUTOVERS, documents, seconds=float, work=None, describe=lambda job: LogEvent("", "", {}))
        queue.wake_feeds = self.wake_feeds
        self.job = Job(row, queue, 0.0)
        self.replicator = SimpleNamespace(
            source=SOURCE,
            requests=self,
            tables={"there": ReplicatedTable("shop.users", 1)},
            refresh=lambda: lambda: True,
            request_barrier=lambda: lambda: self.failing != "barrier",
        )

    def sleep(self, seconds):
        self.now_s += max(seconds, 0.25)

    def wake_feeds(self):
        if self.failing == "cancel" and self.job.row.phase:
            self.job.cancel(RewindError("It was cancelled."))

    # -- the local data

    def change_catalog(self, change, query):
        effects, result = change(self.catalog, None)
        for effect in effects:
            self.catalog.apply(to_datum(effect))
        state = getattr(ownership(self.catalog), "state", None)
        if state is not None and state == self.failing:
            raise RewindError("The leader stepped down.")
        self.states.append(state)
        return result

    def prepare_read(self, read_mode):
        if self.failing == "lease":
            raise RewindError("This server is not the leader.")

    def count(self, table_id):
        return self.rows

    def sync(self, table_id):
        assert frozen_tables(self.catalog).keys() == {1}

    # -- the clients

    def missing(self, hold_id):
        self.while_held(self.source)
        return [2] if self.failing == "clients" else []

    def unreleased(self, job_id):
        return ["s2"] if self.failing == "release" else []

    # -- the source

    def run(self, request):
        if type(request) is self.silent and is_held(self.catalog):
            return Deferred()
        if type(request) is self.failing and is_held(self.catalog):
            return fail(RewindError("The source is gone."))
        if isinstance(request, BlockWrites | UnblockWrites):
            self.table.is_blocked = isinstance(request, BlockWrites)
        if isinstance(request, ReadInventory):
            return succeed(self._inventory(request))
        return succeed(SourceAdmin("s", "") if isinstance(request, ReadAdmin) else None)

    def _inventory(self, request):
        inventory = deepcopy(self.source)
        for name, table in inventory.tables.items():
            if request.counts_rows and table.id not in request.uncounted:
                self.counted.append((is_held(self.catalog), name))
                self.on_count()
            else:
                table.rows = None
        return inventory

    def run_at(self, index, deadline, request):
        return self.run(request)

    @property
    def state(self):
        return reverse_state(self.catalog)

    def cutover(self, replication_problems=list):
        return Cutover(
            self.context, self.job, self.replicator, can_block_writes=True, replication_problems=replication_problems
        )

    def rollback(self):
        return Rollback(self.context, self.job, self)


def run(attempt):
    attempt.run(attempt.check())


def after_cutover(rows=5, **fields):
    world = World(rows=rows)
    run(world.cutover())
    vars(world).update(states=[], counted=[], **fields)
    return world


def test_one_entry_makes_this_cluster_the_owner():
    world = World()

    run(world.cutover())

    catalog, state = world.catalog, world.state
    assert (world.states, world.table.is_blocked, world.job.row.held_ms) == ([HOLDING, OWNED], True, 0)
    assert read_only_reasons(catalog) == {} and not SOURCES.all(catalog)
    assert CUTOVERS.get(catalog, "job").state == "successful"
    assert current_grants(catalog, "bob").global_scope == {"read": True, "config": True}
    assert (state.index, state.tables, state.databases) == (77, {"1": "there"}, {SHOP: "db"})


def test_stored_documents_have_the_fields_that_released_versions_read():
    stored = after_cutover().catalog.documents(OWNERSHIP.name)

    assert set(stored["state"]) == {
        *("state", "attempt", "source", "copies", "users", "salts", "admin_salt", "source_admin_salt", "since_ms")
    }
    assert set(stored["written"]) >= {"index", "databases", "tables", "indexes", "hooks", "problems"}
    assert stored["state"]["copies"] == {"there": LINK}


LATE_CHANGES = [
    lambda source: source.tables.update({"shop.late": TableEntry("late", "id")}),
    lambda source: source.tables["shop.users"].indexes.update(late=IndexEntry("", is_ready=True)),
    lambda source: setattr(source.tables["shop.users"], "rows", 4),
    lambda source: source.tables["shop.users"].settings.update(durability="soft"),  # acceptable, but not shown before
]


@pytest.mark.parametrize(
    "fault",
    [
        *({"failing": step} for step in ("clients", "cancel", "lease", BlockWrites, "barrier", Flush, ReadInventory)),
        *({"silent": request} for request in (BlockWrites, ReadInventory)),
        *({"while_held": change} for change in LATE_CHANGES),
    ],
)
def test_failed_cutover_leaves_the_source_the_owner(fault):
    world = World(**fault)

    with pytest.raises(RewindError):
        run(world.cutover())

    assert (ownership(world.catalog), world.table.is_blocked) == (None, False)
    assert SOURCES.all(world.catalog) and world.now_s < 11


def test_max_pause_bounds_the_time_that_clients_are_held():
    world = World(silent=BlockWrites)
    world.job.row = replace(world.job.row, max_pause_ms=2000)

    with pytest.raises(RewindError):
        run(world.cutover())

    assert 2 <= world.now_s < 2.5


def test_difference_that_was_shown_and_accepted_does_not_abort():
    world = World()
    world.table.settings["durability"] = "soft"

    run(world.cutover())

    assert is_owner(world.catalog)


def test_permission_revoked_just_before_the_cutover_stays_revoked():
    world = World(while_held=lambda source: source.users["bob"].grants.clear())

    run(world.cutover())

    assert current_grants(world.catalog, "bob").global_scope == {}


def test_committed_cutover_counts_even_if_its_acknowledgement_was_lost():
    world = World(OWNED)

    run(world.cutover())

    assert is_owner(world.catalog) and world.table.is_blocked


def test_job_is_not_successful_before_all_clients_are_released():
    world = World("release")

    with pytest.raises(RewindError, match="s2"):
        run(world.cutover())

    assert is_owner(world.catalog)


def test_write_block_that_cannot_be_removed_stays_recorded_for_the_next_attempt():
    world = World("barrier", silent=UnblockWrites)

    with pytest.raises(RewindError):
        run(world.cutover())

    document = ownership(world.catalog)
    assert (document.state, document.hooks) == (UNBLOCKING, {"there": None})


def test_one_entry_makes_the_source_the_owner_again():
    world = after_cutover()

    run(world.rollback())

    catalog = world.catalog
    assert (world.states, world.table.is_blocked) == ([ROLLING_BACK, ROLLING_BACK, UNBLOCKING, None], False)
    assert SOURCES.all(catalog) == {"main": SOURCE}
    assert catalog.documents(REPLICATED_TABLES.name)["there"] == LINK
    assert dict(catalog.documents(REPLICATED_USERS.name)) == {"bob": {"source": "main"}}
    assert 1 in read_only_reasons(catalog) and not catalog.documents(OWNERSHIP.name)


@pytest.mark.parametrize(
    "fault",
    [
        *({"failing": step} for step in ("clients", ReadInventory, ROLLING_BACK)),
        {"silent": ReadInventory},
        *({"while_held": change} for change in LATE_CHANGES),
    ],
)
def test_failed_rollback_leaves_this_cluster_the_owner(fault):
    world = after_cutover(**fault)

    with pytest.raises(RewindError):
        run(world.rollback())

    assert (ownership(world.catalog).state, frozen_tables(world.catalog), world.table.is_blocked) == (OWNED, {}, True)


def test_rollback_is_not_successful_while_the_write_block_stands():
    world = after_cutover(failing=UnblockWrites)

    with pytest.raises(RewindError):
        run(world.rollback())

    assert ownership(world.catalog).state == UNBLOCKING


def test_password_set_here_is_reported_and_does_not_outlive_the_rollback():
    world = after_cutover()
    bob = new_user("new", permissions=current_grants(world.catalog, "bob"))
    world.catalog.apply(user_effect("bob", bob))
    assert [problem.is_fatal for problem in world.rollback().check()] == [False]

    run(world.rollback())

    assert world.catalog.documents("users")["bob"]["is_locked"]


def test_no_rollback_after_finish():
    world = after_cutover()
    assert len(list(finish_problems(world.catalog, world))) == 1

    finish(world.context, world.job)

    assert CUTOVERS.get(world.catalog, "job").finished is not None
    assert is_owner(world.catalog) and world.state is None
    for attempt in (world.rollback(), world.cutover()):
        with pytest.raises(RewindError):
            run(attempt)


# -- row counts


@pytest.mark.parametrize(("rows", "is_recounted"), [(MAX_RECOUNTED_ROWS, True), (LARGE, False)])
def test_every_table_is_counted_before_the_pause_and_small_ones_during_it(rows, is_recounted):
    world = World(rows=rows)

    for attempt in (world.cutover, world.rollback):
        world.counted.clear()
        run(attempt())

        assert world.counted == [(False, "shop.users"), *[(True, "shop.users")] * is_recounted]
        assert to_datum(world.job.row).get("not_recounted") == (None if is_recounted else {"shop.users": 0})


def test_missing_row_of_a_large_table_is_fatal_in_both_directions():
    before, after = World(rows=LARGE), after_cutover(rows=LARGE)
    before.table.rows, after.table.rows = LARGE + 1, LARGE - 1

    for attempt in (before.cutover(), after.rollback()):
        assert [problem.is_fatal for problem in attempt.check()] == [True]


@pytest.mark.parametrize(("counter", "is_tolerated"), [("inserts_and_deletes", True), ("changes", False)])
def test_only_concurrent_inserts_and_deletes_excuse_a_different_count(counter, is_tolerated):
    world = World(rows=LARGE)
    world.table.rows += 3
    world.on_count = lambda: setattr(world.replicator.tables["there"], counter, 3)

    assert (world.cutover().check() == []) == is_tolerated
    assert world.job.row.not_recounted == {"shop.users": 3 * is_tolerated}


def test_cutover_is_refused_if_a_table_got_in_sync_too_late_to_be_counted():
    world, lagging = World(), Problem.fatal("Not in sync.", "Wait.")
    states = iter([[lagging], []])

    assert (world.cutover(lambda: next(states)).check(), world.counted) == ([lagging], [])


def test_table_created_after_the_first_count_is_counted_during_the_pause():
    world = after_cutover(while_held=LATE_CHANGES[0])

    with pytest.raises(RewindError):
        run(world.rollback())

    assert (True, "shop.late") in world.counted


def test_large_table_that_loses_its_write_block_after_the_count_aborts_the_rollback():
    world = after_cutover(LARGE, while_held=lambda source: setattr(source.tables["shop.users"], "is_blocked", False))

    with pytest.raises(RewindError, match=r"shop\.users"):
        run(world.rollback())

    assert ownership(world.catalog).state == OWNED
