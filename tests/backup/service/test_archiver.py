"""Who gets which part of the log, how far behind a vault is, and for whom the log is kept."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred

from rewinddb.backup.service.archiver import (
    BROKEN,
    OK,
    RECORD_INTERVAL_BYTES,
    RECORD_INTERVAL_ENTRIES,
    REFUSED,
    RESTART_DELAY_S,
    STARTING,
    UNAVAILABLE,
    Archiver,
    vault_rows,
)
from rewinddb.backup.service.issues import BackupIssues
from rewinddb.backup.service.untyped_rows import time_at, vault_document, vault_job_fields
from rewinddb.model.errors import ReqlOpFailedError, RewindError


class Clock:
    def __init__(self):
        self.s = 100.0

    def ms(self):
        return int(self.s * 1000)


class State:
    """A log of which 1000 bytes are written per entry."""

    def __init__(self):
        self.first_index = 1
        self.archivable_index = 10
        self.is_idle = True
        self.changes = {}  # entry -> when it was made; those left out are no changes
        self.folder = "/log"

    def terms(self, low, high):
        return [(low, 1)]

    def next_change_ms(self, after_index):
        return min((ms for index, ms in self.changes.items() if index > after_index), default=None)

    def bytes_from(self, index):
        return 1000 * max(self.archivable_index + 1 - index, 0)


class Child:
    def __init__(self, job, hear):
        self.job = job
        self.hear = hear
        self.done = Deferred()
        self.orders = []
        self.is_killed = False
        self.last_output_s = 0.0

    def send(self, order):
        self.orders.append(order)

    def kill(self, why, is_of_source=False):
        self.is_killed = True
        self.done.errback(RewindError(why))


class Children:
    def __init__(self, clock):
        self.started = []
        self.seconds = lambda: clock.s

    def start(self, job, hear):
        worker = Child(job, hear)
        self.started.append(worker)
        return worker


class World:
    def __init__(self, max_log_bytes=50_000):
        self.clock = Clock()
        self.state = State()
        self.launcher = Children(self.clock)
        self.documents = {}
        self.max_log_bytes = max_log_bytes
        self.signs = []
        self.archiver = Archiver(
            self.state,
            self.launcher,
            lambda: self.documents,
            self.amend,
            "c1",
            self.clock.ms,
            lambda: self.max_log_bytes,
            20.0,
            lambda key, sign: self.signs.append((key, sign)),
        )

    def amend(self, vault_id, changes):
        self.documents[vault_id] = {**self.documents[vault_id], **changes}

    def add(self, name, **fields):
        self.documents[name] = vault_document(
            name, {"id": name, "url": f"file:///{name}", **fields}, self.state.archivable_index
        )

    def tick(self, entries=0):
        self.clock.s += 1
        self.state.archivable_index += entries
        self.archiver.tick()

    def worker(self, name):
        return next(worker for worker in reversed(self.launcher.started) if worker.job["vault"]["name"] == name)

    def ready(self, name, index=10):
        self.tick()
        self.worker(name).hear({"event": "ready", "index": index, "time_ms": 5})

    def ship(self, name, index):
        self.worker(name).hear({"event": "shipped", "index": index, "time_ms": 5, "bytes": 7})

    def row(self, name):
        [row] = [row for row in vault_rows(self.archiver, self.documents, {}) if row["name"] == name]
        return row


@pytest.fixture
def world():
    world = World()
    world.add("a")
    return world


def test_a_vault_that_another_server_writes_into_is_refused_with_the_reason(world):
    world.tick()
    worker = world.worker("a")
    worker.hear({"event": "others_write", "message": "it may write", "is_seen": False})
    assert (world.row("a")["state"], world.row("a")["error"]) == (STARTING, "it may write")
    worker.hear({"event": "others_write", "message": "it writes", "is_seen": True})
    assert (world.row("a")["state"], world.row("a")["error"]) == (REFUSED, "it writes")
    assert not world.documents["a"]["claimed"] and not world.archiver.lease_token("a")
    assert world.archiver.statuses["a"].is_leased_elsewhere
    worker.hear({"event": "sign", "key": "k", "sign": "writers/1"})
    worker.hear({"event": "ready", "index": 10, "time_ms": 5})
    assert (world.row("a")["state"], world.row("a")["error"]) == (OK, None)
    assert world.signs == [("k", "writers/1")] and world.archiver.lease_token("a") == "writers/1"
    assert not world.archiver.statuses["a"].is_leased_elsewhere


def test_a_child_per_vault_is_told_each_second(world):
    world.add("b")
    world.tick()
    assert [worker.job["vault"]["name"] for worker in world.launcher.started] == ["a", "b"]
    assert world.worker("a").job["start_after"] == 10 and not world.worker("a").job["is_known"]
    world.tick(entries=5)
    [order] = world.worker("a").orders
    assert (order["last_index"], order["terms"], order["quiet_ms"]) == (15, [(1, 1)], world.clock.ms())
    world.worker("a").hear({"event": "ready", "index": 10, "time_ms": 5})
    assert world.documents["a"]["claimed"] and not world.documents["b"]["claimed"]
    world.tick()
    assert world.worker("a").orders[-1]["terms"] == [(1, 1)]


def test_the_gap_counts_from_when_the_vault_was_last_complete(world):
    world.ready("a")
    for _ in range(30):
        world.tick()  # a quiet log is no gap, however long
    assert world.row("a")["gap"] == 0
    world.tick(entries=3)
    assert world.row("a")["gap"] == 1
    world.tick(entries=3)
    world.tick()
    assert world.row("a")["gap"] == 3
    world.ship("a", 13)
    assert world.row("a")["gap"] == 2
    world.ship("a", 16)
    assert world.row("a")["gap"] == 0


def test_a_new_leader_counts_from_the_first_change_that_the_vault_lacks(world):
    """Not from the last one that it has, which may be of long ago."""
    world.ready("a", 9)
    assert world.row("a")["gap"] == 0  # the election made an entry, which is no change
    world.state.changes = {10: world.clock.ms() - 4000}
    assert world.row("a")["gap"] == 4
    world.ship("a", 10)
    assert world.row("a")["gap"] == 0


def test_what_was_seen_when_this_server_led_before_tells_nothing(world):
    world.ready("a")
    world.archiver.stop()
    world.clock.s += 3600
    world.state.archivable_index = 500
    world.state.changes = {500: world.clock.ms()}
    world.ready("a", 499)
    assert world.row("a")["gap"] == 1


def test_a_paused_vault_lacks_what_was_changed_since(world):
    world.ready("a")
    world.amend("a", {"pause": True, "noted_index": 10})
    world.tick()
    for _ in range(3):
        world.tick(entries=1)
    assert (world.row("a")["state"], world.row("a")["gap"]) == ("paused", 3)
    successor = World()
    successor.documents = world.documents
    successor.state.archivable_index, successor.state.changes = 13, {11: successor.clock.ms() - 90_000}
    successor.tick()
    assert successor.row("a")["gap"] == 91


def test_troubles_are_states_and_go_away(world):
    world.ready("a")
    assert world.row("a")["state"] == OK
    world.worker("a").hear({"event": "error", "message": "no route"})
    assert (world.row("a")["state"], world.row("a")["error"]) == (UNAVAILABLE, "no route")
    world.ship("a", 10)
    assert (world.row("a")["state"], world.row("a")["error"]) == (OK, None)
    world.worker("a").hear({"event": "missed", "first": 3, "last": 5})
    world.tick()
    assert world.row("a")["state"] == BROKEN
    assert world.documents["a"]["missing"] == [3, 5]


def test_a_child_that_ended_is_started_again_after_a_while(world):
    world.ready("a")
    world.worker("a").done.errback(RewindError("another cluster's vault"))
    assert world.row("a")["state"] == REFUSED
    for _ in range(int(RESTART_DELAY_S) - 1):
        world.tick()
    assert len(world.launcher.started) == 1
    world.tick()
    assert len(world.launcher.started) == 2


def test_a_vault_that_takes_nothing_and_says_nothing_is_tried_anew(world):
    world.ready("a")
    for _ in range(200):
        world.tick()  # there is nothing to take
    assert len(world.launcher.started) == 1
    world.tick(entries=5)
    for _ in range(50):
        world.tick()
    first = world.worker("a")
    first.last_output_s = world.clock.s  # it is slow
    for _ in range(60):
        world.tick()
    assert not first.is_killed
    world.tick()
    assert first.is_killed and "seems to hang" in world.row("a")["error"]
    world.tick()
    assert len(world.launcher.started) == 2
    world.ship("a", 15)
    assert world.row("a")["state"] == OK


def test_changes_of_a_vault_are_followed(world):
    world.ready("a")
    first = world.worker("a")
    world.amend("a", {"retention": {"keep_images": 3}})
    world.tick()
    assert not first.is_killed
    world.amend("a", {"url": "file:///elsewhere"})
    world.tick()
    assert first.is_killed and world.worker("a").job["vault"]["url"] == "file:///elsewhere"
    world.amend("a", {"pause": True})
    world.tick()
    world.tick()
    assert world.worker("a").is_killed and world.row("a")["state"] == "paused"
    del world.documents["a"]
    world.tick()
    assert world.archiver.statuses == {}


def test_what_an_ended_child_still_says_of_the_old_place_is_not_of_the_new_one(world):
    """Else log would be released that the new place lacks."""
    world.ready("a")
    first = world.worker("a")
    world.amend("a", {"url": "file:///elsewhere"})
    world.tick(entries=5)
    first.hear({"event": "shipped", "index": 15, "time_ms": 5, "bytes": 7})
    assert world.archiver.keep_from() == 11 and world.row("a")["shipped_index"] is None
    world.tick()
    world.ship("a", 15)
    assert world.archiver.keep_from() == 16


def test_entries_that_came_late_from_another_server_are_told_of(world, caplog):
    world.ready("a")
    world.worker("a").hear({"event": "late", "first": 3, "last": 5})
    assert "vault a: entries 3 to 5 came late" in caplog.text


def test_what_is_known_of_a_place_goes_when_the_vault_moves(world):
    """Who takes images is told of it, and may have looked there first."""
    world.tick()
    assert world.archiver.label("a") is None
    world.archiver.record_label("a", {"id": "a place"})
    world.archiver.record_label("gone", {"id": "a place"})
    assert (world.archiver.label("a"), world.archiver.label("gone")) == ({"id": "a place"}, None)
    world.amend("a", {"url": "file:///elsewhere"})
    world.tick()
    assert world.archiver.label("a") is None


def test_the_log_is_kept_for_required_vaults_up_to_a_limit(world):
    assert world.archiver.keep_from() == 11
    world.add("b", required=False)
    world.ready("a", 8)
    assert world.archiver.keep_from() == 9
    world.tick(entries=30)
    assert world.archiver.keep_from() == 9
    world.ship("a", 20)
    assert world.archiver.keep_from() == 21
    world.tick(entries=60)
    assert world.archiver.keep_from() is None
    assert world.archiver.statuses["a"].is_log_released
    world.amend("a", {"required": False})
    world.tick()
    assert world.archiver.keep_from() is None


def test_the_log_for_vaults_is_bounded_by_the_room_on_the_disk_and_told_of_long_before(world):
    world.max_log_bytes = 20_000_000
    world.state.bytes_from = lambda index: 1_000_000 * max(world.state.archivable_index + 1 - index, 0)
    thresholds = SimpleNamespace(gap_s=1000.0, age_s=0)
    vault_inventory = SimpleNamespace(lost=lambda vault: None, age_s=lambda: None)
    alarms = BackupIssues(world.archiver, SimpleNamespace(is_leader=lambda: True), vault_inventory, thresholds)

    def grows():
        issues = list(alarms._of_held_log(world.archiver.statuses["a"], {}))
        assert all(issue.is_critical for issue in issues)
        return [issue.description for issue in issues]

    world.ready("a", 10)
    world.tick(entries=4)
    assert grows() == []
    world.tick(entries=2)
    assert grows()[0].startswith(
        "6 MB of log are kept for vault a, which is behind. At 20 MB they are released, and it will need a new backup."
    )
    assert world.archiver.keep_from() == 11
    world.tick(entries=15)
    assert world.archiver.keep_from() is None


def test_what_a_vault_has_is_noted_now_and_then_for_the_other_members(world):
    world.ready("a")
    world.ship("a", 100)
    assert world.documents["a"]["noted_index"] == 10
    world.ship("a", 6000)
    assert world.documents["a"]["noted_index"] == 6000
    other = World()
    other.documents = world.documents
    assert other.archiver.keep_from() is None or other.archiver.keep_from() == 6001


def test_an_impossible_vault_is_never_made(world):
    with pytest.raises(ReqlOpFailedError, match="URL"):
        world.add("x", url="nowhere")


@pytest.mark.parametrize(
    ("shipped", "fields", "is_followed"),
    [
        (19, {}, True),
        (18, {}, False),
        (25, {"missing": [3, 5]}, False),
        (None, {"noted_index": 10}, True),
        (None, {"pause": True, "noted_index": 19}, True),
        (None, {"pause": True, "noted_index": 18}, False),
        (19, {"pause": True, "noted_index": 10}, True),
    ],
)
def test_whether_a_log_that_begins_at_20_goes_on_where_a_vault_ends(world, shipped, fields, is_followed):
    """In doubt it does."""
    world.state.first_index, world.state.archivable_index = 20, 30
    assert world.archiver.is_contiguous("a")
    if shipped is not None:
        world.ready("a", shipped)
    world.amend("a", fields)
    world.tick()
    assert world.archiver.is_contiguous("a") == is_followed


def test_a_child_is_told_of_its_vault_the_log_and_the_places_of_older_vaults(world):
    """Of two that were added at once the one with the lower key is older, and one of an earlier version is."""
    for name, added_ms in (("b", 5), ("c", 5), ("d", 1), ("e", None), ("unread", 1)):
        world.add(name)
        world.amend(name, {"label": None if name == "unread" else {"id": name}})
        if added_ms:
            world.amend(name, {"added": time_at(added_ms)})
    world.tick()
    assert [sorted(world.worker(name).job["others"]) for name in "bcde"] == [["d", "e"], ["b", "d", "e"], ["e"], []]
    told = {"job": "ship", "log": "/log", "cluster_id": "c1", "start_after": 10, "others": {"e": {"id": "e"}}}
    assert world.worker("d").job == {**told, **vault_job_fields(world.documents["d"])}
    world.state.first_index, world.state.is_idle = 4, False
    world.tick(entries=2)
    assert world.worker("d").orders == [{"first_index": 4, "last_index": 12, "terms": [(4, 1)], "quiet_ms": None}]


def test_the_row_of_a_vault_before_and_after_it_has_said_something(world):
    settings = {
        name: value for name, value in world.documents["a"].items() if not name.endswith(("index", "claimed", "label"))
    }
    unknown = {"state": STARTING, "error": None, "gap": None, "shipped_index": None, "inventory": None}
    assert world.row("a") == {**settings, **unknown}
    for _ in range(3):
        world.tick()
    assert world.row("a") == {**settings, **unknown, "gap": 2}
    world.worker("a").hear({"event": "ready", "index": 8, "label": {"id": "place"}, "warning": "it is open"})
    for index in (9, 10):
        world.ship("a", index)
    [row] = vault_rows(world.archiver, world.documents, {"a": {"images": []}})
    assert row == {**settings, **unknown, "state": OK, "gap": 0, "shipped_index": 10, "inventory": {"images": []}}
    status = world.archiver.statuses["a"]
    assert (status.bytes, status.warning, status.label) == (14, "it is open", {"id": "place"})
    assert world.documents["a"]["label"] == {"id": "place"}


def test_each_trouble_and_its_end_are_in_the_servers_log_once(world, caplog):
    caplog.set_level("INFO", "rewinddb.backup")
    world.ready("a")
    for event in (
        {"event": "error", "message": "no route"},
        {"event": "ready", "index": 10, "warning": "it is open"},
        {"event": "ready", "index": 10, "warning": ""},
        {"event": "others_write", "message": "it may write", "is_seen": False},
        {"event": "others_write", "message": "it writes", "is_seen": True},
        {"event": "ready", "index": 10},
    ):
        for _ in range(2):
            world.worker("a").hear(event)
    for why in ("damaged", "damaged", "gone"):
        world.worker("a").done.errback(RewindError(why))
        world.clock.s += RESTART_DELAY_S
        world.tick()
    world.archiver.stop()
    assert caplog.messages == [
        "vault a: no route",
        "vault a is back",
        "vault a: it is open",
        "vault a: it is no longer open to others",
        "the log is not shipped to vault a: it writes",
        "vault a is back",
        "the log is no longer shipped to vault a: damaged",
        "the log is no longer shipped to vault a: gone",
    ]


def test_a_sign_is_worth_nothing_once_another_server_writes(world):
    world.ready("a")
    world.worker("a").hear({"event": "sign", "key": "k", "sign": "writers/1"})
    world.worker("a").hear({"event": "others_write", "message": "it writes", "is_seen": True})
    assert (world.archiver.lease_token("a"), world.archiver.lease_token("gone")) == ("", "")


def test_a_vault_that_was_refused_is_tried_at_once_when_it_is_changed(world):
    world.ready("a")
    world.worker("a").done.errback(RewindError("another cluster's vault"))
    world.amend("a", {"url": "file:///elsewhere"})
    world.tick()
    assert (world.row("a")["state"], world.row("a")["error"], len(world.launcher.started)) == (STARTING, None, 2)
    del world.documents["a"]
    world.tick()
    assert world.worker("a").is_killed


@pytest.mark.parametrize("catches_up", [False, True])
def test_the_patience_with_a_vault_begins_anew(world, catches_up):
    """When it falls behind again, and for the child that follows one that hung."""
    world.ready("a", 9)
    for _ in range(50 if catches_up else 62):
        world.tick()
    if catches_up:
        world.ship("a", 10)
    else:
        assert world.row("a")["state"] == UNAVAILABLE
    world.tick()
    worker = world.worker("a")
    for _ in range(60):
        world.tick(entries=1)
    assert not worker.is_killed


def test_a_gap_is_counted_by_the_clock_however_long_the_log_was_quiet(monkeypatch):
    monkeypatch.setattr("rewinddb.backup.service.archiver.MAX_SAMPLES", 5)
    world = World()
    world.add("a")
    world.ready("a")
    world.tick(entries=1)
    for _ in range(20):
        world.tick()
    assert world.row("a")["gap"] == 21


def test_the_gap_of_a_vault_that_catches_up_with_a_new_leader_shrinks(world):
    """The log is read once for each entry that the vault ends with. A time that is yet to come is no gap."""
    now_ms = world.clock.ms() + 1000
    world.state.changes = {4: now_ms - 9000, 7: now_ms - 5000, 10: now_ms + 5000}
    world.ready("a", 3)
    assert world.row("a")["gap"] == 9
    del world.state.changes[4]
    assert world.row("a")["gap"] == 9
    for shipped, gap_s in ((6, 5), (9, 0)):
        world.ship("a", shipped)
        assert world.row("a")["gap"] == gap_s


def test_only_required_vaults_that_are_behind_hold_log_and_lose_it(world, caplog):
    for name in ("behind", "complete", "optional"):
        world.add(name, required=name != "optional")
    world.tick(entries=30)
    for name, index in (("behind", 35), ("complete", 40), ("optional", 12)):
        world.ship(name, index)
    statuses = world.archiver.statuses.values()
    assert [world.archiver.retained_bytes(status) for status in statuses] == [30_000, 5_000, 0, 0]
    assert world.archiver.keep_from() == 11 and not any(status.is_log_released for status in statuses)
    world.max_log_bytes = 29_999
    assert world.archiver.keep_from() is world.archiver.keep_from() is None
    assert [status.is_log_released for status in statuses] == [True, True, False, False]
    assert [message.split()[1] for message in caplog.messages] == ["a", "behind"]
    world.worker("a").hear({"event": "missed", "first": 11, "last": 20})
    assert not world.archiver.statuses["a"].is_log_released and "vault a lacks the log entries 11 to 20" in caplog.text


@pytest.mark.parametrize(
    ("shipped", "log_bytes", "noted"),
    [
        (9 + RECORD_INTERVAL_ENTRIES, RECORD_INTERVAL_BYTES - 1, 10),
        (10 + RECORD_INTERVAL_ENTRIES, 0, 10 + RECORD_INTERVAL_ENTRIES),
        (11, RECORD_INTERVAL_BYTES, 11),
        (9, RECORD_INTERVAL_BYTES, 10),
    ],
)
def test_a_note_is_made_after_many_entries_or_many_bytes(world, shipped, log_bytes, noted):
    """And nothing is written without news."""
    world.ready("a")
    before, world.state.bytes_from = world.documents["a"], {11: log_bytes}.get
    world.tick()
    world.ship("a", shipped)
    assert world.documents["a"]["noted_index"] == noted and (world.documents["a"] is before) == (noted == 10)


@pytest.mark.parametrize(
    ("event", "fields", "state"),
    [
        ({"event": "error", "message": "no route"}, {"missing": [3, 5]}, UNAVAILABLE),
        ({"event": "ready", "index": 10}, {"missing": [3, 5]}, BROKEN),
        ({"event": "ready", "index": 10}, {"missing": [3, 5], "pause": True}, "paused"),
    ],
)
def test_that_a_vault_needs_an_image_is_its_state_only_while_it_could_take_one(world, event, fields, state):
    world.tick()
    world.worker("a").hear(event)
    world.amend("a", fields)
    world.tick()
    assert world.row("a")["state"] == state


def test_a_vault_that_has_everything_has_no_gap_between_two_ticks_nor_when_it_is_paused(world):
    """What it has said counts before what was noted."""
    world.ready("a")
    world.tick(entries=5)
    world.ship("a", 15)
    for fields in ({}, {"pause": True}):
        world.amend("a", fields)
        world.tick()
        world.clock.s += 0.5
        assert world.row("a")["gap"] == 0


def test_a_label_is_noted_once(world):
    """Each note is an entry that is shipped in turn."""
    world.tick()
    world.worker("a").hear({"event": "ready", "index": 10, "label": {"id": "place"}})
    noted = world.documents["a"]
    world.tick()
    world.ship("a", 10)
    assert world.documents["a"] is noted
