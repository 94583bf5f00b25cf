"""Source selection and retries for history queries."""

from pathlib import Path
from types import SimpleNamespace

import pytest
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred, fail, succeed
from twisted.internet.task import Clock

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.service.checkpoints.lifecycle import RetainedHistory
from rewinddb.backup.service.documents import VAULTS, parse_vault
from rewinddb.backup.service.history_reader import ARCHIVE_WAIT_S, LABEL_WAIT_S, HistoryReader
from rewinddb.backup.vault_requests import ProbeVault
from rewinddb.backup.vaults.format.plan import LogEndsEarly, NoBaseImage
from rewinddb.history.queries.restore_jobs import DiffTargets, FindVersions
from rewinddb.history.time_travel.rebuild_jobs import ReadCatalog
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import BadSetting
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import WorkerFailed


class ArchiveStatus:
    display_state = "ok"

    def __init__(self, shipped_index):
        self.shipped_index = shipped_index


class Server:
    """Fakes the launcher, archiver, log and checkpoints. Workers return the answer that is set for their vault."""

    folder = "/log"
    cluster_id = "c"
    archivable_index = 8
    first_index = 9
    generation = 0
    is_deleting = False
    checkpoints = ()

    def __init__(self):
        self.catalog = Catalog()
        self.answers = {}
        self.started = []
        self.now_s = 0.0
        self.statuses = {"near": ArchiveStatus(3), "far": ArchiveStatus(8)}
        for name in (*self.statuses, "new"):
            self.catalog.apply(VAULTS.put(self.catalog, name, parse_vault(name, {"url": f"file:///{name}"}, 0)))
        records = SystemDocuments(lambda: self.catalog, None, lambda: True, lambda: 5, lambda: None, DeferredLock())
        self.oldest = None
        self.check_time = lambda time_ms: None
        self.reader = HistoryReader(
            documents=records,
            launcher=self,
            archiver=self,
            state=self,
            checkpoints=self,
            sleeper=self,
            scratch_dir=Path("/data"),
            check_time=lambda time_ms: self.check_time(time_ms),
        )

    def describe_start(self):
        return ""

    def retained(self):
        return RetainedHistory(1, ((0, 0),), Path("/kept"), self.checkpoints)

    def versions(self):
        return self.reader.run(FindVersions(table="a.b", key=1), user="ann")

    def diff(self, second="latest"):
        return self.reader.run(DiffTargets(first="index:1", second=second), "index:1", second, user="ann")

    def catalog_at(self, target):
        return self.reader.run(ReadCatalog(to=target), target, user=None)

    def seconds(self):
        return self.now_s

    def sleep(self, seconds):
        """Advances time, and archives one more entry."""
        self.now_s += seconds
        self.statuses["far"].shipped_index += 1
        return succeed(None)

    def call_later(self, delay_s, call):
        """No vault hangs here."""

    def start(self, request, on_event=None, on_progress=None):
        self.last_output_s = self.now_s
        vault = request.source.vault
        name = vault.access.name if vault else "log"
        self.started.append((name, request))
        self.done = self.answers.get(name, fail(WorkerFailed(f"{name} is gone", is_of_source=True)))
        return self


@pytest.fixture
def server():
    return Server()


def ask_both(server):
    """Runs both kinds of request, and returns their results or error messages."""
    found = []
    for question in (server.versions, server.diff):
        question().addCallbacks(found.append, lambda failure: found.append(str(failure.value)))
    return found


def test_vault_with_most_log_is_tried_first(server):
    server.answers["far"] = succeed({"rows": 1})
    assert server.versions().result == {"rows": 1}
    [(name, job)] = server.started
    assert name == "far" and job.source.log.folder == Path("/log")


def test_failed_vault_falls_back_to_next(server):
    server.answers["far"] = fail(WorkerFailed("it is damaged", is_of_source=True))
    server.answers["near"] = succeed({"rows": 2})
    assert server.diff().result == {"rows": 2}
    assert [name for name, _ in server.started] == ["far", "near"]


def test_hanging_vault_is_given_up(server):
    clock = Clock()

    def start_silent(request, *arguments, **options):
        done = Deferred()
        if isinstance(request, ProbeVault):
            options["on_progress"](None)
        return SimpleNamespace(
            done=done, last_output_s=0, kill=lambda text, **how: done.errback(WorkerFailed(text, **how))
        )

    server.start, server.call_later = start_silent, clock.callLater
    server.answers["near"] = succeed({"rows": 2})
    diff = server.diff()
    clock.pump([1] * 19)
    assert not diff.called
    del server.start
    clock.advance(1)
    assert diff.result == {"rows": 2}


@pytest.mark.parametrize("suffix", ["", "-after-bbbbbbbb"])
def test_successor_says_how_to_reach_earlier_states(server, suffix):
    vault = parse_vault("far", {"url": f"file:///far/clusters/aaaaaaaa{suffix}"}, 0)
    server.catalog.apply(VAULTS.put(server.catalog, "far", vault))
    server.answers = Answers(lambda name: fail(WorkerFailed("too old", kind="NoBaseImage", is_of_source=True)))
    assert ["restore --vault URL" in text for text in ask_both(server)] == [bool(suffix)] * 2


def test_request_error_is_not_retried(server):
    server.answers["far"] = fail(WorkerFailed("there was no such table"))
    assert ask_both(server) == ["there was no such table"] * 2
    assert [name for name, _ in server.started] == ["far", "far"]


def test_damaged_image_is_excluded_on_retry(server):
    answers = iter([fail(WorkerFailed("damaged", is_of_source=True, image=image)) for image in ("i3", "i2")])
    server.answers = Answers(lambda name: next(answers, succeed({"rows": 8})))
    assert server.diff().result == {"rows": 8}
    assert [(name, list(job.source.without)) for name, job in server.started] == [
        ("far", []),
        ("far", ["i3"]),
        ("far", ["i3", "i2"]),
    ]


@pytest.mark.parametrize("kind", ["LogSegmentReleased", "CheckpointDeleted"])
def test_deleted_history_is_retried_twice(server, kind):
    answers = iter([fail(WorkerFailed("gone", kind=kind, is_of_source=True)) for _ in range(4)])
    server.answers = Answers(lambda name: next(answers, succeed({"rows": 8})))
    assert server.diff().result == {"rows": 8}
    assert [name for name, _ in server.started] == ["far", "far", "far", "near", "near"]


def test_any_error_during_a_purge_is_retried_with_the_new_checkpoint(server):
    old, new = Checkpoint(4, 1, 4), Checkpoint(10, 1, 5)
    server.checkpoints = (old,)
    steps = iter([{"checkpoints": ()}, {"checkpoints": (new,), "is_deleting": False}, {"archivable_index": 10}])

    def answer(name):
        if server.generation:
            return succeed({"rows": 1})
        server.generation, server.is_deleting = 1, True
        return fail(WorkerFailed("Corruption: no such file"))

    server.answers = Answers(answer)
    server.sleep = lambda seconds: succeed(vars(server).update(next(steps)))
    assert server.diff().result == {"rows": 1}
    logs = [request.source.log for _, request in server.started]
    assert [(log.checkpoints, log.last_index) for log in logs] == [((old,), 8), ((new,), 10)]


def test_repeated_purges_are_not_reported_as_corruption(server):
    def answer(name):
        server.generation += 1
        return fail(WorkerFailed("Corruption: no such file"))

    server.answers = Answers(answer)
    error = "A purge or a full disk deleted the server's history while it was being read. Try again."
    assert ask_both(server) == [error, error]


class Answers:
    """Computes each answer on demand."""

    def __init__(self, answer):
        self.answer = answer

    def get(self, name, default):
        return self.answer(name)


def test_local_log_is_last_resort(server):
    server.answers["log"] = succeed({"rows": 3})
    assert server.versions().result == {"rows": 3}
    assert [name for name, _ in server.started] == ["far", "near", "new", "log"]
    server.started.clear()
    server.answers["log"] = succeed({"rows": 3})
    assert server.diff().result == {"rows": 3}
    assert [name for name, _ in server.started] == ["far", "near", "new", "log"]
    assert all(job.source.log.last_index == 8 for _, job in server.started), "each vault may lack the newest entries"


def test_active_vault_is_awaited(server):
    server.archivable_index = 12
    server.answers["far"] = succeed({"rows": 4})
    assert server.diff("now").result == {"rows": 4}
    [(name, job)] = server.started
    assert (name, job.first, job.second, job.source.log.last_index) == ("far", "index:1", "now", 12)
    assert server.statuses["far"].shipped_index == 12


@pytest.mark.parametrize("state", ["paused", "unavailable", "refused"])
def test_inactive_vault_is_not_awaited(server, state):
    server.archivable_index = 12
    for status in server.statuses.values():
        status.display_state = state
    server.answers["far"] = succeed({"rows": 4})
    assert server.diff("now").result == {"rows": 4}
    assert server.now_s == 0


@pytest.mark.parametrize(("ahead_ms", "waited_s"), [(0, 0), (1, 0.001), (1500, 1.5)])
def test_near_future_target_is_awaited(server, ahead_ms, waited_s):
    """`r.now()` may be rounded up, and a client's clock may be ahead."""
    server.answers["far"] = succeed({"rows": 6})
    at = f"1970-01-01T00:00:{(5 + ahead_ms) // 1000:02}.{(5 + ahead_ms) % 1000:03}Z"
    assert server.catalog_at(at).result == {"rows": 6}
    assert server.now_s == pytest.approx(waited_s)
    [(_, job)] = server.started
    assert job.source.now_ms == 5 + round(waited_s * 1000)


def test_first_failure_is_reported(server):
    assert ask_both(server) == ["far is gone", "far is gone"]


def test_far_future_target_is_rejected(server):
    failed = server.catalog_at("1970-01-01T00:00:09Z").result
    assert isinstance(failed.value, LogEndsEarly) and "in the future" in str(failed.value) and not server.started


def test_ambiguous_time_is_rejected(server):
    def check(time_ms):
        raise BadSetting(f"{time_ms} came twice")

    server.check_time = check
    failed = server.catalog_at("1970-01-01T00:00:00.004Z").result
    assert str(failed.value) == "4 came twice"


def test_removed_vault_has_no_fallback(server):
    with pytest.raises(BadSetting, match="`old`"):
        sources(server, ["latest"], "old")


def sources(server, targets, vault=None):
    """Returns name -> source, best first."""
    found = []
    ensureDeferred(server.reader.sources(targets, vault)).addBoth(found.append)
    return dict(found[0]) if isinstance(found[0], list) else found[0].raiseException()


@pytest.mark.parametrize(
    ("moments", "is_first"),
    [
        (["latest"], True),
        (["before-drop:a.b"], True),
        (["index:4"], True),
        (["index:3"], False),
        (["1970-01-01T00:00:00.002Z"], True),
        (["1970-01-01T00:00:00.001Z"], False),
        (["image:19700101T000000Z-5-abcd"], False),
        (["index:3", "latest"], False),
        ([], False),
    ],
)
def test_local_source_is_first_within_checkpoint_window(server, moments, is_first):
    server.oldest = SimpleNamespace(log_index=4, time_ms=2)
    vaults = ["vault far", "vault near", "vault new"]
    assert list(sources(server, moments)) == (["this server", *vaults] if is_first else [*vaults, "this server"])


@pytest.mark.parametrize(
    ("moments", "oldest", "shipped"),
    [
        (["index:10"], None, 10),
        (["index:99"], None, 12),
        (["index:9", "index:11"], None, 11),
        (["before-drop:a.b"], None, 12),
        (["1970-01-01T00:00:00.002Z"], None, 8),
        (["image:19700101T000000Z-5-abcd"], None, 8),
        ([], None, 8),
        (["latest"], SimpleNamespace(log_index=0, time_ms=0), 8),
    ],
)
def test_vault_is_awaited_up_to_needed_index(server, moments, oldest, shipped):
    server.archivable_index, server.oldest = 12, oldest
    sources(server, moments)
    assert server.statuses["far"].shipped_index == shipped


@pytest.mark.parametrize(
    ("location", "labelled_s", "waited_s"),
    [("00000002-after-00000001", 9, 9), ("00000002-after-00000001", 999, LABEL_WAIT_S), ("00000002", 9, 0)],
)
def test_label_of_a_successor_is_awaited(server, location, labelled_s, waited_s):
    class Starting(ArchiveStatus):
        began_s, document = 0, parse_vault("new", {"url": f"file:///new/clusters/{location}"}, 0)
        display_state = property(lambda _: "starting" if server.now_s < labelled_s else "ok")

    server.statuses["new"] = Starting(None)
    sources(server, [])
    assert server.now_s == pytest.approx(waited_s, abs=0.1)


def test_chosen_vault_is_only_source_with_bounded_wait(server):
    server.oldest = SimpleNamespace(log_index=0, time_ms=0)
    [(name, source)] = sources(server, ["latest"], "near").items()
    assert (name, source.vault.access.url, source.is_chosen) == ("vault near", "file:///near", True)
    assert server.now_s == pytest.approx(ARCHIVE_WAIT_S, abs=0.1)
    assert not any(source.is_chosen for source in sources(server, ["latest"]).values())


def test_source_identifies_cluster_and_time(server):
    server.answers["far"] = succeed({})
    server.versions()
    [(_, request)] = server.started
    assert (request.table, request.key) == ("a.b", 1)
    assert (request.source.vault.cluster_id, request.source.now_ms, request.source.without) == ("c", 5, ())


def test_latest_of_several_targets_is_awaited(server):
    early = "1970-01-01T00:00:00.001Z"
    assert sources(server, [early, "1970-01-01T00:00:01.005Z"])["this server"].now_ms == 1005
    assert server.now_s == 1
    with pytest.raises(LogEndsEarly, match=r"^1970-01-01T00:00:09\.000Z is in the future"):
        sources(server, [early, "1970-01-01T00:00:09Z"])


def test_vault_without_progress_ranks_last(server):
    server.statuses["near"].shipped_index = None
    assert list(sources(server, ["latest"])) == ["vault far", "vault near", "vault new", "this server"]


@pytest.mark.parametrize("earliest", ["far", "near", "log"])
def test_target_before_all_history_names_the_earliest_source(server, earliest):
    for name in ("far", "near", "log"):
        error = NoBaseImage(f"{name} begins later", earliest_ms=1 if name == earliest else 2)
        server.answers[name] = fail(WorkerFailed(**error.as_plain()))
    errors = []
    server.catalog_at("index:1").addErrback(lambda failure: errors.append(failure.value.message))
    assert errors == [f"{earliest} begins later"]
