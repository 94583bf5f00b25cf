"""Row expiry on the real evaluator, replica and fibers, with a log that applies entries only when told to."""

import pytest
from rethinkdb import r

from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.model.log.effect import decode
from rewinddb.model.log.origin import EXPIRY_USER, OriginReader
from rewinddb.reql.context.disk import NO_DISK
from rewinddb.server.cluster.new_log import copy_effects
from rewinddb.server.data import expiry
from rewinddb.server.data.expiry import RowExpiry, paused_issues
from tests.stepping_kit import Server

T = r.table("t")
START = {"expiry": {"index": "at"}}


class Expiring(Server):
    def __init__(self, rows_per_second=1000):
        super().__init__([])
        self.now_s, self.slept_s = 100, 0
        self.pool.sleep = self._sleep
        self.expiry = RowExpiry(self.data, self.pool, NO_DISK, lambda: round(self.now_s * 1000), rows_per_second)
        self.expire(T)

    def _sleep(self, seconds):
        self.slept_s += seconds

    def expire(self, table):
        self.run(table.index_create("at"))
        self.run(table.index_wait())
        assert self.run(table.config().update(START))["replaced"] == 1

    def insert(self, times, table=T):
        self.run(table.insert([{"id": key, "at": r.epoch_time(time)} for key, time in enumerate(times)]))

    def tick(self):
        """Returns the keys that are left."""
        self.expiry.tick()
        self.log.catch_up()
        self.run_until(lambda: not self.turns.calls)
        return self.run(T.order_by("id")["id"])


def test_rows_are_deleted_when_their_time_has_passed():
    server = Expiring()
    server.insert([-5, 99.999, 100, 100.001, 500])
    server.run(T.insert([{"id": 5}, {"id": 6, "at": None}]))
    assert server.tick() == [3, 4, 5, 6]
    server.now_s = 200
    assert server.tick() == [4, 5, 6]
    entries = len(server.log.payloads)
    server.tick()
    assert len(server.log.payloads) == entries


@pytest.mark.parametrize(
    "write", [T.get(0).update({"at": r.epoch_time(101)}), T.config().update({"expiry": {"paused": True}})]
)
def test_write_that_is_not_applied_yet_saves_the_row(write):
    server = Expiring()
    server.insert([1])
    entries = len(server.log.payloads)
    server.start(write)
    server.run_until(lambda: len(server.log.payloads) > entries, applies=False)
    assert server.tick() == [0]


def test_backlog_is_paced_is_one_query_and_does_not_starve_other_tables():
    server, other = Expiring(rows_per_second=10), r.table("other")
    server.expire(other)
    server.insert([1] * 45)
    server.run(other.get(0).update({"at": r.epoch_time(1)}))
    first = len(server.log.payloads)
    assert server.tick() == []
    reader = OriginReader()
    parts = [reader.read(at, decode(payload).effects) for at, payload in enumerate(server.log.payloads, 1)]
    deletions = [part for [part] in parts[first:]]
    assert [len(part.effects) for part in deletions] == [10, 1, 10, 10, 10, 5]
    assert {part.origin.user for part in deletions} == {EXPIRY_USER}
    assert len({part.query for part in deletions[2:]}) == 1
    assert server.slept_s == pytest.approx(4.6)


def test_time_without_a_core_does_not_shrink_a_batch(monkeypatch):
    server = Expiring()
    server.insert([1] * 20)
    entries = len(server.log.payloads)
    monkeypatch.setattr(expiry, "thread_time", lambda: 0.0)
    server.pool.run_s = lambda: 2 * expiry.BATCH_S
    assert server.tick() == []
    assert len(server.log.payloads) == entries + 1


def test_idle_tables_are_visited_in_turns(monkeypatch):
    monkeypatch.setattr(expiry, "TABLES_PER_TICK", 1)
    server, other = Expiring(), r.table("other")
    server.expire(other)
    server.insert([1])
    server.run(other.get(0).update({"at": r.epoch_time(1)}))
    left = []
    for _ in range(2):
        server.run(r.db_create(f"db{len(left)}"))  # a catalog change must not restart the round
        left.append(len(server.tick()) + server.run(other.count()))
    assert left == [1, 0]


@pytest.mark.slow
def test_copy_is_paused_until_it_is_resumed():
    server = Expiring()
    catalog = server.world.machine.catalog
    server.insert([1])
    server.world.apply(*copy_effects(catalog, "new"))
    server.log.catch_up()
    assert server.tick() == [0]
    assert [issue.info for issue in paused_issues(catalog, "name")] == [{"tables": ["test.t"]}]
    server.run(T.config().update({"expiry": {"paused": False}}))
    assert server.tick() == []
    assert list(paused_issues(catalog, "name")) == []


def test_expiry_follows_a_rename_and_ends_with_its_index():
    server = Expiring()
    server.run(T.index_rename("at", "until"))
    assert server.run(T.config()["expiry"]) == {"index": "until", "paused": False}
    with pytest.raises(ReqlOpFailedError, match="determines when rows expire"):
        server.run(T.index_rename("n", "until", overwrite=True))
    assert server.run(T.index_drop("until"))["warnings"] == ["Table `test.t` no longer has the row expiry by `until`."]
    server.run(T.index_create("until", r.row["at"]))
    server.run(T.index_wait())
    server.insert([1])
    assert server.tick() == [0]
    assert "expiry" not in server.run(T.config())


@pytest.mark.parametrize("given", ["at", {"index": "id"}, {"index": "at", "paused": 1}, {"index": "at", "ttl": 1}])
def test_invalid_configuration_is_refused(given):
    assert "In `expiry`" in Expiring().run(T.config().update({"expiry": given}))["first_error"]


def test_starting_needs_write_permission_but_pausing_does_not():
    server = Expiring()
    server.run(r.db("rethinkdb").table("users").insert({"id": "bob", "password": False}))
    server.run(T.grant("bob", {"config": True, "read": True}))
    server.run(r.db("rethinkdb").grant("bob", {"read": True, "write": True}))
    assert server.run(T.config().update({"expiry": {"paused": True}}), user="bob")["replaced"] == 1
    with pytest.raises(ReqlPermissionError, match="`write`"):
        server.run(T.config().update({"expiry": {"paused": False}}), user="bob")


@pytest.mark.parametrize("value", [1, "2020-01-01T00:00:00Z", False, {"a": 1}, r.binary(b"1"), [r.epoch_time(1)]])
def test_row_that_can_never_expire_is_refused(value):
    server = Expiring()
    server.insert([500])
    for write in (
        T.insert({"id": 1, "at": value}),
        T.get(0).update({"at": r.literal(value)}),
        T.replace({"id": 0, "at": value}),
    ):
        assert "can never expire" in server.run(write)["first_error"]
    with pytest.raises(ReqlOpFailedError, match="can never expire"):
        server.run(T.insert({"id": 1, "at": value}), atomic=True)
    assert server.run(T.map(lambda row: row["at"].to_epoch_time())) == [500]


@pytest.mark.parametrize(
    ("function", "is_multi", "accepted", "refused"),
    [
        (lambda row: r.epoch_time(row["v"]), False, [500, None], ["500"]),
        (lambda row: r.branch(row["v"].eq(0), r.error("kept"), row["v"]), False, [0], [1]),
        (lambda row: row["v"], True, [[], [None], [1, r.epoch_time(500)], r.epoch_time(500)], [[1], 1]),
    ],
)
def test_check_follows_the_index_function(function, is_multi, accepted, refused):
    server = Expiring()
    server.run(T.index_create("f", function, multi=is_multi))
    server.run(T.index_wait())
    server.run(T.config().update({"expiry": {"index": "f"}}))
    result = server.run(T.insert([{"id": key, "v": value} for key, value in enumerate([*accepted, *refused])]))
    assert (server.tick(), result["errors"]) == (list(range(len(accepted))), len(refused))
    assert not list(server.expiry.issues(server.data.catalog, "name"))


@pytest.mark.parametrize("value", [1, "1", True, [1]])
def test_older_row_that_can_never_expire_raises_an_issue(value):
    server = Expiring()

    def reported():
        server.tick()
        return [issue.info["tables"] for issue in server.expiry.issues(server.data.catalog, "name")]

    server.run(T.config().update({"expiry": None}))
    server.run(T.insert({"id": 0, "at": value}))
    server.run(T.config().update(START))
    assert reported() == [["test.t"]]
    server.run(T.get(0).update({"at": None}))
    assert reported() == []
