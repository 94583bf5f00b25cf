"""Writing restored tables: atomic visibility, cleanup after failures, and permissions."""

from itertools import count
from pathlib import Path

import pytest
from msgspec import convert

from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.history.restore.request import RestoreJob, TableToRestore
from rewinddb.history.restore.reuse import StoredTables
from rewinddb.history.restore.writing import (
    ReceivedChunk,
    ScratchTables,
    TableRestore,
    put_documents,
)
from rewinddb.model.catalog import Table
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import BadSetting, NotLeader, Overloaded, RewindError, UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, PUT_ROWS, Kind, encode
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.scratch_databases import is_scratch, scratch_databases
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import IndexDefinition, TableDefinition
from rewinddb.model.users import UserGrants, current_grants
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.reql.context.historical_permissions import (
    DROPPED_GRANTS,
    HistoricalTable,
    has_historical_permission,
    with_permission_effects,
)
from rewinddb.reql.context.responses import WaitTimeout
from rewinddb.reql.execution.evaluator import ReqlEvaluator  # noqa: F401  (fills the registry before index functions are compiled)
from rewinddb.server.data.catalog_lock import CatalogLock
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.system_tables.db_config import drop_effects
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.commit_kit import gate_before
from tests.storage.scans import stored_rows
from tests.user_documents import user_effect

SETTINGS = RocksSettings(cache_bytes=8 << 20, memtable_bytes=1 << 20)
FUNCTION = [69, [[2, [1]], [170, [[10, [1]], "b"]]]]
UUID = "11111111-2222-4333-8444-555555555555"
QUERY = WritingQuery("admin", "127.0.0.1", "restore")
OLD_DB = "99999999-2222-4333-8444-555555555555"


class DirectData:
    """The Data port over a machine, without a log. Commit number `fail_at` fails."""

    def __init__(self, folder: Path) -> None:
        self.machine = Machine(RocksEngine(folder, SETTINGS), index_function)
        self.commits = self.waited = self.turns = self.pauses = 0
        self.kinds: set[int] = set()  # of effects
        self.fail_at: int | None = None
        self.index_ready = self.machine.store.index_ready
        self.index_progress = self.machine.store.index_progress
        self.get_pending = self.machine.store.get
        self.writing = gate_before(self).writing
        self.catalog_lock = CatalogLock(self)

    @property
    def applied_index(self):
        return self.machine.applied_index

    @property
    def catalog(self):
        return self.machine.catalog

    def commit(self, effects, durability, query=None, made=None):
        self.commits += 1
        if self.commits == self.fail_at:
            raise NotLeader("another server leads")
        self.kinds.update(effect[0] for effect in effects)
        index = self.machine.applied_index + 1
        payload = encode(list(effects), index)
        if made is not None:
            self.machine.note_proposed(index, payload, (index, made))
        self.machine.apply([(index, payload)])

    def propose(self, effects, made):
        """Commits at once, but reports errors to the waiter, as the log does."""
        error = None
        try:
            self.commit(effects, "hard", None, made)
        except NotLeader as failure:
            error = failure

        def wait():
            self.waited += 1
            if error is not None:
                raise error

        return wait

    def maybe_yield(self):
        self.turns += 1

    def change_catalog(self, change, query=None, last_check=None):
        effects, result = change(self.catalog.fork(), count(self.catalog.next_id).__next__)
        if effects:
            self.commit(with_permission_effects(self.catalog, effects), "hard")
        return result

    def wait_for(self, begin, timeout_s=None):
        self.pauses += 1
        self.machine.build_step(1.0)
        raise WaitTimeout

    def rows(self, name: TableName):
        table = self.catalog.databases[name.database].tables[name.table]
        return dict(self.machine.store.scan(table.table_id))


class Job:
    """Records the phases that a restore goes through."""

    def __init__(self, replace: bool = False) -> None:
        self.cancelled = ""
        self.phases: list[str] = []
        self._row = RestoreJob(
            id="r", name="n", requested=Timestamp.at(0), requested_by="admin", to="", replace=replace
        )

    @property
    def row(self) -> RestoreJob:
        return self._row

    @row.setter
    def row(self, row: RestoreJob) -> None:
        self.phases.append(row.phase)

    def progress(self, percent: float, rows: int, size: int) -> None:
        pass

    def check_cancelled(self) -> None:
        if self.cancelled:
            raise RewindError(self.cancelled)

    def finish(self, row: RestoreJob, catalog) -> list:
        self.check_cancelled()
        return []


def some_rows(number: int) -> dict[bytes, bytes]:
    return {primary_key_bytes(at): b'{"b":%d,"id":%d}' % (at % 5, at) for at in range(number)}


@pytest.fixture
def data(tmp_path: Path):
    data = DirectData(tmp_path / "rows")
    data.commit([(int(Kind.CREATE_DATABASE), "d1", "shop")], "hard")
    yield data
    data.machine.close()


ROWS_PER_CHUNK = 600


def some_chunks() -> list[ReceivedChunk]:
    """Returns the chunks of tables 7 and 9."""
    chunks = []
    for table_id, number in ((7, 3000), (9, 10)):
        keys, rows = zip(*some_rows(number).items(), strict=True)
        for at in range(0, number, ROWS_PER_CHUNK):
            part = list(keys[at : at + ROWS_PER_CHUNK]), list(rows[at : at + ROWS_PER_CHUNK])
            chunks.append(ReceivedChunk(table_id, pack_rows(*part), *part, sum(map(len, part[1]))))
    return chunks


class Restoring(TableRestore):
    """A restore that receives the chunks of its targets."""

    def __init__(self, data, targets, replace=False, job=None, on_rows=lambda *_: None, fail_at=None) -> None:
        selected = [target.source.table_id for target in targets]
        chunks = iter([chunk for chunk in some_chunks() if chunk.table_id in selected])
        taken, self.scratch = count(1), ScratchTables()

        def take() -> ReceivedChunk | None:
            if next(taken) == fail_at:
                raise UnfitArchive("a block is damaged")
            return next(chunks, None)

        super().__init__(
            data,
            data,
            targets=targets,
            take=take,
            job=job or Job(replace),
            on_rows=on_rows,
            query=QUERY,
            stored=StoredTables(data.machine, lambda: False, {}, {}),
            scratch=self.scratch,
        )

    def run(self) -> tuple[int, int]:
        written = self.write()
        self.publish(self.job.row)
        return written


def target(table_id: int, name: str, to: str | None = None, **changes) -> TableToRestore:
    definition = TableDefinition(
        settings={"durability": "soft", "write_acks": "majority"},
        write_hook={"function": FUNCTION},
        indexes={"b": IndexDefinition({"function": FUNCTION, "multi": False, "geo": False})},
    )
    source = PastTable(
        table_id=table_id,
        uuid=changes.pop("uuid", UUID[:-1] + str(table_id)),
        name=TableName(*name.split(".")),
        database_uuid=changes.pop("database_uuid", OLD_DB),
        definition=replace(definition, **changes),
    )
    return TableToRestore(source, TableName(*(to or name).split(".")))


def restore(data: DirectData, *targets: TableToRestore, **options):
    reported = []
    restoring = Restoring(data, targets, on_rows=lambda *done: reported.append(done), **options)
    return restoring.run(), reported


def test_tables_are_restored(data: DirectData) -> None:
    job = Job()
    (rows, size), reported = restore(data, target(7, "shop.orders"), target(9, "gone.notes"), job=job)
    assert job.phases == ["rows of shop.orders", "rows of gone.notes", "indexes"]
    assert rows == 3010 and reported[-1] == (rows, size)
    assert size == sum(chunk.row_bytes for chunk in some_chunks())
    assert data.waited == data.turns == 6  # one wait and one yield per entry
    assert PUT_ROWS in data.kinds and PUT_ROW not in data.kinds
    assert data.rows(TableName("shop", "orders")) == some_rows(3000)
    assert data.rows(TableName("gone", "notes")) == some_rows(10)
    orders = data.catalog.databases["shop"].tables["orders"]
    assert (orders.uuid, orders.database) == (UUID[:-1] + "7", "d1")
    assert orders.options == {"durability": "soft", "write_acks": "majority", "shards": 1}
    assert orders.write_hook == {"function": FUNCTION}
    assert data.index_ready(orders.indexes["b"].index_id)
    assert data.catalog.databases["gone"].uuid == OLD_DB
    assert scratch_databases(data.catalog) == []


def test_decoded_rows_are_not_unpacked_again(data: DirectData, monkeypatch: pytest.MonkeyPatch) -> None:
    def unpack(packed: bytes) -> None:
        raise AssertionError

    monkeypatch.setattr("rewinddb.model.log.effect.unpack_rows", unpack)
    restore(data, target(7, "shop.orders"))
    assert data.rows(TableName("shop", "orders")) == some_rows(3000)


def test_tables_are_invisible_before_last_entry(data: DirectData) -> None:
    restoring = Restoring(data, [target(7, "shop.orders")])
    seen = []
    whole = data.commit

    def commit(effects, durability, query=None, made=None):
        seen.append(sorted(data.catalog.databases["shop"].tables))
        whole(effects, durability, query, made)

    data.commit = commit
    restoring.run()
    assert len(seen) > 5 and set(map(tuple, seen)) == {()}
    assert sorted(data.catalog.databases["shop"].tables) == ["orders"]


@pytest.mark.slow
def test_failure_at_any_commit_changes_nothing(data: DirectData, tmp_path: Path) -> None:
    before = data.catalog.databases["shop"], sorted(data.catalog.databases), sorted(data.catalog.tables)
    tables = [target(7, "shop.orders"), target(9, "gone.notes")]
    data.commits = 0
    probe = DirectData(tmp_path / "probe")
    restore(probe, *tables)
    total = probe.commits
    probe.machine.close()
    assert total > 6
    for at in (1, 2, 4, total - 1, total):
        data.commits, data.fail_at = 0, at
        with pytest.raises(NotLeader):
            restore(data, *tables)
        assert (data.catalog.databases["shop"], sorted(data.catalog.databases), sorted(data.catalog.tables)) == before
        assert not stored_rows(data.machine, 7)
    data.fail_at = None
    for at in (1, 3, 7):
        with pytest.raises(UnfitArchive, match="damaged"):
            restore(data, *tables, fail_at=at)
        assert (data.catalog.databases["shop"], sorted(data.catalog.databases), sorted(data.catalog.tables)) == before
    restore(data, *tables)
    assert data.rows(TableName("shop", "orders")) == some_rows(3000)


@pytest.mark.slow
def test_overloaded_log_is_retried(data: DirectData) -> None:
    whole, refused = data.propose, []

    def propose(effects, made):
        if len(refused) < 3:
            refused.append(effects)
            raise Overloaded("too much waits for the disk")
        return whole(effects, made)

    data.propose = propose
    (rows, _), _ = restore(data, target(7, "shop.orders"))
    assert rows == 3000 and len(refused) == 3
    assert data.rows(TableName("shop", "orders")) == some_rows(3000)


@pytest.mark.parametrize("waits_for", ["the log", "an index"])
def test_waits_can_be_cancelled(data: DirectData, waits_for: str) -> None:
    job, polls = Job(), []

    def poll() -> None:
        polls.append(waits_for)
        assert len(polls) < 10, "the restore continues"
        if len(polls) == 3:
            job.cancelled = "It was cancelled by admin."

    def full(effects, made):
        poll()
        raise Overloaded("too much waits for the disk")

    if waits_for == "the log":
        data.propose = full
    else:
        data.index_ready = lambda index_id: poll()
    with pytest.raises(RewindError, match="cancelled by admin"):
        restore(data, target(7, "shop.orders"), job=job)
    assert len(polls) == 3 and data.pauses == 2 and sorted(data.catalog.databases) == ["shop"]


@pytest.mark.parametrize(("bytes_allowed", "most"), [(1, 1), (31_000, 3), (1 << 30, 4)])
def test_writes_in_flight_are_bounded(
    data: DirectData, monkeypatch: pytest.MonkeyPatch, bytes_allowed: int, most: int
) -> None:
    """At most four entries, within a byte limit that a single entry may exceed."""
    monkeypatch.setattr("rewinddb.history.restore.writing.MAX_BYTES_IN_FLIGHT", bytes_allowed)
    seen = []
    under_way = 0
    whole = data.propose

    def propose(effects, made):
        nonlocal under_way
        wait = whole(effects, made)
        under_way += 1
        seen.append(under_way)

        def waited():
            nonlocal under_way
            under_way -= 1
            wait()

        return waited

    data.propose = propose
    restore(data, target(7, "shop.orders"))
    assert seen == [min(at, most) for at in range(1, 6)]
    assert under_way == 0


@pytest.mark.parametrize("moment", ["after the rows", "while indexes are built", "before the last entry"])
def test_restore_fails_if_its_tables_are_dropped(data: DirectData, moment: str) -> None:
    def drop(now: str) -> None:
        if now == moment:
            [scratch] = scratch_databases(data.catalog)
            data.commit(drop_effects(scratch), "hard")

    def index_ready(index_id: int) -> bool:
        drop("while indexes are built")
        return data.machine.store.index_ready(index_id)

    def run() -> None:
        restoring.write()
        drop("before the last entry")
        restoring.publish(Job().row)

    data.index_ready = index_ready
    restoring = Restoring(data, [target(9, "shop.orders")], on_rows=lambda *_: drop("after the rows"))
    with pytest.raises(RewindError, match="were dropped"):
        run()
    assert sorted(data.catalog.databases) == ["shop"] and not data.catalog.tables


def test_crash_leftovers_can_be_dropped(data: DirectData) -> None:
    def crash(*done) -> None:
        data.change_catalog = None
        raise KeyboardInterrupt

    change_catalog = data.change_catalog
    restoring = Restoring(data, [target(7, "shop.orders")], on_rows=crash)
    with pytest.raises((KeyboardInterrupt, TypeError)):
        restoring.run()
    data.change_catalog = change_catalog
    [left] = scratch_databases(data.catalog)
    assert is_scratch(left)
    data.commit(drop_effects(left), "hard")
    assert sorted(data.catalog.databases) == ["shop"] and not data.catalog.tables


@pytest.mark.parametrize("table_id", [7, 9])
def test_cancelled_restore_leaves_nothing(data: DirectData, table_id: int) -> None:
    """Also after the last chunk, with no index to wait for."""
    job, selected = Job(), target(table_id, "shop.orders", indexes={})

    def on_rows(rows: int, size: int) -> None:
        assert not job.cancelled
        job.cancelled = "It was cancelled by admin."

    restoring = Restoring(data, [selected], job=job, on_rows=on_rows)
    with pytest.raises(RewindError, match="cancelled by admin"):
        restoring.run()
    assert sorted(data.catalog.databases) == ["shop"] and not data.catalog.tables


@pytest.mark.slow
def test_existing_table_is_replaced_only_on_request(data: DirectData) -> None:
    live = "22222222-2222-4333-8444-555555555555"
    granted = {"tables": {live: {"read": True}, "other": {"read": True}}, "global": {"connect": True}}
    data.commit([(int(Kind.CREATE_TABLE), 1, live, "d1", "orders", "id", {})], "hard")
    data.commit([(PUT_ROW, 1, primary_key_bytes("mine"), b'{"id":"mine"}')], "hard")
    data.commit([user_effect("eve", permissions=convert(granted, UserGrants))], "hard")
    commits = data.commits
    with pytest.raises(BadSetting, match=r"shop\.orders already exists"):
        restore(data, target(7, "shop.orders"))
    assert data.commits == commits
    assert data.rows(TableName("shop", "orders")) == {primary_key_bytes("mine"): b'{"id":"mine"}'}
    restore(data, target(7, "shop.orders"), replace=True)
    assert data.rows(TableName("shop", "orders")) == some_rows(3000)
    new = data.catalog.databases["shop"].tables["orders"].uuid
    grants = data.catalog.documents("users")["eve"]["permissions"]
    assert grants["tables"] == {new: {"read": False}}, "she could not read the table that the rows come from"
    assert grants["global"] == {"connect": True}
    assert live not in data.catalog.tables_by_uuid


def test_concurrently_created_table_is_not_replaced(data: DirectData) -> None:
    def on_rows(rows: int, size: int) -> None:
        if "orders" not in data.catalog.databases["shop"].tables:
            create(data, "shop.orders")
            data.commit([(PUT_ROW, 50, primary_key_bytes("mine"), b'{"id":"mine"}')], "hard")

    with pytest.raises(BadSetting, match=r"shop\.orders already exists"):
        Restoring(data, [target(7, "shop.orders")], on_rows=on_rows).run()
    assert data.rows(TableName("shop", "orders")) == {primary_key_bytes("mine"): b'{"id":"mine"}'}
    assert scratch_databases(data.catalog) == []


def test_renamed_copy_gets_new_uuid(data: DirectData) -> None:
    restore(data, target(9, "shop.notes", "shop.copy"))
    assert data.catalog.databases["shop"].tables["copy"].uuid != UUID[:-1] + "9"


@pytest.mark.parametrize(
    ("to", "source", "keeps_table", "keeps_database"),
    [
        ("gone.notes", {}, True, True),
        ("gone.copy", {}, False, True),
        ("copy.notes", {}, False, False),
        ("gone.notes", {"uuid": "short", "database_uuid": "short"}, False, False),
        ("gone.notes", {"uuid": "", "database_uuid": ""}, False, False),
        ("gone.notes", {"uuid": UUID, "database_uuid": UUID}, False, False),
    ],
)
def test_uuid_is_kept_only_if_valid_free_and_same_name(
    data: DirectData, to: str, source: dict, keeps_table: bool, keeps_database: bool
) -> None:
    """Grants refer to UUIDs."""
    data.commit(
        [(int(Kind.CREATE_DATABASE), UUID, "renamed"), (int(Kind.CREATE_TABLE), 1, UUID, UUID, "t", "id", {})], "hard"
    )
    selected = target(9, "gone.notes", to, **source)
    restore(data, selected)
    table = data.catalog.databases[selected.name.database].tables[selected.name.table]
    kept = table.uuid == selected.source.uuid, table.database == selected.source.database_uuid
    assert kept == (keeps_table, keeps_database) and len(table.uuid) == len(table.database) == 36


def test_databases_get_distinct_uuids(data: DirectData) -> None:
    restore(data, target(9, "gone.notes"), target(8, "lost.notes"))
    assert data.catalog.databases["gone"].uuid == OLD_DB != data.catalog.databases["lost"].uuid


def grants_of(data: DirectData, user: str) -> UserGrants:
    return current_grants(data.catalog, user)


def put_user(data: DirectData, name: str, **permissions) -> None:
    data.commit([user_effect(name, permissions=convert(permissions, UserGrants))], "hard")


def may(data: DirectData, user: str, name: str) -> list[str]:
    """Returns a user's permissions on a table."""
    database, table = name.split(".")
    found = data.catalog.databases[database].tables[table]
    return [
        right for right in ("read", "write", "config") if grants_of(data, user).has(right, found.database, found.uuid)
    ]


EVERYTHING = {"read": True, "write": True, "config": True}


def test_scratch_database_is_admin_only(data: DirectData) -> None:
    put_user(data, "eve", **{"global": EVERYTHING})
    seen = []

    def on_rows(rows: int, size: int) -> None:
        [database] = scratch_databases(data.catalog)
        granted = {"global": EVERYTHING, "databases": {database.uuid: EVERYTHING}}
        granted["tables"] = {table.uuid: EVERYTHING for table in database.tables.values()}
        for table in database.tables.values():
            for held in (grants_of(data, "eve"), convert(granted, UserGrants)):
                seen.extend(held.has(right, database.uuid, table.uuid) for right in EVERYTHING)
                seen.extend(held.has(right, database.uuid) for right in EVERYTHING)

    Restoring(data, [target(7, "shop.orders")], on_rows=on_rows).run()
    assert set(seen) == {False}
    assert may(data, "eve", "shop.orders") == ["read", "write", "config"]


@pytest.mark.parametrize("place", ["tables", "databases"])
@pytest.mark.parametrize("to", ["shop.copy", "copies.orders"])
def test_copy_keeps_denials_of_original(data: DirectData, place: str, to: str) -> None:
    denied = {"tables": UUID[:-1] + "7", "databases": OLD_DB}[place]
    put_user(data, "eve", **{"global": EVERYTHING, place: {denied: {"read": False, "config": False}}})
    put_user(data, "bob", **{"global": EVERYTHING})
    restore(data, target(7, "gone.orders", to), target(9, "shop.notes"))
    assert may(data, "eve", to) == ["write"]
    assert may(data, "bob", to) == ["read", "write", "config"]


@pytest.mark.slow
def test_denials_survive_replace_and_drop(data: DirectData) -> None:
    put_user(data, "eve", **{"global": EVERYTHING, "tables": {UUID[:-1] + "7": {"read": False}}})
    for _ in range(2):
        restore(data, target(7, "shop.orders"), replace=True)
        assert may(data, "eve", "shop.orders") == ["write", "config"]
    data.commit([(int(Kind.DROP_TABLE), data.catalog.databases["shop"].tables["orders"].table_id)], "hard")
    restore(data, target(7, "shop.orders"))
    assert may(data, "eve", "shop.orders") == ["write", "config"]


@pytest.mark.slow
def test_later_grant_on_replaced_table_is_kept(data: DirectData) -> None:
    put_user(data, "eve", **{"global": EVERYTHING, "tables": {UUID[:-1] + "7": {"read": False}}})
    restore(data, target(7, "shop.orders"))
    restore(data, target(7, "shop.orders"), replace=True)
    granted = {data.catalog.databases["shop"].tables["orders"].uuid: {"read": True}, UUID[:-1] + "7": {"read": False}}
    put_user(data, "eve", **{"global": EVERYTHING, "tables": granted})
    restore(data, target(7, "shop.orders"), replace=True)
    assert may(data, "eve", "shop.orders") == ["read", "write", "config"]


def grant(data: DirectData, user: str, name: str, **scope: bool) -> None:
    database, table = name.split(".")
    target = ("", data.catalog.databases[database].tables[table].uuid)
    put_user(data, user, **to_datum(grants_of(data, user).with_scope(target, scope)))


def drop(data: DirectData, name: str) -> None:
    database, table = name.split(".")
    table_id = data.catalog.databases[database].tables[table].table_id
    data.change_catalog(lambda catalog, unused: ([(int(Kind.DROP_TABLE), table_id)], None))


def create(data: DirectData, name: str) -> None:
    effect = (int(Kind.CREATE_TABLE), 50, "33333333-2222-4333-8444-555555555555", "d1", name.split(".")[1], "id", {})
    data.change_catalog(lambda catalog, unused: ([effect], None))


@pytest.mark.slow
def test_grants_of_dropped_table_are_restored(data: DirectData) -> None:
    restore(data, target(7, "shop.orders"))
    for user in ("eve", "bob", "kim"):
        put_user(data, user)
        grant(data, user, "shop.orders", read=True, config=True)
    drop(data, "shop.orders")
    assert [grants_of(data, user).tables for user in ("eve", "bob")] == [{}, {}]
    put_user(data, "bob", databases={"d1": {"read": False}})  # after the drop: overrides the earlier grant
    data.change_catalog(lambda catalog, unused: ([(int(Kind.DELETE_SYSTEM), "users", "kim")], None))
    put_user(data, "kim")  # another user of that name
    restoring = Restoring(data, [target(7, "shop.orders")])
    restoring.run()
    assert [may(data, user, "shop.orders") for user in ("eve", "bob", "kim")] == [["read", "config"], ["config"], []]
    assert UUID[:-1] + "7" not in data.catalog.documents(DROPPED_GRANTS.name), "the table exists again"


@pytest.mark.slow
def test_revoked_grant_is_not_restored(data: DirectData) -> None:
    restore(data, target(7, "shop.orders"))
    put_user(data, "eve")
    grant(data, "eve", "shop.orders", read=True, write=True)
    drop(data, "shop.orders")
    restore(data, target(7, "shop.orders"))
    assert may(data, "eve", "shop.orders") == ["read", "write"]
    grant(data, "eve", "shop.orders")
    assert may(data, "eve", "shop.orders") == []
    drop(data, "shop.orders")
    restore(data, target(7, "shop.orders"))
    assert may(data, "eve", "shop.orders") == []


@pytest.mark.slow
def test_denial_applies_when_replacing_namesake(data: DirectData) -> None:
    restore(data, target(7, "shop.orders"))
    for user in ("pat", "kim"):
        put_user(data, user)
    grant(data, "pat", "shop.orders", read=False)
    drop(data, "shop.orders")
    create(data, "shop.orders")
    for user in ("pat", "kim"):
        grant(data, user, "shop.orders", read=True, write=True)
    with pytest.raises(BadSetting, match="but not the older table of that name"):
        put_documents(data, target(7, "shop.orders"), [], QUERY, Job(), Job().row)
    restoring = Restoring(data, [target(7, "shop.orders")], replace=True)
    restoring.run()
    assert [may(data, user, "shop.orders") for user in ("pat", "kim")] == [["write"], ["write"]]


@pytest.mark.slow
def test_later_denial_applies_to_past_rows(data: DirectData) -> None:
    restore(data, target(7, "shop.orders"))
    old = HistoricalTable("d1", "shop", data.catalog.databases["shop"].tables["orders"].uuid, "orders")
    put_user(data, "eve")
    grant(data, "eve", "shop.orders", read=True)
    for _ in range(3):
        restore(data, target(7, "shop.orders"), replace=True)
        assert has_historical_permission(data.catalog, "eve", "read", old)
    grant(data, "eve", "shop.orders", read=False)
    assert not has_historical_permission(data.catalog, "eve", "read", old)
    drop(data, "shop.orders")
    assert not has_historical_permission(data.catalog, "eve", "read", old)


def test_copy_is_denied_to_whoever_cannot_read_the_original(data: DirectData) -> None:
    data.commit([(int(Kind.CREATE_DATABASE), OLD_DB, "private"), (int(Kind.CREATE_DATABASE), "d2", "open")], "hard")
    put_user(data, "eve", databases={"d2": {"read": True}})
    restoring = Restoring(data, [target(7, "private.orders", "open.orders"), target(9, "private.notes")])
    restoring.run()
    assert may(data, "eve", "open.orders") == []
    grant(data, "eve", "open.orders", read=True)
    with pytest.raises(BadSetting, match=r"`eve` may read open\.orders, but not private\.orders"):
        put_documents(data, target(7, "private.orders", "open.orders"), [], QUERY, Job(), Job().row)


def test_foreign_original_denies_nothing(data: DirectData) -> None:
    """It comes from another cluster's vault."""
    put_user(data, "eve", databases={"d1": {"read": True}})
    restoring = Restoring(data, [target(9, "foreign.notes", "shop.notes")])
    restoring.run()
    assert may(data, "eve", "shop.notes") == ["read"]


def test_put_documents(data: DirectData) -> None:
    data.commit([(int(Kind.CREATE_TABLE), 1, "t", "d1", "orders", "id", {})], "hard")
    put_documents(data, target(7, "shop.orders"), [(primary_key_bytes(5), b'{"id":5}')], QUERY, Job(), Job().row)
    assert data.rows(TableName("shop", "orders")) == {primary_key_bytes(5): b'{"id":5}'}
    commits = data.commits
    put_documents(data, target(7, "shop.orders"), [], QUERY, Job(), Job().row)
    assert data.commits == commits
    with pytest.raises(BadSetting, match="does not exist"):
        put_documents(data, target(7, "gone.orders"), [], QUERY, Job(), Job().row)
    with pytest.raises(BadSetting, match="does not exist"):
        put_documents(data, target(7, "shop.gone"), [(primary_key_bytes(5), b'{"id":5}')], QUERY, Job(), Job().row)
    data.commit([(int(Kind.CREATE_TABLE), 2, "u", "d1", "named", "name", {})], "hard")
    with pytest.raises(BadSetting, match="primary key"):
        put_documents(data, target(7, "shop.named"), [(primary_key_bytes(5), b'{"id":5}')], QUERY, Job(), Job().row)


def test_table_options_are_sanitized() -> None:
    def table_options(given):
        return TableDefinition.of(Table(1, "u", "d", "t", "id", given)).create_effect(2, "u", "d", "t")[-1]

    assert table_options({"durability": "soft", "write_acks": "single", "shards": 4, "replicas": 9}) == {
        "durability": "soft",
        "write_acks": "single",
        "shards": 4,
    }
    for bad in (
        {},
        {"durability": [], "write_acks": 7, "shards": "many"},
        {"shards": 10**9},
        {"shards": 0},
        {"shards": True},
    ):
        assert table_options(bad) == {"durability": "hard", "write_acks": "majority", "shards": 1}
