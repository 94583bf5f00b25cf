"""Object access: valid names, retries and error reporting."""

import json
from types import SimpleNamespace

import pytest

from rewinddb.backup.vaults.format import vault as module
from rewinddb.backup.vaults.format.sealing import digest
from rewinddb.backup.vaults.format.vault import DamagedLabel, NotInVault, VaultUnavailable
from rewinddb.model.errors import BadSetting, UnfitArchive
from tests.backup.faults import make_faulty
from tests.backup.vault_kit import CLUSTER, OfflineVault, corrupt_object, new_vault, objects, replace_stored

PAUSES_S = (0.25, 4.0)
CALLS = {
    "write log/b": lambda vault: vault.put("log/b", b""),
    "read log/a": lambda vault: vault.get("log/a"),
    "check for log/a": lambda vault: vault.exists("log/a"),
    "delete log/a": lambda vault: vault.delete("log/a"),
    "list log": lambda vault: vault.names("log"),
}


@pytest.fixture
def slept(monkeypatch):
    slept = []
    monkeypatch.setattr(module, "time", SimpleNamespace(sleep=slept.append))
    return slept


@pytest.mark.parametrize("what", CALLS)
@pytest.mark.parametrize("failures", [0, 1, 2, 3])
def test_failure_is_retried_on_a_new_connection(slept, what, failures):
    new_vault().put("log/a", b"entries")
    opened, faults = [], ["before"] * failures
    vault = OfflineVault("memory://small", lambda: opened.append(1), retry_delays_s=PAUSES_S)
    make_faulty(vault, lambda name: faults.pop() if faults else None)
    opened.clear()
    if failures > len(PAUSES_S):
        with pytest.raises(VaultUnavailable) as failed:
            CALLS[what](vault)
        assert failed.value.message == f"The vault memory://small failed to {what}: the connection was refused."
        assert not failed.value.hint
    CALLS[what](vault)
    assert slept == list(PAUSES_S[:failures]) and len(opened) == 1 + failures


def test_definite_answer_is_not_retried(slept):
    vault = new_vault(retry_delays_s=PAUSES_S)
    vault.put("log/a", b"entries")
    with pytest.raises(NotInVault, match="does not have log/b"):
        vault.get("log/b")
    with pytest.raises(UnfitArchive, match="written once"):
        vault.put("log/a", b"others")
    assert slept == [] and vault.get("log/a") == b"entries"


def test_error_without_a_message_is_reported_by_its_type():
    def fail(name):
        raise TimeoutError

    with pytest.raises(VaultUnavailable, match=r"failed to list log: TimeoutError\."):
        make_faulty(new_vault(), fail).names("log")


def test_stale_failure_keeps_the_new_connection():
    """Threads share a vault, and one may still be using a connection that another has replaced."""
    new_vault()
    opened, faults = [], ["slow", "before"]

    def fault(name):
        kind = faults.pop(0) if faults else None
        if kind == "slow":
            with pytest.raises(VaultUnavailable):
                vault.exists("log/a")
            vault.exists("log/a")
            return "before"
        return kind

    vault = make_faulty(OfflineVault("memory://small", lambda: opened.append(1)), fault)
    opened.clear()
    with pytest.raises(VaultUnavailable):
        vault.exists("log/a")
    assert not vault.exists("log/a") and len(opened) == 2


def test_url_with_a_password_is_rejected():
    with pytest.raises(BadSetting, match="password"):
        OfflineVault("memory://ann:secret@small")


@pytest.mark.parametrize("name", ["", "/a", "a/", "a//b", "a b", "..", "log/../../a", "../a.part-1", "a\n"])
def test_names_cannot_escape_the_vault(name):
    vault = new_vault()
    for call in (vault.get, vault.exists, vault.delete, vault.names, lambda name: vault.put(name, b"")):
        with pytest.raises(UnfitArchive, match="not a valid name"):
            call(name)


def test_listing_is_sorted_and_sweep_removes_only_partial_uploads(tmp_path):
    log = tmp_path / "log"
    (log / "inner").mkdir(parents=True)
    unfinished = ["b.part-0a0a0a0a", "inner/e.part-1", "copy of b.part-2"]
    for name in ("c", "inner/d", "a", "copy of a", *unfinished):
        (log / name).write_text(name)
    (tmp_path / "other.part-3").touch()
    vault = OfflineVault(f"file://{tmp_path}/")
    assert vault.names("log") == [("log/a", 1), ("log/c", 1), ("log/inner/d", 7)]
    assert (vault.sweep("log"), vault.sweep("log")) == (3, 0)
    left = sorted(path.name for path in tmp_path.rglob("*") if path.is_file())
    assert left == ["a", "c", "copy of a", "d", "other.part-3"]


def test_read_returns_the_stored_object_or_fails():
    vault = new_vault()
    sha256, size = vault.put("log/a", b"entries")
    stored = vault.get_stored("log/a")
    assert (sha256, size) == (digest(stored), len(stored))
    assert vault.get("log/a", sha256) == b"entries"
    vault.read_back("log/a", stored)
    corrupt_object(vault, "log/a")
    for call, why in (
        (lambda: vault.get("log/a"), "is damaged, or"),
        (lambda: vault.get("log/a", sha256), "does not have the hash that its manifest says"),
        (lambda: vault.get_stored("log/a", ""), "does not have the hash that its manifest says"),
        (lambda: vault.read_back("log/a", stored), "does not read back as it was written"),
    ):
        with pytest.raises(UnfitArchive, match=why):
            call()


@pytest.mark.parametrize("text", [b"", b"\xff", b"{", b"{}", b"[]", b"5", b"null"])
def test_vault_with_a_damaged_label_is_not_claimed_again(text):
    vault = new_vault()
    replace_stored(vault, "vault.json", text)
    with pytest.raises(DamagedLabel, match=r"^vault\.json in memory://small is damaged"):
        vault.claim(CLUSTER, 1)
    assert vault.get_stored("vault.json") == text


def test_label_is_unencrypted_and_unique():
    first = new_vault().label()
    vault = new_vault()
    assert json.loads(vault.get_stored("vault.json")) == vault.label() != first
    assert objects(vault) == {} and vault.permissions_warning() == ""


@pytest.mark.parametrize("mode", [0o700, 0o500, 0o740, 0o720, 0o710, 0o704, 0o702, 0o701])
def test_any_permission_for_others_gives_a_warning(tmp_path, mode):
    (tmp_path / "vault").mkdir()
    (tmp_path / "vault").chmod(0o2000 | mode)
    warning = OfflineVault(f"file://{tmp_path}/vault").permissions_warning()
    assert f"(mode {mode:04o})" in warning if mode & 0o077 else warning == ""
