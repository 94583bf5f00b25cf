"""Whichever step of a cutover or a rollback fails, exactly one side owns the data, and the job says which."""

from types import SimpleNamespace

import msgspec
import pytest
from twisted.internet.defer import Deferred, fail, succeed

from rewinddb.migration.cutover import rollback
from rewinddb.migration.cutover.cutover import Cutover
from rewinddb.migration.cutover.rollback import Rollback
from rewinddb.migration.cutover.steps import MAX_RECOUNTED_ROWS, CutoverContext, tables_to_recount
from rewinddb.migration.cutover.worker.inventory import IndexEntry, Inventory, TableEntry, UserEntry
from rewinddb.migration.replication.ownership import (
    CUTOVERS,
    HOLDING,
    OWNED,
    OWNERSHIP,
    REVERSE_STATE,
    ROLLING_BACK,
    UNFENCING,
    frozen_tables,
    is_held,
    is_owner,
    ownership,
)
from rewinddb.migration.replication.schema import REPLICATED_TABLES, REPLICATED_USERS, SOURCES, read_only_reasons
from rewinddb.migration.replication.users import locked_user
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.model.errors import RewindError
from rewinddb.proxy.auth import LOCKED, make_credential, passwordless_admin
from rewinddb.server.jobs.documents import put_effect
from rewinddb.server.jobs.untyped_queue import Job

SHOP, USERS = "11111111-0000-4000-8000-000000000001", "22222222-0000-4000-8000-000000000001"
SOURCE = {"id": "main", "url": "rethinkdb://db1", "password_file": "", "tls_ca_file": "", "databases": ["db"]}
COPY = {"source": "main", "table": USERS, "indexes": {}, "write_hook": None, "faults": {}, "chosen": "shop.users"}


class World:
    """The data, the clients and the source. failing: the request or state that fails. silent: a request that is never
    answered. while_held: changes the source once clients are held."""

    problems = unfenced = ()
    behind = 0

    def __init__(self, failing="", silent="", while_held=lambda source: None):
        self.failing, self.silent, self.while_held = failing, silent, while_held
        self.catalog, self.states, self.now_s = Catalog(), [], 0.0
        users = {"admin": UserEntry(False), "bob": UserEntry(True, {"": {"read": True, "config": True}})}
        self.table = TableEntry("there", "id", rows=5)
        self.source = Inventory({"shop": "db"}, {"shop.users": self.table}, users, ["server"])
        for effect in (
            (int(Kind.CREATE_DATABASE), SHOP, "shop"),
            (int(Kind.CREATE_TABLE), 1, USERS, SHOP, "users", "id", {}),
            put_effect("users", "admin", passwordless_admin().to_document()),
            put_effect("users", "bob", {**locked_user(), "permissions": {}}),
            put_effect(SOURCES, "main", SOURCE),
            put_effect(REPLICATED_TABLES, "there", COPY),
            put_effect(REPLICATED_USERS, "bob", {"source": "main"}),
        ):
            self.catalog.apply(effect)
        self.ports = CutoverContext(
            self, self, self, lambda: self.now_s, lambda: 1000, lambda: 77, str, lambda: 1, list
        )
        self.job = Job({"id": "job", "dry_run": False, "accept": True, "problems": [], "phase": None}, self, 0.0)
        self.replicator = SimpleNamespace(
            source=SOURCE,
            requests=self,
            tables={},
            refresh=lambda: lambda: True,
            request_barrier=lambda: 1,
            has_passed_barrier=lambda proof: self.failing != "proof",
        )

    def sleep(self, seconds):
        self.now_s += max(seconds, 0.25)

    def wake_feeds(self):
        if self.failing == f"cancel: {self.job.row['phase']}":
            self.job.cancel("It was cancelled.")

    # data

    def change_catalog(self, change, query):
        effects, result = change(self.catalog, None)
        for effect in effects:
            self.catalog.apply(effect)
        state = (ownership(self.catalog) or {}).get("state")
        if state == self.failing:
            raise RewindError("The leader stepped down.")
        self.states.append(state)
        return result

    def prepare_read(self, read_mode):
        if self.failing == "lease":
            raise RewindError("This server does not lead.")

    def count(self, table_id):
        return 5

    def sync(self, table_id):
        assert frozen_tables(self.catalog).keys() == {1}

    # clients

    def missing(self, attempt):
        self.while_held(self.source)
        return [2] if self.failing == "clients" else []

    def unreleased(self, job_id):
        return ["s2"] if self.failing == "release" else []

    # the source, and reverse replication

    def ask(self, name, **fields):
        is_held_now = is_held(ownership(self.catalog))
        if name == self.silent and is_held_now:
            return Deferred()
        if name == self.failing and is_held_now:
            return fail(RewindError("The source is gone."))
        if name in ("fence", "remove fence"):
            self.table.is_fenced = name == "fence"
        results = {"admin": {"salt": "s", "password": ""}, "inventory": msgspec.to_builtins(self.source)}
        return succeed(results.get(name))

    def ask_at(self, index, deadline, name, **fields):
        return self.ask(name, **fields)

    @property
    def state(self):
        return self.catalog.documents(OWNERSHIP)[REVERSE_STATE]

    def cut_over(self):
        cutover = Cutover(self.ports, self.job, self.replicator)
        return cutover.run(cutover.check(is_in_sync=True), can_fence=True)

    def roll_back(self):
        rollback = Rollback(self.ports, self.job, self)
        return rollback.run(rollback.check())


def after_cutover(**fields):
    world = World()
    world.cut_over()
    vars(world).update(states=[], **fields)
    return world


def test_one_entry_makes_this_cluster_the_owner():
    world = World()
    assert world.cut_over() == {"held_ms": 0}
    assert (world.states, world.table.is_fenced) == ([HOLDING, OWNED], True)
    catalog = world.catalog
    assert read_only_reasons(catalog) == {} and not catalog.documents(SOURCES)
    assert catalog.documents(CUTOVERS)["job"]["state"] == "successful"
    assert catalog.documents("users")["bob"]["permissions"]["global"] == {"read": True, "config": True}
    assert (world.state["index"], world.state["tables"], world.state["databases"]) == (77, {"1": "there"}, {SHOP: "db"})


LATE_CHANGES = {
    "table": lambda source: source.tables.update({"shop.late": TableEntry("late", "id")}),
    "index": lambda source: source.tables["shop.users"].indexes.update(late=IndexEntry("", True)),
    "row": lambda source: setattr(source.tables["shop.users"], "rows", 4),
    "acceptable setting": lambda source: setattr(source.tables["shop.users"], "durability", "soft"),
}


@pytest.mark.parametrize(
    "fault",
    [
        *(
            {"failing": name}
            for name in ("clients", "cancel: clients wait", "lease", "fence", "proof", "flush", "inventory")
        ),
        *({"silent": name} for name in ("fence", "inventory")),
        *({"while_held": change} for change in LATE_CHANGES.values()),
    ],
)
def test_failed_cutover_leaves_the_source_the_owner(fault):
    world = World(**fault)
    with pytest.raises(RewindError):
        world.cut_over()
    assert (ownership(world.catalog), world.table.is_fenced) == (None, False)
    assert world.catalog.documents(SOURCES) and world.now_s < 11


def test_max_pause_bounds_the_time_that_clients_are_held():
    world = World(silent="fence")
    world.job.update(max_pause_ms=2000)
    with pytest.raises(RewindError):
        world.cut_over()
    assert 2 <= world.now_s < 2.5


def test_difference_that_was_shown_and_accepted_does_not_abort():
    world = World()
    world.table.durability = "soft"
    world.cut_over()
    assert is_owner(ownership(world.catalog))


def test_permission_revoked_just_before_the_cutover_stays_revoked():
    world = World(while_held=lambda source: source.users["bob"].grants.clear())
    world.cut_over()
    assert world.catalog.documents("users")["bob"]["permissions"]["global"] == {}


def test_committed_cutover_counts_even_if_its_acknowledgement_was_lost():
    world = World(OWNED)
    world.cut_over()
    assert is_owner(ownership(world.catalog)) and world.table.is_fenced


def test_job_is_not_successful_before_all_clients_are_released():
    world = World("release")
    with pytest.raises(RewindError, match="s2"):
        world.cut_over()
    assert is_owner(ownership(world.catalog))


def test_fence_that_cannot_be_removed_stays_recorded_for_the_next_attempt():
    world = World("proof", silent="remove fence")
    with pytest.raises(RewindError):
        world.cut_over()
    document = ownership(world.catalog)
    assert (document["state"], document["hooks"]) == (UNFENCING, {"there": None})


def test_one_entry_gives_the_data_back():
    world = after_cutover()
    assert world.roll_back() == {"held_ms": 0}
    assert (world.states, world.table.is_fenced) == ([ROLLING_BACK, ROLLING_BACK, UNFENCING, None], False)
    catalog = world.catalog
    assert dict(catalog.documents(SOURCES)) == {"main": SOURCE}
    assert catalog.documents(REPLICATED_TABLES)["there"] == COPY
    assert dict(catalog.documents(REPLICATED_USERS)) == {"bob": {"source": "main"}}
    assert 1 in read_only_reasons(catalog) and not catalog.documents(OWNERSHIP)


@pytest.mark.parametrize(
    "fault",
    [
        *({"failing": name} for name in ("clients", "inventory", ROLLING_BACK)),
        {"silent": "inventory"},
        *({"while_held": change} for change in LATE_CHANGES.values()),
    ],
)
def test_failed_rollback_leaves_this_cluster_the_owner(fault):
    world = after_cutover(**fault)
    with pytest.raises(RewindError):
        world.roll_back()
    assert (ownership(world.catalog)["state"], frozen_tables(world.catalog), world.table.is_fenced) == (OWNED, {}, True)


def test_rollback_is_not_successful_while_the_fence_stands():
    world = after_cutover(failing="remove fence")
    with pytest.raises(RewindError):
        world.roll_back()
    assert ownership(world.catalog)["state"] == UNFENCING


def test_password_set_here_is_reported_and_does_not_outlive_the_rollback():
    world = after_cutover()
    bob = make_credential("new", 1).applied_to(world.catalog.documents("users")["bob"])
    world.catalog.apply(put_effect("users", "bob", bob))
    assert [problem.is_fatal for problem in Rollback(world.ports, world.job, world).check()] == [False]
    world.roll_back()
    assert world.catalog.documents("users")["bob"][LOCKED]


def test_no_rollback_after_finish():
    world = after_cutover()
    assert len(list(rollback.finish_problems(world.catalog, world))) == 1
    rollback.finish(world.ports, world.job)
    assert is_owner(ownership(world.catalog))
    for again in (world.roll_back, world.cut_over):
        with pytest.raises(RewindError):
            again()


def test_rows_counted_while_clients_are_held_are_bounded():
    sizes = {
        "huge": 50 * MAX_RECOUNTED_ROWS,
        "half": MAX_RECOUNTED_ROWS // 2,
        "most": MAX_RECOUNTED_ROWS - 1,
        "tiny": 3,
    }
    tables = {name: TableEntry(name, rows=rows) for name, rows in sizes.items()}
    assert tables_to_recount(Inventory(tables=tables)) == ["tiny", "half"]
