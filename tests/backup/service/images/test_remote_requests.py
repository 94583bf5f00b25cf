"""The protocol by which a follower takes a base backup for the leader, with lost messages and lost members."""

import pytest
from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.images.image_servers import MEMBER_TIMEOUT_S, ImageServerLost, RemoteImageServer
from rewinddb.backup.service.images.local_capture import (
    CATCH_UP_TIMEOUT_S,
    CHECKPOINT_ATTEMPTS,
    OPEN_TIMEOUT_S,
    POLL_INTERVAL_S,
)
from rewinddb.backup.service.images.messages import (
    ImageDestination,
    ImageProgress,
    ImageRequest,
    ImageSpec,
    decode_progress,
    encode_request,
)
from rewinddb.backup.service.images.remote_requests import LEADER_TIMEOUT_S, UNKNOWN_ATTEMPT, ImageRequestHandler
from rewinddb.model.errors import RewindError
from tests.backup.service.images.kit import LABEL, CaptureServer, complete, open_vault, report_rows
from tests.backup.service.kit import outcome_of

LEADER = 1


def spec(*names):
    vaults = [
        ImageDestination({"name": name, "url": f"file:///{name}"}, is_known=True, label=LABEL)
        for name in names or ("main",)
    ]
    return ImageSpec(vaults, [], 0, hold=False, from_index=100)


class Follower(CaptureServer):
    """A follower, the leader's `remote` for it, and a link between them that can be cut."""

    is_cut = False
    leader_id = LEADER

    def __init__(self, data_dir):
        super().__init__(data_dir)
        self.restart()
        self.new_attempt()

    def restart(self):
        self.handler = ImageRequestHandler(self.context, self, self._to_leader, lambda: self.leader_id)

    def new_attempt(self):
        self.remote = RemoteImageServer("s2", self.receive, self.context.sleeper, self.clock.seconds)

    def receive(self, request):
        if not self.is_cut:
            self.handler.on_message(LEADER, encode_request(request))

    def _to_leader(self, member, message):
        assert member == LEADER
        if not self.is_cut:
            self.remote.on_progress(decode_progress(message))

    def wait(self, seconds):
        for _ in range(int(seconds * 4)):
            self.clock.advance(0.25)
            if self.clock.seconds() % 1 == 0:
                self.handler.tick()

    def prepare(self, *names):
        return ensureDeferred(self.remote.prepare(spec(*names)))

    def take(self, progress=lambda *totals: None):
        return ensureDeferred(self.remote.take_image("an-image", 5_000, progress))

    def start_writing(self):
        """Runs until the backup is being written, and returns the Deferred of its outcomes."""
        prepared = self.prepare()
        open_vault(self.workers[-1])
        self.wait(1)
        assert outcome_of(prepared) == 100
        taken = self.take()
        self.wait(1)
        assert len(self.workers[-1].commands) == 1
        return taken

    @property
    def is_cleaned_up(self):
        return self.workers[0].done.called and not self.checkpoints


@pytest.fixture
def follower(tmp_path):
    return Follower(tmp_path)


def is_lost(deferred):
    return isinstance(outcome_of(deferred), ImageServerLost)


def test_follower_catches_up_takes_a_checkpoint_and_reports_each_vault(follower):
    follower.applied_index = 97
    prepared = follower.prepare("main", "other")
    first, second = follower.workers
    for worker in follower.workers:
        assert worker.request.label == LABEL
        open_vault(worker)
    follower.wait(2)
    assert not prepared.called and not follower.checkpoints
    follower.applied_index = 104
    follower.wait(1)
    assert outcome_of(prepared) == 104
    reports = []
    taken = follower.take(lambda *totals: reports.append(totals))
    follower.wait(1)
    [command] = first.commands
    assert [command.checkpoint] == follower.checkpoints and second.commands == [command]
    assert (command.image.image, command.image.time_ms, command.image.raft_term) == ("an-image", 5_000, 3)
    report_rows(first, 30)
    report_rows(second, 20)
    complete(first, 40)
    follower.wait(2)
    assert reports[-1] == (50, 30, 300) and not taken.called
    second.fail("full")
    follower.wait(1)
    outcomes = [(outcome.rows, outcome.tables, outcome.error) for outcome in outcome_of(taken)]
    assert outcomes == [(40, ["shop.orders"], ""), (0, [], "full")] and follower.is_cleaned_up


def test_requests_are_repeated_every_second(follower):
    sent = []
    remote = RemoteImageServer(
        "s2",
        lambda request: sent.append((follower.clock.seconds(), request)),
        follower.context.sleeper,
        follower.clock.seconds,
    )
    ensureDeferred(remote.prepare(spec()))
    remote.on_progress(ImageProgress("another attempt", "ready"))
    follower.wait(2.25)
    remote.on_progress(ImageProgress(remote.attempt, "ready"))
    follower.wait(0.25)
    ensureDeferred(remote.take_image("i", 5, print))
    ensureDeferred(remote.end())
    assert sent == [
        *((second, ImageRequest(remote.attempt, spec())) for second in range(3)),
        (2.5, ImageRequest(remote.attempt, image="i", time_ms=5)),
        (2.5, ImageRequest(remote.attempt, is_over=True)),
    ]


def test_request_from_a_deposed_leader_is_ignored(follower):
    follower.leader_id = LEADER + 1
    follower.prepare()
    follower.wait(2)
    assert follower.workers == []


def test_failure_to_start_is_reported(follower):
    follower.context.work_dir.touch()
    prepared = follower.prepare()
    follower.wait(1)
    assert is_lost(prepared)


def test_failure_to_open_a_vault_is_reported_before_anything_is_written(follower):
    prepared = follower.prepare("main", "other")
    open_vault(follower.workers[0])
    follower.workers[1].fail("another location")
    follower.wait(1)
    error = outcome_of(prepared)
    assert isinstance(error, ImageServerLost) and "other: another location" in str(error) and follower.is_cleaned_up


@pytest.mark.parametrize(("lag", "timeout_s"), [(0, OPEN_TIMEOUT_S), (9, CATCH_UP_TIMEOUT_S)])
def test_opening_and_catching_up_time_out(follower, lag, timeout_s):
    follower.applied_index -= lag
    prepared = follower.prepare()
    if lag:
        open_vault(follower.workers[0])
    follower.wait(timeout_s - 1)
    assert not prepared.called
    follower.wait(3)
    assert is_lost(prepared)


@pytest.mark.parametrize("overloads", [CHECKPOINT_ATTEMPTS - 1, CHECKPOINT_ATTEMPTS])
def test_checkpoint_is_retried_while_the_store_is_busy(follower, overloads):
    follower.overloads = overloads
    prepared = follower.prepare()
    open_vault(follower.workers[0])
    follower.clock.pump([POLL_INTERVAL_S] * (CHECKPOINT_ATTEMPTS + 5))
    assert outcome_of(prepared) == 100 if overloads < CHECKPOINT_ATTEMPTS else is_lost(prepared)


def test_silent_follower_is_lost_counting_from_the_first_request(follower):
    follower.wait(10 * MEMBER_TIMEOUT_S)
    follower.is_cut = True
    prepared = follower.prepare()
    follower.wait(MEMBER_TIMEOUT_S - 1)
    assert not prepared.called
    follower.wait(2)
    assert is_lost(prepared)


def test_lost_messages_are_harmless(follower):
    follower.is_cut = True
    prepared = follower.prepare()
    follower.wait(3)
    follower.is_cut = False
    follower.wait(2)
    open_vault(follower.workers[0])
    follower.is_cut = True
    follower.wait(3)
    follower.is_cut = False
    follower.wait(2)
    assert outcome_of(prepared) == 100 and len(follower.workers) == 1


def test_partitioned_follower_gives_up_before_the_leader_moves_on(follower):
    taken = follower.start_writing()
    follower.is_cut = True
    follower.wait(LEADER_TIMEOUT_S + 2)
    assert follower.is_cleaned_up and not taken.called
    follower.wait(MEMBER_TIMEOUT_S - LEADER_TIMEOUT_S)
    assert is_lost(taken)


def test_restarted_follower_is_lost(follower):
    taken = follower.start_writing()
    follower.restart()
    follower.wait(2)
    assert is_lost(taken) and len(follower.workers) == 1


def test_follower_abandons_the_backup_of_a_deposed_leader(follower):
    taken = follower.start_writing()
    follower.leader_id = 3
    follower.wait(2)
    assert follower.is_cleaned_up
    follower.wait(MEMBER_TIMEOUT_S)
    assert is_lost(taken) and len(follower.workers) == 1


def test_follower_continues_while_the_leader_is_briefly_unknown(follower):
    taken = follower.start_writing()
    follower.wait(2 * MEMBER_TIMEOUT_S)
    follower.leader_id = None
    follower.wait(LEADER_TIMEOUT_S - 2)
    follower.leader_id = LEADER
    complete(follower.workers[0], 4)
    follower.wait(0.5)
    assert [outcome.rows for outcome in outcome_of(taken)] == [4]


def test_cancellation_ends_both_sides(follower):
    taken = follower.start_writing()
    follower.remote.cancel("enough")
    follower.wait(1)
    assert type(outcome_of(taken)) is RewindError and follower.is_cleaned_up


def test_shutdown_cleans_up(follower):
    follower.start_writing()
    follower.handler.stop()
    follower.wait(1)
    assert follower.is_cleaned_up


def test_new_attempt_replaces_the_running_one(follower):
    follower.start_writing()
    follower.new_attempt()
    prepared = follower.prepare()
    assert follower.workers[0].is_killed
    open_vault(follower.workers[1])
    follower.wait(1)
    assert outcome_of(prepared) == 100


@pytest.mark.parametrize("end", ["cancel", "stop", "silence", "another"])
def test_abandoned_checkpoint_is_removed_and_its_attempt_forgotten(follower, end):
    prepared = follower.prepare()
    open_vault(follower.workers[0])
    follower.clock.pump([POLL_INTERVAL_S] * 2)
    assert outcome_of(prepared) == 100
    {
        "cancel": lambda: ensureDeferred(follower.remote.end()),
        "stop": follower.handler.stop,
        "silence": lambda: follower.clock.advance(LEADER_TIMEOUT_S + 1),
        "another": lambda: follower.receive(ImageRequest("another", spec())),
    }[end]()
    follower.handler.tick()
    follower.clock.advance(0.25)
    assert follower.is_cleaned_up and not follower.workers[0].commands
    taken = follower.take()
    follower.clock.advance(0.25)
    assert str(outcome_of(taken)) == UNKNOWN_ATTEMPT
    assert [worker.is_killed for worker in follower.workers[1:]] == [False] * (end == "another")
