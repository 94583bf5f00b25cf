"""Images by any member: who is asked, what passes between the two, and what happens when one of them is lost."""

import pytest
from msgspec import structs
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred, succeed
from twisted.internet.task import Clock

from rewinddb.backup.service.images.backup_runner import LABEL_TIMEOUT_S, BackupRunner, describe_backup
from rewinddb.backup.service.images.image_servers import (
    MEMBER_TIMEOUT_S,
    ImageServerLost,
    LocalImageServer,
    RemoteImageServer,
)
from rewinddb.backup.service.images.local_capture import (
    CATCH_UP_TIMEOUT_S,
    CHECKPOINT_ATTEMPTS,
    OPEN_TIMEOUT_S,
    POLL_INTERVAL_S,
    CaptureContext,
)
from rewinddb.backup.service.images.messages import (
    PROGRESS_PREFIX,
    REQUEST_PREFIX,
    ImageDestination,
    ImageOutcome,
    ImageProgress,
    ImageRequest,
    ImageSpec,
    decode_progress,
    decode_request,
    encode_progress,
    encode_request,
)
from rewinddb.backup.service.images.remote_requests import LEADER_TIMEOUT_S, UNKNOWN_ATTEMPT, ImageRequestHandler
from rewinddb.backup.service.images.server_choice import MAX_LAG_ENTRIES, ImageCandidate, rank_candidates
from rewinddb.backup.service.service import Sleeper
from rewinddb.backup.service.untyped_rows import BACKUPS, RUNNING, VAULTS, job_fields, vault_document
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.untyped_queue import Job

LABEL = {"format": 1, "id": "a place", "cluster_id": "c", "created_ms": 1}
LEADER, FOLLOWER = 1, 2


def candidate(member_id, **more):
    seen = {"is_able": True, "is_learner": False, "lag_entries": 0, "is_disk_low": False, "indexes_waiting": 0}
    return ImageCandidate(member_id, f"s{member_id}", **{**seen, **more})


def test_the_least_busy_member_is_asked_first():
    members = [
        candidate(2, lag_entries=5),
        candidate(3, lag_entries=1),
        candidate(4, lag_entries=1, is_learner=True),
        candidate(5, indexes_waiting=1),
        candidate(6, is_disk_low=True),
        candidate(7, is_able=False),
        candidate(8, lag_entries=MAX_LAG_ENTRIES + 1),
    ]
    assert [one.member_id for one in rank_candidates(members)] == [4, 3, 2, 5]
    assert rank_candidates([]) == []
    equals = [candidate(9, lag_entries=MAX_LAG_ENTRIES), candidate(8, lag_entries=MAX_LAG_ENTRIES)]
    assert rank_candidates(equals) == equals[::-1]


def test_messages_come_out_as_they_went_in():
    asked = ImageSpec([ImageDestination({"name": "v"}, True, LABEL)], ["shop"], 5, True, 9)
    order = ImageRequest("x", asked)
    report = ImageProgress("x", "done", 7, 3, 2, 1, [ImageOutcome(rows=1, tables=["a.b"])])
    assert encode_request(order).startswith(REQUEST_PREFIX) and encode_progress(report).startswith(PROGRESS_PREFIX)
    assert decode_request(encode_request(order)) == order
    assert decode_progress(encode_progress(report)) == report


# -- a server's data and its children


class Child:
    """A child process that does what the test says."""

    def __init__(self, job, hear):
        self.job = job
        self.hear = hear
        self.done = Deferred()
        self.orders = []
        self.last_output_s = 0.0

    def send(self, order):
        self.orders.append(order)

    def enter(self):
        self.hear({"event": "entered", "label": LABEL})

    def progress(self, rows):
        self.hear({"event": "progress", "rows": rows, "bytes": 10 * rows})

    def finish(self, rows):
        tables = [{"db": "shop", "table": "orders"}]
        result = {
            "rows": rows,
            "bytes": 10 * rows,
            "stored_bytes": rows,
            "tables": tables,
            "selection": [],
            "manifest_sha256": "m1",
        }
        self.done.callback(result)

    def kill(self, why, is_of_source=False):
        if not self.done.called:
            self.done.errback(RewindError(why))


class Server:
    """One server's part: data at some log index, children, checkpoints in a folder."""

    def __init__(self, clock, folder, applied_index=100):
        self.clock = clock
        self.catalog = Catalog()
        self.applied_index = applied_index
        self.folder = folder
        self.started = []
        self.overloaded = 0
        self.seconds = clock.seconds
        self.taker = CaptureContext(
            self, self, Sleeper(clock), lambda call, *args: succeed(call(*args)), folder, "c", "1.0", 60.0, 0
        )

    def count(self, table_id):
        return 10 * table_id

    def term(self, log_index):
        return 3

    def checkpoint(self, folder):
        if self.overloaded:
            self.overloaded -= 1
            raise Overloaded("busy")
        folder.mkdir()
        return succeed(self.applied_index)

    @property
    def checkpoints(self):
        return list(self.folder.iterdir()) if self.folder.exists() else []

    def start(self, job, hear):
        worker = Child(job, hear)
        self.started.append(worker)
        return worker


def asked_for(*names, from_index=100):
    return ImageSpec(
        [ImageDestination({"name": name}, True, LABEL) for name in names or ("main",)], [], 0, False, from_index
    )


class Line:
    """The link between the two, which can be cut."""

    def __init__(self, clock, follower):
        self.is_cut = False
        self.leader_id = LEADER
        self.orders = ImageRequestHandler(follower.taker, self.to_leader, lambda: self.leader_id, clock.seconds)
        self.there = RemoteImageServer("s2", self.to_follower, Sleeper(clock), clock.seconds)

    def to_follower(self, order):
        if not self.is_cut:
            self.orders.on_message(LEADER, encode_request(order))

    def to_leader(self, member, message):
        assert member == LEADER
        if not self.is_cut:
            self.there.on_progress(decode_progress(message))


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def follower(clock, tmp_path):
    return Server(clock, tmp_path / "follower")


@pytest.fixture
def line(clock, follower):
    return Line(clock, follower)


def pass_time(clock, line, seconds):
    for _ in range(int(seconds * 4)):
        clock.advance(0.25)
        if clock.seconds() % 1 == 0:
            line.orders.tick()


def outcome_of(deferred):
    """What a Deferred fired with; None if it did not yet."""
    found = []
    deferred.addBoth(found.append)
    return found[0] if found else None


def begun(line, asked):
    return ensureDeferred(line.there.prepare(asked))


def test_a_follower_that_cannot_even_begin_says_so(clock, follower, line):
    """Else the backup would wait for it for ever."""
    follower.folder.touch()  # a file, where a folder is to be made
    prepared = begun(line, asked_for())
    pass_time(clock, line, 1)
    failure = outcome_of(prepared)
    assert failure.check(ImageServerLost) and "File exists" in str(failure.value)


def test_an_image_that_was_never_begun_can_be_cancelled_and_ended(follower):
    here = LocalImageServer("s1", follower.taker, lambda name, label: None)
    here.cancel("It was cancelled.")
    ended = ensureDeferred(here.end())
    assert ended.called and outcome_of(ended) is None and follower.started == []


def test_only_the_leader_gives_orders(clock, follower, line):
    """An order on its way from the one before comes too late."""
    line.leader_id = LEADER + 1
    begun(line, asked_for())
    pass_time(clock, line, 2)
    assert follower.started == []


def test_a_follower_takes_an_image_step_by_step(clock, follower, line):
    follower.applied_index = 97
    prepared = begun(line, asked_for("main", "other"))
    pass_time(clock, line, 1)
    assert [worker.job["label"] for worker in follower.started] == [LABEL, LABEL]
    for worker in follower.started:
        worker.enter()
    pass_time(clock, line, 2)
    assert not prepared.called and not follower.checkpoints  # it lacks what was written before the backup was asked for
    follower.applied_index = 104
    pass_time(clock, line, 1)
    assert outcome_of(prepared) == 104
    [checkpoint] = follower.checkpoints
    told = []
    taken = ensureDeferred(line.there.take_image("an-image", 5_000, lambda *figures: told.append(figures)))
    pass_time(clock, line, 1)
    for worker in follower.started:
        [wanted] = worker.orders
        assert wanted["checkpoint"] == str(checkpoint)
        order = wanted["order"]
        assert (order["image"], order["time_ms"], order["raft_term"]) == ("an-image", 5_000, 3)
    follower.started[0].progress(30)
    follower.started[1].progress(20)
    pass_time(clock, line, 2)
    assert told[-1] == (50, 30, 300)
    follower.started[0].finish(40)
    pass_time(clock, line, 1)
    assert not taken.called
    follower.started[1].kill("the vault is full")
    pass_time(clock, line, 1)
    first, second = outcome_of(taken)
    assert (first.rows, first.tables, first.error) == (40, ["shop.orders"], "")
    assert second.error == "the vault is full"
    assert not follower.checkpoints


def test_a_follower_that_cannot_enter_a_vault_says_so_before_anything_is_written(clock, follower, line):
    prepared = begun(line, asked_for("main", "other"))
    pass_time(clock, line, 1)
    follower.started[0].enter()
    follower.started[1].kill("it is another place here")
    pass_time(clock, line, 1)
    failure = outcome_of(prepared)
    assert failure.check(ImageServerLost) and "vault other: it is another place here" in str(failure.value)
    assert follower.started[0].done.called and not follower.checkpoints


@pytest.mark.parametrize(
    ("lag", "seconds", "words"), [(0, OPEN_TIMEOUT_S, "did not answer"), (9, CATCH_UP_TIMEOUT_S, "9 entries")]
)
def test_a_follower_does_not_wait_for_ever(clock, follower, line, lag, seconds, words):
    follower.applied_index -= lag
    prepared = begun(line, asked_for())
    if lag:
        follower.started[0].enter()
    pass_time(clock, line, seconds + 2)
    assert words in str(outcome_of(prepared).value)


def test_a_checkpoint_is_tried_again_while_the_store_is_busy(clock, follower, line):
    follower.overloaded = 3
    prepared = begun(line, asked_for())
    follower.started[0].enter()
    pass_time(clock, line, 3)
    assert outcome_of(prepared) == 100


def test_a_follower_that_is_silent_is_lost(clock, line):
    line.is_cut = True
    prepared = begun(line, asked_for())
    pass_time(clock, line, MEMBER_TIMEOUT_S - 1)
    assert not prepared.called
    pass_time(clock, line, 2)
    assert outcome_of(prepared).check(ImageServerLost)


def test_the_next_member_in_turn_has_not_been_silent_before_it_was_asked(clock, follower, line):
    clock.advance(10 * MEMBER_TIMEOUT_S)
    prepared = begun(line, asked_for())
    follower.started[0].enter()
    pass_time(clock, line, 1)
    assert outcome_of(prepared) == 100


def ready(clock, follower, line):
    """Goes on to where the image is being written; the Deferred of its outcomes."""
    prepared = begun(line, asked_for())
    follower.started[-1].enter()
    pass_time(clock, line, 1)
    assert outcome_of(prepared) == 100
    taken = ensureDeferred(line.there.take_image("an-image", 5_000, lambda *figures: None))
    pass_time(clock, line, 1)
    assert len(follower.started[-1].orders) == 1
    return taken


def test_a_follower_that_is_cut_off_gives_up_before_the_leader_takes_it_for_lost(clock, follower, line):
    taken = ready(clock, follower, line)
    line.is_cut = True
    pass_time(clock, line, LEADER_TIMEOUT_S + 2)
    assert follower.started[0].done.called and not follower.checkpoints
    assert not taken.called
    pass_time(clock, line, MEMBER_TIMEOUT_S - LEADER_TIMEOUT_S)
    assert outcome_of(taken).check(ImageServerLost)


def test_a_follower_that_started_anew_does_not_know_the_image(clock, follower, line, tmp_path):
    taken = ready(clock, follower, line)
    reborn = Server(clock, tmp_path / "reborn")
    line.orders = ImageRequestHandler(reborn.taker, line.to_leader, lambda: LEADER, clock.seconds)
    pass_time(clock, line, 2)
    assert outcome_of(taken).check(ImageServerLost)
    assert not reborn.started


def test_a_follower_ends_its_work_for_who_does_not_lead_any_more(clock, follower, line):
    taken = ready(clock, follower, line)
    line.leader_id = 3
    pass_time(clock, line, 2)
    assert follower.started[0].done.called and not follower.checkpoints
    pass_time(clock, line, MEMBER_TIMEOUT_S)
    assert outcome_of(taken).check(ImageServerLost)
    assert len(follower.started) == 1


def test_a_cancelled_image_ends_on_both_sides(clock, follower, line):
    taken = ready(clock, follower, line)
    line.there.cancel("it was cancelled")
    pass_time(clock, line, 1)
    failure = outcome_of(taken)
    assert str(failure.value) == "it was cancelled" and not failure.check(ImageServerLost)
    assert follower.started[0].done.called and not follower.checkpoints


def test_a_new_order_takes_the_place_of_one_before(clock, follower, line):
    ready(clock, follower, line)
    line.there = RemoteImageServer("s2", line.to_follower, Sleeper(clock), clock.seconds)
    prepared = begun(line, asked_for())
    assert follower.started[0].done.called
    follower.started[1].enter()
    pass_time(clock, line, 1)
    assert outcome_of(prepared) == 100


def test_lost_messages_change_nothing(clock, follower, line):
    line.is_cut = True
    prepared = begun(line, asked_for())
    pass_time(clock, line, 3)
    line.is_cut = False
    pass_time(clock, line, 2)
    follower.started[0].enter()
    line.is_cut = True
    pass_time(clock, line, 3)  # "ready" is lost
    line.is_cut = False
    pass_time(clock, line, 2)
    assert outcome_of(prepared) == 100 and len(follower.started) == 1


def test_a_server_that_stops_leaves_nothing(clock, follower, line):
    ready(clock, follower, line)
    line.orders.stop()
    pass_time(clock, line, 1)
    assert follower.started[0].done.called and not follower.checkpoints


def test_a_follower_goes_on_as_long_as_it_is_asked_also_while_nobody_is_known_to_lead(clock, follower, line):
    taken = ready(clock, follower, line)
    pass_time(clock, line, 2 * MEMBER_TIMEOUT_S)
    line.leader_id = None
    pass_time(clock, line, LEADER_TIMEOUT_S - 2)
    line.leader_id = LEADER
    follower.started[0].finish(4)
    pass_time(clock, line, 0.5)
    assert [outcome.rows for outcome in outcome_of(taken)] == [4]


@pytest.mark.parametrize("end", ["cancel", "stop", "silence", "another"])
def test_a_follower_that_waits_with_its_checkpoint_keeps_nothing_once_the_image_is_not_wanted(
    clock, follower, line, end
):
    """It says nothing more of it, and does not know it when it is asked again."""
    prepared = begun(line, asked_for())
    follower.started[0].enter()
    clock.pump([POLL_INTERVAL_S] * 2)
    assert outcome_of(prepared) == 100, "it is told at once"
    there = line.there
    if end == "another":
        line.to_follower(ImageRequest("another", asked_for()))
    else:
        {"cancel": lambda: ensureDeferred(there.end()), "stop": line.orders.stop, "silence": list}[end]()
    clock.advance(LEADER_TIMEOUT_S + 1 if end == "silence" else 0)
    line.orders.tick()
    clock.advance(0.25)
    assert follower.started[0].done.called and not follower.checkpoints and not follower.started[0].orders
    taken = ensureDeferred(there.take_image("i", 1, lambda *figures: None))
    clock.advance(0.25)
    assert str(outcome_of(taken).value) == UNKNOWN_ATTEMPT
    assert [worker.done.called for worker in follower.started[1:]] == [False] * (end == "another")


# -- the leader's job


class Remote:
    """Another place, scripted: an index or an error for `prepare`, outcomes or an error for `take`."""

    def __init__(self, name, prepared, taken=None):
        self.name = name
        self.asked = None
        self.is_ended = False
        self._prepared = prepared
        self._taken = taken

    async def prepare(self, asked):
        self.asked = asked
        return _given(self._prepared)

    async def take_image(self, image, time_ms, progress):
        progress(5, 5, 50)
        return _given(self._taken)

    def cancel(self, why):
        pass

    async def end(self):
        self.is_ended = True


def _given(value):
    if isinstance(value, Exception):
        raise value
    return value


class Leader:
    """The leader's own part of backups."""

    def __init__(self, clock, folder):
        self.clock = clock
        self.server = Server(clock, folder)
        self.labels = {"main": LABEL}
        self.catalog = self.server.catalog
        self.records = SystemDocuments(
            lambda: self.catalog, self.propose, lambda: True, lambda: 77_000, lambda: None, DeferredLock()
        )
        self.records.put(VAULTS, "main", vault_document("main", {"id": "main", "url": f"file://{folder}/v"}, 0))
        self.work = BackupRunner(
            self.server.taker, self.records, self, lambda name: self.records.documents(VAULTS)[name]
        )
        self.others = []
        self.work.set_servers(lambda: "s1", lambda: self.others)
        fields = {"databases": [], "tables": [], "vaults": ["main"], "max_bytes_per_s": 0, "hold": False}
        row = {**job_fields("b", "b", 0, "admin"), **fields, "state": RUNNING, "server": None, "images": []}
        self.records.put(BACKUPS, "b", row)
        self.job = Job(row, self, 0.0)

    def propose(self, effects):
        for effect in effects:
            self.catalog.apply(effect)
        return succeed(None)

    def seconds(self):
        return self.clock.seconds()

    def wake_feeds(self):
        pass

    def label(self, vault_id):
        return self.labels.get(vault_id)

    def lease_token(self, vault_id):
        return ""

    def record_label(self, vault_id, label):
        self.labels[vault_id] = label

    def run(self):
        return ensureDeferred(self.work.back_up(self.job))


@pytest.fixture
def leader(clock, tmp_path):
    return Leader(clock, tmp_path / "leader")


WHOLE = [ImageOutcome(rows=5, bytes=50, stored_bytes=20, tables=["a.b"], manifest_sha256="m2")]


def test_the_first_member_that_can_takes_the_image(leader):
    leader.others = [
        Remote("s2", ImageServerLost("nothing was heard of it")),
        Remote("s3", 120, WHOLE),
        Remote("s4", AssertionError("is not asked")),
    ]
    row = outcome_of(leader.run())
    assert (row["rows"], row["bytes"], row["log_index"]) == (5, 50, 120)
    [image] = row["images"]
    assert image["vault"] == "main" and "-120-" in image["image"]
    assert image["manifest_sha256"] == "m2"
    assert row["warnings"] == ["not taken by s2: nothing was heard of it"]
    assert leader.job.row["server"] == "s3"
    assert [other.is_ended for other in leader.others] == [True, True, False]
    [vault] = leader.others[1].asked.vaults
    assert vault.label == LABEL and vault.access["name"] == "main"
    assert not leader.server.started


@pytest.mark.parametrize(
    ("asked", "percent"),
    [({}, 8.3), ({"databases": ["shop"]}, 16.7), ({"tables": ["logs.events"]}, 16.7), ({"vaults": ["main"] * 2}, 4.2)],
)
def test_a_backup_shows_how_much_of_the_chosen_rows_is_done(leader, asked, percent):
    """Here 5 rows of 60, of which 30 are in `shop.items` and `shop.carts`, and 30 in `logs.events`."""
    for table_id, database, name in ((1, "shop", "items"), (2, "shop", "carts"), (3, "logs", "events")):
        if database not in leader.catalog.databases:
            leader.catalog.apply((int(Kind.CREATE_DATABASE), database, database))
        leader.catalog.apply((int(Kind.CREATE_TABLE), table_id, f"t{table_id}", database, name, "id", {}))
    leader.job.row |= asked
    leader.others = [Remote("s2", 120, WHOLE * len(leader.job.row["vaults"]))]
    assert outcome_of(leader.run())["rows"] == 5
    assert leader.job.row["percent"] == percent


def test_a_member_lost_in_the_middle_is_followed_by_the_leader_from_the_start(clock, leader):
    leader.others = [Remote("s2", 120, ImageServerLost("nothing was heard of it"))]
    done = leader.run()
    clock.advance(0.25)
    [worker] = leader.server.started
    assert worker.job["label"] is None
    assert leader.job.row["server"] == "s1"
    assert leader.job.row["rows"] == 0
    [order] = worker.orders
    worker.enter()
    worker.finish(6)
    clock.advance(0.25)
    row = outcome_of(done)
    assert (row["rows"], row["log_index"]) == (6, 100)
    assert order["order"]["time_ms"] == 77_000
    assert not leader.server.checkpoints


@pytest.mark.parametrize(
    ("index", "selection", "left"), [(120, [], None), (119, [], [50, 120]), (130, ["a.b"], [50, 120])]
)
def test_only_a_whole_image_behind_them_makes_good_for_entries_that_a_vault_lacks(leader, index, selection, left):
    leader.records.amend(VAULTS, "main", {"missing": [50, 120]})
    [whole] = WHOLE
    leader.others = [Remote("s2", index, [structs.replace(whole, selection=selection)])]
    assert outcome_of(leader.run())["log_index"] == index
    assert leader.records.documents(VAULTS)["main"]["missing"] == left


@pytest.mark.parametrize(("asked", "usual", "limit"), [(5, 7, 5), (0, 7, 7), (5, 0, 5), (0, 0, 0)])
def test_an_image_is_written_as_fast_as_was_asked_for_or_as_the_settings_say(clock, leader, asked, usual, limit):
    leader.job.row |= {"max_bytes_per_s": asked, "hold": True}
    leader.server.taker.max_bytes_per_s = usual
    leader.run()
    clock.advance(0.25)
    [order] = leader.server.started[0].orders
    assert (order["order"]["max_bytes_per_s"], order["hold"]) == (limit, True)


def test_a_vault_that_fails_a_member_in_the_middle_fails_the_backup(leader):
    leader.others = [Remote("s2", 120, [ImageOutcome("the vault is full")])]
    failure = outcome_of(leader.run())
    assert str(failure.value) == "in vault main: the vault is full"
    assert not leader.server.started and leader.job.row["images"] == []
    assert (leader.job.row["log_index"], leader.job.on_cancel) == (120, None)


def test_a_backup_that_failed_in_one_vault_says_where_it_is_whole(leader):
    leader.records.put(VAULTS, "far", vault_document("far", {"id": "far", "url": "file:///far"}, 0))
    leader.labels["far"] = LABEL
    leader.job.row["vaults"] = ["far", "main"]
    leader.others = [Remote("s2", 120, [ImageOutcome("the vault is full"), *WHOLE])]
    assert str(outcome_of(leader.run()).value) == "in vault far: the vault is full (It is whole in vault main.)"
    assert [image["vault"] for image in leader.job.row["images"]] == ["main"]


def test_without_knowing_a_vaults_label_the_leader_takes_the_image_itself(clock, leader):
    leader.labels.clear()
    leader.others = [Remote("s2", AssertionError("is not asked"))]
    done = leader.run()
    clock.pump([POLL_INTERVAL_S] * int(LABEL_TIMEOUT_S / POLL_INTERVAL_S + 2))
    [worker] = leader.server.started
    worker.enter()
    worker.finish(6)
    clock.advance(0.25)
    assert outcome_of(done)["rows"] == 6
    assert leader.labels == {"main": LABEL}  # from now on others can be asked


def test_a_label_that_comes_soon_is_waited_for(clock, leader):
    leader.labels.clear()
    leader.others = [Remote("s2", 120, WHOLE)]
    done = leader.run()
    clock.advance(0.25)
    leader.labels["main"] = LABEL
    clock.advance(0.25)
    assert outcome_of(done)["rows"] == 5 and leader.job.row["server"] == "s2"


def test_a_cancelled_job_is_not_given_to_the_next_server(leader):
    class Cancelled(Remote):
        async def prepare(self, asked):
            leader.job.cancel("enough")
            raise ImageServerLost("it is over")

    leader.others = [Cancelled("s2", 0), Remote("s3", AssertionError("is not asked"))]
    assert str(outcome_of(leader.run()).value) == "enough"


def test_here_ends_its_children_when_it_is_cancelled(clock, leader):
    done = leader.run()
    clock.advance(0.25)
    leader.job.cancel("enough")
    clock.advance(0.25)
    assert "enough" in str(outcome_of(done).value)
    assert not leader.server.checkpoints


def test_what_stalls_here_is_ended(clock, leader):
    place = LocalImageServer("s1", leader.server.taker, lambda name, label: None)
    assert outcome_of(ensureDeferred(place.prepare(asked_for()))) == 100
    taken = ensureDeferred(place.take_image("i", 1, lambda *figures: None))
    clock.pump([0.25] * 250)
    [outcome] = outcome_of(taken)
    assert "vault seems to hang" in outcome.error


@pytest.mark.parametrize("overloaded", [CHECKPOINT_ATTEMPTS - 1, CHECKPOINT_ATTEMPTS])
def test_a_server_that_is_overloaded_for_long_takes_no_image_of_nothing(tmp_path, overloaded):
    server = Server(Clock(), tmp_path)
    server.overloaded = overloaded
    taking = server.taker.begin(ImageSpec([], [], 0, False, 0))
    outcome = []
    ensureDeferred(taking.checkpoint()).addBoth(outcome.append)
    server.clock.pump([POLL_INTERVAL_S] * (CHECKPOINT_ATTEMPTS - 5))
    assert outcome == [], "the store has had no time"
    server.clock.pump([POLL_INTERVAL_S] * 10)
    if overloaded < CHECKPOINT_ATTEMPTS:
        assert outcome == [100] and len(server.checkpoints) == 1
    else:
        assert isinstance(outcome[0].value, Overloaded) and server.checkpoints == []


def test_here_tells_the_rows_of_all_vaults_and_those_of_the_furthest(clock, leader):
    place, told = LocalImageServer("s1", leader.server.taker, lambda name, label: None), []
    ensureDeferred(place.prepare(asked_for("main", "other")))
    ensureDeferred(place.take_image("i", 1, lambda *figures: told.append(figures)))
    for worker, rows in zip(leader.server.started, (20, 30), strict=True):
        worker.progress(rows)
    clock.advance(0.25)
    assert told == [(50, 30, 300)]


def test_a_member_gets_each_order_at_once_then_once_a_second_and_is_told_of_the_end(clock):
    sent = []
    there = RemoteImageServer("s2", lambda order: sent.append((clock.seconds(), order)), Sleeper(clock), clock.seconds)
    ensureDeferred(there.prepare(asked_for()))
    there.on_progress(ImageProgress("another attempt", "ready"))
    clock.pump([0.25] * 9)
    there.on_progress(ImageProgress(there.attempt, "ready"))
    clock.advance(0.25)
    ensureDeferred(there.take_image("i", 5, lambda *figures: None))
    ensureDeferred(there.end())
    assert sent == [
        *((second, ImageRequest(there.attempt, asked_for())) for second in range(3)),
        (2.5, ImageRequest(there.attempt, image="i", time_ms=5)),
        (2.5, ImageRequest(there.attempt, is_over=True)),
    ]


def test_the_time_until_the_checkpoint_is_there_is_not_one_in_which_a_vault_hangs(clock, leader):
    place = LocalImageServer("s1", leader.server.taker, lambda name, label: None)
    ensureDeferred(place.prepare(asked_for()))
    clock.advance(100)
    taken = ensureDeferred(place.take_image("i", 1, lambda *figures: None))
    clock.pump([1] * 59)
    assert not taken.called


def test_no_label_is_waited_for_of_a_vault_that_is_paused(leader):
    leader.labels.clear()
    leader.records.amend(VAULTS, "main", {"pause": True})
    leader.others = [Remote("s2", AssertionError("is not asked"))]
    leader.run()
    assert leader.job.row["server"] == "s1" and len(leader.server.started) == 1


@pytest.mark.parametrize(
    ("required", "full", "error", "warnings"),
    [
        ([], ["far", "main"], "in vault far: it is full; in vault main: it is full", None),
        (["main"], ["far", "main"], "in vault main: it is full", None),
        (["main"], ["main"], "in vault main: it is full (It is whole in vault far.)", None),
        (["main"], ["far"], None, ["in vault far: it is full"]),
        ([], ["main"], None, ["in vault main: it is full"]),
    ],
)
def test_a_backup_has_to_be_in_each_vault_that_is_required_and_in_one_at_least(leader, required, full, error, warnings):
    leader.job.row["vaults"] = names = ["far", "main"]
    for name in names:
        leader.records.put(
            VAULTS, name, vault_document(name, {"url": f"file:///{name}", "required": name in required}, 0)
        )
        leader.labels[name] = LABEL
    leader.others = [Remote("s2", 120, [ImageOutcome("it is full") if name in full else WHOLE[0] for name in names])]
    outcome = outcome_of(leader.run())
    if error:
        assert str(outcome.value) == error
    else:
        assert (outcome["warnings"], outcome["rows"], outcome["tables_done"]) == (warnings, 5, ["a.b"])
    images = [(image["vault"], image["url"], image["bytes"]) for image in leader.job.row["images"]]
    assert images == [(name, f"file:///{name}", 20) for name in names if name not in full]


@pytest.mark.parametrize(
    ("end", "event", "message"),
    [
        (
            {"state": "successful", "server": "s2", "error": None},
            "backup successful",
            "n of database shop, table a.b: 5 rows, 50 bytes at log index 9 in 2 s by server s2, in main (file:///v)",
        ),
        ({"state": "failed", "error": "it is full"}, "backup failed", "n of database shop, table a.b: it is full"),
    ],
)
def test_what_the_log_of_backups_says_of_one(end, event, message):
    same = {"name": "n", "databases": ["shop"], "tables": ["a.b"], "rows": 5, "bytes": 50, "log_index": 9, "seconds": 2}
    images = [{"vault": "main", "url": "file:///v"}]
    fields = {**same, "backup": "b", "where": images, "error": end["error"], "server": end.get("server")}
    assert describe_backup({"id": "b", **same, "images": images, **end}) == (event, f"{event}: {message}", fields)
