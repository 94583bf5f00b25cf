"""The handlers of one-shot vault workers. None writes to a location that is not this server's vault."""

import random
from concurrent.futures import ThreadPoolExecutor, wait
from copy import replace
from pathlib import Path

import msgspec
import pytest

from rewinddb.backup import vault_jobs
from rewinddb.backup.stores.directory import DirectoryStore
from rewinddb.backup.vault_requests import (
    CaptureImage,
    CheckAccess,
    ConsolidateImages,
    DeleteImages,
    ExpireImages,
    HoldReport,
    RunDrill,
    SetHolds,
    SyncVault,
    SynthesiseImage,
    VaultOpened,
    VerifyVault,
    WriteImage,
)
from rewinddb.backup.vaults.archiving.lease import LeaseHeld
from rewinddb.backup.vaults.archiving.lease_tokens import RENEW_INTERVAL_S, LeaseToken
from rewinddb.backup.vaults.archiving.writers import JobLease, OfflineTool, ServerJob
from rewinddb.backup.vaults.format.access import VaultAccess, VaultMissing, VaultRef
from rewinddb.backup.vaults.format.manifest import CaptureRequest, image_name
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.sealing import Keyring, new_key
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import list_contents, mark_name
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.lifecycle.holds import hold, release
from rewinddb.backup.vaults.lifecycle.retention import DAY_MS, RetentionPolicy, StillRequired
from rewinddb.backup.vaults.lifecycle.tombstones import deleted_images
from rewinddb.history.erasure.vault_jobs import PurgeVault, StoreErasures, purge_vault, store_erasures
from rewinddb.model.erasure import Erasure, KeyDigests
from rewinddb.model.errors import RewindError, UnfitArchive
from tests.backup.images.kit import server  # noqa: F401  (a fixture)
from tests.backup.job_pipe import Pipe
from tests.backup.random_history import History
from tests.backup.vault_kit import OfflineVault, corrupt_object, new_vault, objects, put_image, put_segment

TOOL = {"writer": OfflineTool()}
KEEP_ONE = {"retention": RetentionPolicy(keep_images=1), "now_ms": 10**9}
ERASURE = Erasure(id="e", name="a.b", cluster_id="c1", log_index=9, tables=(), keys=KeyDigests.of("00", [b"k"]))


def ref(location, is_known=True):
    return VaultRef(VaultAccess("main", location if isinstance(location, str) else f"file://{location}"), is_known)


def capture_request(location, label=None, is_known=True, lease_token=""):
    writer = ServerJob(Path(__file__).parent, lease_token)
    return CaptureImage(vault=ref(location, is_known), cluster_id="c1", label=label, writer=writer)


def files(directory):
    return sorted(path.name for path in directory.rglob("*") if path.is_file())


def image_names(directory):
    return [image.image for image in list_contents(OfflineVault(f"file://{directory}")).images]


@pytest.fixture
def directory(tmp_path):
    return tmp_path / "vault"


@pytest.fixture
def label(directory):
    vault = OfflineVault(f"file://{directory}")
    vault.claim("c1", 1)
    return vault.label()


@pytest.fixture
def write(server, tmp_path):  # noqa: F811
    """The command to write a held backup of a checkpoint."""
    server.machine.checkpoint(tmp_path / "checkpoint")
    return WriteImage(tmp_path / "checkpoint", CaptureRequest("one", "c1", 1, 5, "1"), hold=True)


def test_capture_reports_the_label_and_then_writes_the_backup(server, directory, label, write):  # noqa: F811
    pipe = Pipe(write)
    summary = vault_jobs.capture(capture_request(directory, label), pipe).summary
    assert pipe.sent == [VaultOpened(label)]
    assert (summary.image, summary.log_index) == ("one", server.machine.applied_index)
    assert summary.rows == sum(server.machine.store.count(table_id) for table_id in (1, 2))
    assert (directory / "holds" / "one").exists()


def test_capture_claims_a_new_vault_and_waits_for_its_command(directory, write):
    command = WriteImage(write.checkpoint, CaptureRequest("one", "c1", 1, 5, "1", ("shop",)), hold=False)
    captured = vault_jobs.capture(capture_request(directory, is_known=False), Pipe(None, None, command))
    vault = OfflineVault(f"file://{directory}")
    assert vault.get("images/one/manifest", captured.manifest_sha256) and captured.summary.selection == ["shop"]
    assert (vault.label()["cluster_id"], vault.names("holds")) == ("c1", [])


def test_backup_that_cannot_be_held_is_deleted(directory, label, write, monkeypatch):
    def fail(vault, image):
        raise VaultUnavailable("gone")

    with monkeypatch.context() as patched, pytest.raises(VaultUnavailable):
        patched.setattr(vault_jobs.holds, "hold", fail)
        vault_jobs.capture(capture_request(directory, label), Pipe(write))
    assert image_names(directory) == []
    assert deleted_images(OfflineVault(f"file://{directory}"), ["one"]) == ["one"]  # so it never counts as lost


def test_backup_that_can_be_neither_held_nor_deleted_is_named(directory, label, write, monkeypatch):
    def fail(vault, image):
        raise VaultUnavailable("gone")

    monkeypatch.setattr(vault_jobs.holds, "hold", fail)
    monkeypatch.setattr(vault_jobs, "delete_failed_image", fail)
    with pytest.raises(RewindError, match="one is stored, but could be neither held nor deleted"):
        vault_jobs.capture(capture_request(directory, label), Pipe(write))
    assert image_names(directory) == ["one"]


def test_access_check_needs_the_same_label_and_write_permission(directory, label, monkeypatch):
    vault_jobs.check_access(CheckAccess(vault=ref(directory), label=label), Pipe())
    with pytest.raises(UnfitArchive):
        vault_jobs.check_access(CheckAccess(vault=ref(directory), label={**label, "created_ms": 2}), Pipe())
    monkeypatch.setattr(vault_jobs.os, "access", lambda path, mode: mode != vault_jobs.os.W_OK)
    with pytest.raises(VaultUnavailable):
        vault_jobs.check_access(CheckAccess(vault=ref(directory), label=label), Pipe())


def test_capture_refuses_a_directory_with_another_label(tmp_path, label):
    OfflineVault(f"file://{tmp_path}/own").claim("c1", 1)  # at the same time, for the same cluster
    pipe = Pipe()
    with pytest.raises(UnfitArchive):
        vault_jobs.capture(capture_request(tmp_path / "own", label), pipe)
    assert pipe.sent == [] and files(tmp_path / "own") == ["vault.json"]


@pytest.mark.parametrize("is_known", [True, False], ids=["claim recorded", "claim not yet recorded"])
def test_capture_refuses_an_empty_mount_point(tmp_path, label, is_known):
    with pytest.raises(VaultMissing):
        vault_jobs.capture(capture_request(tmp_path / "empty", label, is_known), Pipe())
    assert not (tmp_path / "empty").exists()


def test_capture_fails_if_the_volume_is_unmounted_meanwhile(tmp_path, directory, label, write):
    class Unmounting(Pipe):
        def latest_command(self, timeout_s):
            directory.rename(tmp_path / "unmounted")
            return write

    with pytest.raises(VaultMissing):
        vault_jobs.capture(capture_request(directory, label), Unmounting())


def test_sync_refuses_an_empty_mount_point(tmp_path, directory, label):
    (tmp_path / "far").mkdir()
    with pytest.raises(VaultMissing):
        vault_jobs.sync(SyncVault(vault=ref(directory), **TOOL, to=ref(tmp_path / "far")), Pipe())
    assert files(tmp_path / "far") == []
    vault_jobs.sync(SyncVault(vault=ref(directory), **TOOL, to=ref(tmp_path / "far", is_known=False)), Pipe())
    assert files(tmp_path / "far") == ["vault.json"]


def test_label_without_an_id_is_compared_by_its_time(directory, label, write):
    old = {name: value for name, value in label.items() if name != "id"}
    (directory / "vault.json").write_bytes(msgspec.json.encode(old))
    with pytest.raises(UnfitArchive):
        vault_jobs.capture(capture_request(directory, {**old, "created_ms": 2}), Pipe())
    assert vault_jobs.capture(capture_request(directory, old), Pipe(write)).summary.image == "one"


@pytest.fixture
def filled(tmp_path, directory, label):
    """A vault with three base backups, and the log from before the first to after the last."""
    vault, history = OfflineVault(f"file://{directory}"), History(tmp_path / "server", random.Random(1))
    history.write(*history.create_database())
    history.write(*history.create_table())
    for _ in range(3):
        history.steps(10)
        history.image(vault)
    history.steps(5)
    history.ship(vault)
    history.close()
    return ref(directory)


@pytest.mark.slow
def test_held_backup_is_deleted_only_after_its_release(directory, filled):
    first, second, third = image_names(directory)
    assert vault_jobs.hold(SetHolds(vault=filled, **TOOL, images=[first], held=True), Pipe()) == HoldReport(
        [first], held=True
    )
    with pytest.raises(StillRequired):
        vault_jobs.delete(DeleteImages(vault=filled, **TOOL, images=[first], **KEEP_ONE), Pipe())
    report = vault_jobs.expire(ExpireImages(vault=filled, **TOOL, dry_run=True, **KEEP_ONE), Pipe())
    assert (report.images, set(report.kept), report.dry_run) == ([second], {first, third}, True)
    assert image_names(directory) == [first, second, third]
    assert vault_jobs.expire(ExpireImages(vault=filled, **TOOL, **KEEP_ONE), Pipe()).images == [second]
    assert vault_jobs.hold(SetHolds(vault=filled, **TOOL, images=[first], held=False), Pipe()) == HoldReport(
        [first], held=False
    )
    for dry_run, left in ((True, [first, third]), (False, [third])):
        report = vault_jobs.delete(
            DeleteImages(vault=filled, **TOOL, images=[first], dry_run=dry_run, **KEEP_ONE), Pipe()
        )
        assert (report.images, image_names(directory)) == ([first], left)


def test_missing_images_are_skipped_only_on_request(directory, filled):
    first = image_names(directory)[0]
    named = {"vault": filled, "images": [first, "elsewhere"]}
    with pytest.raises(UnfitArchive, match="elsewhere"):
        vault_jobs.hold(SetHolds(**named, **TOOL, held=True), Pipe())
    assert vault_jobs.hold(SetHolds(**named, **TOOL, skip_missing=True, held=False), Pipe()).images == [first]
    assert vault_jobs.delete(DeleteImages(**named, **TOOL, skip_missing=True, **KEEP_ONE), Pipe()).images == [first]


@pytest.mark.slow
def test_verify_drill_and_synthesise(tmp_path, directory, filled):
    fields = {"vault": filled, "scratch": tmp_path / "scratch"}
    full = vault_jobs.verify(VerifyVault(**fields, **TOOL, depth="rows"), Pipe())
    assert (full.problems, full.images) == ([], 3)
    parts = [
        vault_jobs.verify(VerifyVault(**fields, **TOOL, depth="files", part=(k, 2)), Pipe()).objects for k in (1, 2)
    ]
    assert min(parts) > 0 and sum(parts) == full.objects
    drill = vault_jobs.drill(RunDrill(**TOOL, **fields), Pipe())
    assert (drill.problems, drill.compared_with_log) == ([], True)
    image = vault_jobs.synthesise(SynthesiseImage(**fields, **TOOL, server_version="1"), Pipe())
    assert image.log_index == drill.log_index and image.image in image_names(directory)
    assert not (tmp_path / "scratch").exists()


def test_nothing_is_written_without_the_lease(tmp_path, directory, filled):
    OfflineVault(f"file://{directory}").put(LeaseToken(2, "a" * 16, 5).name, b"{}")
    OfflineVault(f"file://{tmp_path}/source").claim("c1", 1)
    before, images = files(directory), image_names(directory)[:1]
    target = {"vault": filled, "writer": ServerJob(tmp_path / "server")}
    owned = replace(filled, cluster_id="c1")
    for handler, request in (
        (vault_jobs.expire, ExpireImages(**target, **KEEP_ONE)),
        (vault_jobs.delete, DeleteImages(**target, images=images, **KEEP_ONE)),
        (vault_jobs.hold, SetHolds(**target, images=images, held=True)),
        (vault_jobs.synthesise, SynthesiseImage(**target, scratch=tmp_path / "scratch", server_version="1")),
        (vault_jobs.sync, SyncVault(vault=ref(tmp_path / "source"), to=filled, writer=target["writer"])),
        (vault_jobs.capture, capture_request(directory)),
        (vault_jobs.consolidate, ConsolidateImages(**target)),
        (store_erasures, StoreErasures(vault=owned, writer=target["writer"], erasures=[ERASURE])),
        (purge_vault, PurgeVault(**target, image=image_names(directory)[-1])),
    ):
        with pytest.raises(LeaseHeld):
            handler(request, Pipe())
    assert files(directory) == before


def test_checks_without_the_lease_report_damage_and_record_nothing(tmp_path, directory, filled):
    vault = OfflineVault(f"file://{directory}")
    vault.put(LeaseToken(2, "a" * 16, 5).name, b"{}")
    corrupt_object(vault, list_contents(vault).images[-1].blocks[0].name)
    before = files(directory)
    fields = {"vault": filled, "writer": ServerJob(tmp_path / "server"), "scratch": tmp_path / "scratch"}
    assert vault_jobs.verify(VerifyVault(**fields, depth="files"), Pipe()).problems
    with pytest.raises(UnfitArchive):
        vault_jobs.drill(RunDrill(**fields), Pipe())
    assert files(directory) == before


def test_running_job_stops_writing_once_the_lease_is_lost(tmp_path):
    other, token, now_s = new_vault(), LeaseToken(2, "a" * 16, 5), 0.0
    other.put(token.name, b"{}")
    vault = WritableVault(other, JobLease(other, ServerJob(tmp_path, token.name), lambda: now_s))
    vault.put("holds/one", b"")
    other.put(LeaseToken(3, "b" * 16, 0).name, b"{}")
    now_s += RENEW_INTERVAL_S
    for write in (lambda: vault.put("holds/two", b""), lambda: vault.delete("holds/one")):
        with pytest.raises(LeaseHeld):
            write()
    assert list_contents(other).held == {"one"}


def test_follower_captures_under_the_leaders_lease(directory, label, write):
    token = LeaseToken(2, "a" * 16, 5)
    OfflineVault(f"file://{directory}").put(token.name, b"{}")
    vault_jobs.capture(capture_request(directory, label, lease_token=token.name), Pipe(write))
    assert image_names(directory) == ["one"]


def test_reports_list_everything_that_was_copied_or_deleted():
    vault, pipe = new_vault(), Pipe()
    for index in (10, 20, 30):
        put_image(vault, index)
        put_segment(vault, index + 1, index + 10)
    vault.put(mark_name(IdleMark(40, 9 * DAY_MS)), b"")
    stored = objects(vault)
    vault.put("images/torn/manifest", b"")
    copied = vault_jobs.sync(SyncVault(vault=ref(vault.url), **TOOL, to=ref("memory://far", is_known=False)), pipe)
    assert ["images/torn/manifest" in problem for problem in copied.problems] == [True]
    assert (copied.images, copied.objects, copied.bytes) == (3, len(stored), sum(map(len, stored.values())))
    assert pipe.steps[-1] == ("objects", len(stored), len(stored))
    fields = {"vault": ref(vault.url), "retention": RetentionPolicy(keep_images=2), "now_ms": 9 * DAY_MS}
    deleted = vault_jobs.delete(DeleteImages(**fields, **TOOL, images=["torn"]), pipe)
    assert msgspec.to_builtins(deleted) == {
        "images": ["torn"],
        "slices": 0,
        "leftovers": [],
        "kept": {},
        "consolidated": [],
        "dry_run": False,
    }
    abandoned, running = image_name(DAY_MS, 1), image_name(3 * DAY_MS, 2)
    for name in (abandoned, running):
        vault.put(f"images/{name}/t/0", b"")
    report = vault_jobs.expire(ExpireImages(**fields, **TOOL, running_since_ms=2 * DAY_MS), pipe)
    assert (report.images, report.slices, report.leftovers, set(report.kept)) == (
        ["i10"],
        1,
        [abandoned],
        {"i20", "i30"},
    )
    vault_jobs.progress_reporter(pipe)("orders", 1, 3)
    assert pipe.steps[-2:] == [("files", 2, 2), ("rows", 1, 3)]


def test_holds_are_idempotent_and_need_an_existing_backup():
    vault = new_vault(keyring=Keyring([new_key()]))
    for index in (1, 2):
        put_image(vault, index)
        for _ in range(2):
            hold(vault, f"i{index}")
    for _ in range(2):
        release(vault, "i1")
    for call in (hold, release):
        with pytest.raises(UnfitArchive, match="i3"):
            call(vault, "i3")
    assert list_contents(vault).held == {"i2"}


@pytest.mark.parametrize("second", ["capture", "erasures", "sync"])
def test_jobs_that_find_a_vault_new_together_write_one_label(tmp_path, directory, write, monkeypatch, second):
    """A second label would invalidate the lease that the archiver acquired under the first."""
    OfflineVault(f"file://{tmp_path}/source").claim("c1", 1)
    writer, new = ServerJob(tmp_path), replace(ref(directory, is_known=False), cluster_id="c1")
    handler, request = {
        "capture": (vault_jobs.capture, CaptureImage(vault=new, cluster_id="c1", writer=writer)),
        "erasures": (store_erasures, StoreErasures(vault=new, writer=writer, erasures=[ERASURE])),
        "sync": (vault_jobs.sync, SyncVault(vault=ref(tmp_path / "source"), to=new, writer=writer)),
    }[second]
    labels, jobs, store = [], [], DirectoryStore.write

    def slow_write(self, path, content, sync_directory):
        if path.endswith("vault.json"):
            labels.append(content)
            if len(labels) == 1:
                jobs.append(pool.submit(handler, request, Pipe(write)))
                wait(jobs, timeout=0.3)
        store(self, path, content, sync_directory)

    monkeypatch.setattr(DirectoryStore, "write", slow_write)
    with ThreadPoolExecutor() as pool:
        writer.attach(new.open()).claim("c1", 1)
        jobs[0].result()
    assert labels == [(directory / "vault.json").read_bytes()]
