"""The child that takes an image: it enters the vault first, and writes nothing into a place that is not the vault."""

import random
from types import SimpleNamespace

import msgspec
import pytest

from rewinddb.backup import vault_jobs
from rewinddb.backup.vaults.access import VaultMissing
from rewinddb.backup.vaults.holds import hold, release
from rewinddb.backup.vaults.lease import LeaseHeld, LeaseToken, WriterLease
from rewinddb.backup.vaults.manifest import image_name
from rewinddb.backup.vaults.plan import IdleMark
from rewinddb.backup.vaults.retention import DAY_MS, StillRequired
from rewinddb.backup.vaults.sealing import Keyring, new_key
from rewinddb.backup.vaults.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.vault_contents import list_contents, mark_name
from rewinddb.model.errors import UnfitArchive
from tests.backup.images.test_capture import server  # noqa: F401  (a fixture)
from tests.backup.random_history import History
from tests.backup.vault_kit import new_vault, objects, put_image, put_segment


class Line:
    """What the server would hear, and what it says once the vault was entered."""

    def __init__(self, wanted=None):
        self.said = []
        self._wanted = wanted

    def send_event(self, event, **fields):
        self.said.append((event, fields))

    def progress(self, what, rows, size):
        pass

    def latest_command(self, timeout_s):
        assert self.said, "an order is awaited before the vault was entered"
        return self._wanted


def job_on(folder, label=None, is_known=True):
    access = {"name": "main", "url": f"file://{folder}"}
    return {"vault": access, "cluster_id": "c1", "is_known": is_known, "label": label}


def files(folder):
    return sorted(path.name for path in folder.rglob("*") if path.is_file())


@pytest.fixture
def label(tmp_path):
    vault = Vault(f"file://{tmp_path}/vault")
    vault.claim("c1", 1)
    return vault.label()


def test_it_tells_that_it_has_entered_and_takes_what_it_is_told(server, tmp_path, label):  # noqa: F811
    checkpoint = tmp_path / "checkpoint"
    index = server.machine.checkpoint(checkpoint)
    order = {"image": "one", "cluster_id": "c1", "raft_term": 1, "time_ms": 5, "server_version": "1", "selection": []}
    line = Line({"checkpoint": str(checkpoint), "order": order, "hold": True})
    done = vault_jobs.capture(job_on(tmp_path / "vault", label), line)
    assert line.said == [("entered", {"label": label})]
    assert (done["image"], done["log_index"]) == ("one", index)
    assert done["rows"] == sum(server.machine.store.count(table_id) for table_id in (1, 2))
    assert (tmp_path / "vault" / "holds" / "one").exists()


def test_an_image_that_cannot_be_held_is_no_backup(server, tmp_path, label, monkeypatch):  # noqa: F811
    """Else it is told as failed, and listed all the same."""
    server.machine.checkpoint(tmp_path / "checkpoint")
    order = {"image": "one", "cluster_id": "c1", "raft_term": 1, "time_ms": 5, "server_version": "1", "selection": []}
    wanted = {"checkpoint": str(tmp_path / "checkpoint"), "order": order, "hold": True}
    with monkeypatch.context() as patched:
        patched.setattr(vault_jobs.holds, "hold", lambda *_: (_ for _ in ()).throw(VaultUnavailable("It went away.")))
        with pytest.raises(VaultUnavailable, match="went away"):
            vault_jobs.capture(job_on(tmp_path / "vault", label), Line(wanted))
    assert list_contents(Vault(f"file://{tmp_path}/vault")).images == ()
    assert vault_jobs.capture(job_on(tmp_path / "vault", label), Line(wanted))["image"] == "one"
    [image] = list_contents(Vault(f"file://{tmp_path}/vault")).images
    assert image.image == "one"


def test_a_vault_that_another_server_may_only_read_is_told_of(tmp_path, label, monkeypatch):
    job = {"vault": {"name": "main", "url": f"file://{tmp_path}/vault"}, "label": label}
    assert vault_jobs.see(job, Line()) == {}
    with pytest.raises(UnfitArchive, match=r"^file:.* another place here"):
        vault_jobs.see({**job, "label": {**label, "created_ms": 2}}, Line())
    monkeypatch.setattr(vault_jobs.os, "access", lambda place, mode: mode != vault_jobs.os.W_OK)
    with pytest.raises(VaultUnavailable, match=r"^file:.* cannot be written to here"):
        vault_jobs.see(job, Line())


def test_a_folder_that_another_server_has_claimed_is_not_the_vault(tmp_path, label):
    own = Vault(f"file://{tmp_path}/own")
    own.claim("c1", 1)  # at the same time, for the same cluster
    line = Line()
    with pytest.raises(UnfitArchive, match="another place"):
        vault_jobs.capture(job_on(tmp_path / "own", label), line)
    assert line.said == [] and files(tmp_path / "own") == ["vault.json"]


def test_an_empty_folder_is_not_the_vault(tmp_path, label):
    with pytest.raises(VaultUnavailable, match=r"lost its vault\.json"):
        vault_jobs.capture(job_on(tmp_path / "empty", label), Line())
    assert not (tmp_path / "empty").exists()


def test_what_was_written_in_the_place_of_a_vault_is_no_backup(server, tmp_path, label):  # noqa: F811
    """The volume goes after the vault was entered, and the folder under it takes the image."""
    server.machine.checkpoint(tmp_path / "checkpoint")
    order = {"image": "one", "cluster_id": "c1", "raft_term": 1, "time_ms": 5, "server_version": "1", "selection": []}

    class Unmounting(Line):
        def latest_command(self, timeout_s):
            (tmp_path / "vault").rename(tmp_path / "unmounted")
            return super().latest_command(timeout_s)

    line = Unmounting({"checkpoint": str(tmp_path / "checkpoint"), "order": order, "hold": False})
    with pytest.raises(VaultMissing, match="mounted"):
        vault_jobs.capture(job_on(tmp_path / "vault", label), line)


def test_an_empty_mount_point_gets_no_copy(tmp_path, label):
    (tmp_path / "far").mkdir()
    far = {"vault": {"name": "far", "url": f"file://{tmp_path}/far"}, "is_known": True}
    with pytest.raises(VaultMissing, match="mounted"):
        vault_jobs.sync({**job_on(tmp_path / "vault"), "to": far}, Line())
    assert files(tmp_path / "far") == []
    vault_jobs.sync({**job_on(tmp_path / "vault"), "to": {**far, "is_known": False}}, Line())
    assert files(tmp_path / "far") == ["vault.json"]


def test_a_vault_of_an_earlier_version_has_no_id_and_is_told_by_its_time(tmp_path, label):
    old = {name: value for name, value in label.items() if name != "id"}
    (tmp_path / "vault" / "vault.json").write_bytes(msgspec.json.encode(old))
    line = Line({"checkpoint": "/nothing", "order": {"selection": []}, "hold": False})
    with pytest.raises(TypeError):  # it had entered, and got to the order
        vault_jobs.capture(job_on(tmp_path / "vault", old), line)
    assert line.said == [("entered", {"label": old})]
    with pytest.raises(UnfitArchive, match="another place"):
        vault_jobs.capture(job_on(tmp_path / "vault", {**old, "created_ms": 2}), Line())


@pytest.fixture
def job(tmp_path, label):
    """The fields of all jobs on a vault with three images, and the log from before the first to after the last."""
    vault, history = Vault(f"file://{tmp_path}/vault"), History(tmp_path / "server", random.Random(1))
    history.write(*history.create_database())
    history.write(*history.create_table())
    for _ in range(3):
        history.steps(10)
        history.image(vault)
    history.steps(5)
    history.ship(vault)
    history.close()
    fields = {"retention": {"keep_images": 1}, "now_ms": 10**9, "dry_run": False, "version": "1"}
    return {**job_on(tmp_path / "vault"), "scratch": str(tmp_path / "scratch"), **fields}


class Steps(Line):
    """A line that is told of steps, too."""

    def step(self, what, done, total):
        assert 0 <= done <= total


def present(tmp_path):
    return [image.image for image in list_contents(Vault(f"file://{tmp_path}/vault")).images]


def test_a_held_image_goes_only_once_it_is_released(tmp_path, job):
    first, second, third = present(tmp_path)
    assert vault_jobs.hold({**job, "images": [first]}, Steps()) == {"images": [first], "held": True}
    with pytest.raises(StillRequired, match="it is held"):
        vault_jobs.delete({**job, "images": [first]}, Steps())
    expired = vault_jobs.expire({**job, "dry_run": True}, Steps())
    assert (expired["images"], expired["kept"][first], expired["dry_run"]) == ([second], "it is held", True)
    assert present(tmp_path) == [first, second, third]
    assert vault_jobs.expire(job, Steps())["images"] == [second]
    assert present(tmp_path) == [first, third]
    assert vault_jobs.release({**job, "images": [first]}, Steps()) == {"images": [first], "held": False}
    deleted = vault_jobs.delete({**job, "images": [first], "dry_run": True}, Steps())
    assert (deleted["images"], present(tmp_path)) == ([first], [first, third])
    vault_jobs.delete({**job, "images": [first]}, Steps())
    assert present(tmp_path) == [third]


def test_of_several_vaults_each_deals_with_the_images_that_it_has(tmp_path, job):
    first, _, third = present(tmp_path)
    several = {**job, "images": [first, "elsewhere"], "is_one_of_several": True}
    assert vault_jobs.hold(several, Steps())["images"] == [first]
    assert vault_jobs.release(several, Steps())["images"] == [first]
    assert vault_jobs.delete(several, Steps())["images"] == [first]
    with pytest.raises(UnfitArchive, match="There is no image elsewhere"):
        vault_jobs.hold({**job, "images": ["elsewhere"]}, Steps())
    assert third in present(tmp_path)


def test_a_vault_is_verified_tried_out_and_gets_a_new_image_of_the_log(tmp_path, job):
    whole = vault_jobs.verify({**job, "depth": "rows", "part": None}, Steps())
    assert (whole["problems"], whole["images"]) == ([], 3)
    parts = [vault_jobs.verify({**job, "depth": "files", "part": [part, 2]}, Steps())["objects"] for part in (1, 2)]
    assert min(parts) > 0 and sum(parts) == whole["objects"]
    tried = vault_jobs.drill(job, Steps())
    assert (tried["problems"], tried["compared_with_log"]) == ([], True)
    made = vault_jobs.synthesise(job, Steps())
    assert made["log_index"] == tried["log_index"] and made["image"] in present(tmp_path)
    assert not (tmp_path / "scratch").exists()


@pytest.mark.parametrize("task", ["expire", "delete", "hold", "release", "synthesise"])
def test_nothing_is_changed_where_it_is_another_servers_turn(tmp_path, job, task):
    other = tmp_path / "other"
    other.mkdir()
    (other / "lock").touch()
    WriterLease(Vault(f"file://{tmp_path}/vault"), other, lambda *sign: None, pause=lambda seconds: None)._put_sign(
        LeaseToken(1, "a" * 16, 0)
    )
    before = files(tmp_path / "vault")
    with pytest.raises(LeaseHeld):
        getattr(vault_jobs, task)(
            {**job, "images": present(tmp_path)[:1], "data_dir": str(tmp_path / "server")}, Steps()
        )
    assert files(tmp_path / "vault") == before


SMALL = {"vault": {"name": "main", "url": "memory://small"}, "cluster_id": "c1", "is_known": True, "label": None}


def test_the_turn_is_that_of_the_cluster_whose_leader_gave_the_newest_sign(tmp_path):
    """Of the vault that is written to; an image is not even ordered without it."""
    vault, sign = new_vault(), LeaseToken(2, "a" * 16, 5)
    vault.put(sign.name, b"{}")
    Vault("memory://source").claim("c1", 1)
    copying = {"vault": {"name": "source", "url": "memory://source"}, "to": SMALL, "data_dir": str(tmp_path)}
    line = Line()
    with pytest.raises(LeaseHeld):
        vault_jobs.capture({**SMALL, "data_dir": str(tmp_path)}, line)
    with pytest.raises(LeaseHeld):
        vault_jobs.sync(copying, line)
    assert line.said == []
    assert vault_jobs.sync({**copying, "sign": sign.name}, line)["objects"] == 0


def test_an_order_is_waited_for_however_long_and_a_new_vault_is_claimed(server, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setattr(vault_jobs, "time", SimpleNamespace(time=lambda: 12.5))
    vault = new_vault()
    vault.delete("vault.json")
    server.machine.checkpoint(tmp_path / "checkpoint")
    order = {"image": "one", "cluster_id": "c1", "raft_term": 1, "time_ms": 5, "server_version": "1"}
    wanted = {"checkpoint": str(tmp_path / "checkpoint"), "order": {**order, "selection": ["shop"]}, "hold": False}
    line, orders = Line(), [wanted, None, None]
    line.latest_command = lambda timeout_s: orders.pop()
    done = vault_jobs.capture({**SMALL, "is_known": False}, line)
    assert vault.get("images/one/manifest", done["manifest_sha256"]) and done["selection"] == ["shop"]
    assert vault.label()["created_ms"] == 12_500 and vault.names("holds") == []


def test_jobs_tell_all_that_they_did():
    vault, told = new_vault(), []
    line = SimpleNamespace(step=lambda *step: told.append(step))
    for index in (10, 20, 30):
        put_image(vault, index)
        put_segment(vault, index + 1, index + 10)
    vault.put(mark_name(IdleMark(40, 9 * DAY_MS)), b"")
    stored = objects(vault)
    vault.put("images/torn/manifest", b"")
    copied = vault_jobs.sync({**SMALL, "to": {"vault": {"name": "far", "url": "memory://far"}}}, line)
    assert ["images/torn/manifest is not copied" in problem for problem in copied.pop("problems")] == [True]
    assert copied == {"images": 3, "objects": len(stored), "bytes": sum(map(len, stored.values()))}
    assert told[-1] == ("objects", len(stored), len(stored))
    job = {**SMALL, "retention": {"keep_images": 2}, "now_ms": 9 * DAY_MS, "dry_run": False}
    deleted = {"images": ["torn"], "slices": 0, "leftovers": [], "kept": {}, "dry_run": False}
    assert vault_jobs.delete({**job, "images": ["torn"]}, line) == deleted
    given_up, running = image_name(DAY_MS, 1), image_name(3 * DAY_MS, 2)
    for name in (given_up, running):
        vault.put(f"images/{name}/t/0", b"")
    assert vault_jobs.expire({**job, "running_since_ms": 2 * DAY_MS}, line) == {
        "images": ["i10"],
        "slices": 1,
        "leftovers": [given_up],
        "kept": {"i30": "the newest 1 always stay", "i20": "the newest 2 are kept"},
        "dry_run": False,
    }
    vault_jobs.progress_reporter(line)("orders", 1, 3)
    assert told[-2:] == [("files", 2, 2), ("rows", 1, 3)]


def test_a_hold_is_of_one_image_that_is_there():
    vault = new_vault(keyring=Keyring([new_key()]))
    for index in (1, 2):
        put_image(vault, index)
        for _ in range(2):
            hold(vault, f"i{index}")
    for _ in range(2):
        release(vault, "i1")
    for call in (hold, release):
        with pytest.raises(UnfitArchive, match="There is no image i3"):
            call(vault, "i3")
    assert list_contents(vault).held == {"i2"}
