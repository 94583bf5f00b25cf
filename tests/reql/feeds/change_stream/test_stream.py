"""At each commit, a change stream has given the state of its database at that log index."""

import random

import orjson
import pytest
from rethinkdb import r

from rewinddb.model import provenance
from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError, ReqlQueryLogicError
from rewinddb.model.log.effect_types import AlterTable, PutRows, RenameDatabase
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.values.keys import key_from_bytes, primary_key_bytes
from rewinddb.reql.feeds.change_stream import entries
from rewinddb.reql.feeds.change_stream.registry import BUSY_POLL_S, TICK_S, StreamRegistry
from tests.reql.feeds.change_stream.mirror import apply, clone
from tests.reql.feeds.log_kit import FeedWorld, erase

DB, OTHER, T = r.db("test"), r.db("other"), r.table("t")


class StreamWorld(FeedWorld):
    def __init__(self):
        super().__init__()
        self.feeds.streams = StreamRegistry(lambda: self.feeds.applied_index, self.clock.callLater, self.clock.seconds)
        self.run(r.db_create("other"))

    def stream(self, user="admin", batch_rows=1000, **options):
        self.user = user
        try:
            answer = self.start(DB.changes(**options), max_batch_rows=batch_rows, first_batch_scaledown_factor=1)
        finally:
            self.user = "admin"
        return answer.cursor, [orjson.loads(item) for item in answer.items]

    def batch(self, cursor, after_s=BUSY_POLL_S):
        self.clock.advance(after_s)
        return self.read_changes(cursor)

    def drain(self, cursor):
        events = self.batch(cursor)
        while batch := self.batch(cursor) or self.batch(cursor):  # a pass may end just after a full batch
            events += batch
        return events

    def current_position(self):
        cursor, [commit] = self.stream()
        cursor.close()
        return commit["position"]

    def change(self, *effects):
        self.data.change_catalog(lambda catalog, allocate: (list(effects), None))

    def state_at(self, log_index):
        view = self.history.states[log_index]
        return {
            name: {key_from_bytes(key): orjson.loads(row) for key, row in view.scan(table.table_id)}
            for name, table in view.catalog.databases["test"].tables.items()
        }


@pytest.fixture
def world():
    return StreamWorld()


def brief(events):
    return [event.get("key", event["type"]) for event in events]


def random_step(world, rng):
    catalog = world.data.catalog
    (home, name), (new_home, new_name) = [(rng.choice(["test", "other"]), rng.choice("tuv")) for _ in range(2)]
    table, choice = catalog.databases[home].tables.get(name), rng.random()
    if table is None:
        world.run(r.db(home).table_create(name))
    elif choice < 0.2:
        world.run(r.db(home).table_drop(name))
    elif choice < 0.6 and new_name not in catalog.databases[new_home].tables:
        place = {"database": catalog.databases[new_home].uuid, "name": new_name}
        world.change(AlterTable(table.table_id, {key: to for key, to in place.items() if getattr(table, key) != to}))
    elif choice < 0.9:
        rows = [{"id": rng.randrange(6), "v": rng.choice([None, rng.random()])} for _ in range(3)]
        world.run(r.db(home).table(name).insert(rows, conflict="replace"))
    else:
        world.run(r.db(home).table(name).limit(2).delete())


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(30))
def test_commits_are_states_for_a_reader_that_lags_and_reconnects(world, seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(entries, "READ_ENTRIES", rng.choice([1, 3, 256]))
    monkeypatch.setattr(entries, "READ_BYTES", rng.choice([100, 1 << 20]))
    world.has_history = False
    world.open(OTHER.changes())  # with several streams, the registry skips entries for them
    cursor, events = world.stream(include_initial=True)
    tables = {}
    for step in range(41):
        for event in events if step < 40 else events + world.drain(cursor):
            apply(tables, event)
            if event["type"] == "commit":
                assert tables == world.state_at(event["log_index"])
                position, committed = event["position"], clone(tables)
        if step == 40:
            break
        for _ in range(rng.choice([0, 1, 1, 8])):
            random_step(world, rng)
        if rng.random() < 0.3:
            cursor.close()
            cursor, events = world.stream(batch_rows=rng.choice([2, 5, 100]), resume_after=position)
            tables = clone(committed)
        else:
            events = world.batch(cursor, rng.choice([BUSY_POLL_S, TICK_S]))
    assert committed == world.state_at(world.machine.applied_index)


def test_keys_of_every_type_equal_those_of_their_rows(world):
    keys = [0, -1.5, 2**53, 1e300, True, "", 'a"\\\x01é\n', [1, ["x"]], r.binary(b"\0\1"), r.epoch_time(1.5)]
    cursor, _ = world.stream()
    world.run(T.insert([{"id": key} for key in keys]))
    puts = world.drain(cursor)[:-1]
    assert brief(puts) == [put["new_val"]["id"] for put in puts] == world.run(r.expr(keys))


def test_packed_rows_are_puts(world):
    cursor, _ = world.stream()
    [table_id] = world.data.catalog.tables
    world.apply(PutRows(table_id, pack_rows([primary_key_bytes(1)], [b'{"id":1}'])))
    assert brief(world.drain(cursor)) == [1, "commit"]


def test_other_databases_cause_one_empty_commit_per_second(world):
    cursor, _ = world.stream()
    world.run(OTHER.table_create("t"))
    assert world.batch(cursor) == []
    assert [event["log_index"] for event in world.batch(cursor, TICK_S)] == [world.machine.applied_index]
    assert world.batch(cursor, TICK_S) == []


def test_filter_may_follow(world):
    cursor, events = world.open(DB.changes().filter({"table": "t"}))
    world.run(T.index_create("v"))
    assert events + world.drain(cursor) == [{"type": "alter_table", "table": "t"}]


def test_row_that_is_erased_during_a_snapshot_is_only_deleted(world):
    world.run(T.insert([{"id": key} for key in range(5)]))
    cursor, events = world.stream(batch_rows=4, include_initial=True)
    erase(world, 2)
    events += world.drain(cursor)
    assert brief(events) == ["reset", "create_table", 0, 1, 3, 4, 2, "commit"]
    assert events[-2] == {"type": "delete", "table": "t", "key": 2}


def test_no_commit_lies_between_an_omitted_version_and_its_erasure(world, monkeypatch):
    monkeypatch.setattr(entries, "READ_ENTRIES", 1)
    position = world.current_position()
    for key in range(3):
        world.run(T.insert({"id": key}))
    erase(world, 1)
    assert brief(world.stream(resume_after=position)[1]) == ["commit", 0, "commit", 2, 1, "commit"]


def test_stalled_streams_share_a_large_entry_and_then_free_it(world, monkeypatch):
    monkeypatch.setattr(entries, "READ_BYTES", 100)
    position = world.current_position()
    world.run(T.insert([{"id": key} for key in range(20)]))
    (cursor, events), _ = [world.stream(batch_rows=3, resume_after=position) for _ in range(2)]
    assert len(world.feeds.streams.large_entries) == 1
    world.clock.pump([TICK_S] * 2)
    assert not world.feeds.streams.large_entries
    assert brief(events + world.drain(cursor)) == ["commit", *range(20), "commit"]


@pytest.mark.parametrize("cause", ["gap", "purge", "snapshot"])
def test_stalled_stream_releases_its_view_when_it_fails(world, cause):
    cursor, _ = world.stream(batch_rows=1, include_initial=True)
    world.run(T.insert({}))
    streams, views, applied = world.feeds.streams, world.machine.store.open_views, world.machine.applied_index
    assert streams.slowest(0) == applied - 1
    {"gap": world.trim_log, "purge": lambda: streams.end_before(applied), "snapshot": world.feeds.fail_all}[cause]()
    world.clock.pump([TICK_S] * 2)
    assert (world.machine.store.open_views, streams.slowest(0), world.clock.calls) == (views - 1, None, [])
    with pytest.raises(ReqlOpFailedError):
        world.batch(cursor)


def test_name_that_the_lineage_has_evicted_comes_from_the_history(world, monkeypatch):
    monkeypatch.setattr(provenance, "MAX_DROPPED_RECORDS", 1)
    world.run(DB.table_create("old"))
    position = world.current_position()
    world.run(DB.table_drop("old"))
    for _ in range(3):
        world.run(r.expr([OTHER.table_create("x"), OTHER.table_drop("x")]))
    assert world.stream(resume_after=position)[1][1] == {"type": "drop_table", "table": "old"}
    world.has_history = False
    with pytest.raises(ReqlOpFailedError, match="no longer known"):
        world.stream(resume_after=position)


def test_renamed_database_needs_a_new_snapshot(world):
    (cursor, _), position, uuid = world.stream(), world.current_position(), world.data.catalog.databases["test"].uuid
    world.change(RenameDatabase(uuid, "new"))
    with pytest.raises(ReqlOpFailedError, match=r"^Cannot resume"):
        world.batch(cursor)
    with pytest.raises(ReqlOpFailedError, match=r"^Cannot resume"):
        world.open(r.db("new").changes(resume_after=position))
    world.change(RenameDatabase(uuid, "test"))
    with pytest.raises(ReqlOpFailedError, match=r"^Cannot resume"):
        world.stream(resume_after=position)


@pytest.mark.slow
def test_invalid_requests_are_refused(world):
    position = world.current_position()
    for query in (
        DB.changes(squash=True),
        DB.changes(heartbeat=1),
        DB.changes().count(),
        DB.changes().order_by("type"),
        DB.changes(include_initial=True, resume_after=position),
        DB.changes(resume_after=""),
        DB.changes(resume_after=world.position(T)),
        T.changes(resume_after=position),
        r.db("rethinkdb").changes(),
    ):
        with pytest.raises(ReqlQueryLogicError):
            world.open(query)
    assert world.feeds.streams.slowest(0) is None


@pytest.fixture
def anna(world):
    world.run(r.db("rethinkdb").table("users").insert({"id": "anna", "password": False}))
    world.run(DB.grant("anna", {"read": True}))
    return "anna"


@pytest.mark.parametrize("scope", [DB, T], ids=["database", "table"])
def test_stream_needs_read_and_resuming_needs_history(world, anna, scope):
    world.run(scope.grant(anna, {"history": False}))
    cursor, _ = world.stream(anna, batch_rows=1, include_initial=True)
    with pytest.raises(ReqlPermissionError, match="`history`"):
        world.stream(anna, resume_after=world.current_position())
    world.run(scope.grant(anna, {"read": False}))
    for read in (lambda: world.batch(cursor), lambda: world.stream(anna)):
        with pytest.raises(ReqlPermissionError, match="`read`"):
            read()


@pytest.mark.parametrize("is_moved", [False, True])
def test_rows_of_a_table_that_has_left_follow_its_permissions(world, anna, is_moved):
    position = world.current_position()
    world.run(T.insert({}))
    later = world.current_position()
    if is_moved:
        world.run(T.config().update({"db": "other"}))
    else:
        world.run(r.expr([T.grant(anna, {"read": False}), DB.table_drop("t")]))
    with pytest.raises(ReqlPermissionError):
        world.stream(anna, resume_after=position)
    assert brief(world.stream(anna, resume_after=later)[1]) == ["commit", "drop_table", "commit"]
