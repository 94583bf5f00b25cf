"""Empty, lost and wrong secrets: what is written can be read with the vault's key, and never without it."""

import base64
import pickle
import shutil

import pytest

from rewinddb.backup import vault_jobs
from rewinddb.backup.images.integrity import find_damaged
from rewinddb.backup.recovery.checks.verify import verify
from rewinddb.backup.vault_requests import CaptureImage, ExpireImages, SetHolds, SynthesiseImage, WriteImage
from rewinddb.backup.vaults.archiving.writers import OfflineTool, ServerJob
from rewinddb.backup.vaults.format.access import (
    UnusableAccess,
    VaultRef,
    _client_options,
    file_fingerprints,
    open_vault,
    parse_access,
)
from rewinddb.backup.vaults.format.manifest import CaptureRequest
from rewinddb.backup.vaults.format.sealing import (
    Keyring,
    UnknownKey,
    key_from_passphrase,
    key_id,
    load_keyring,
    new_key,
    unseal,
)
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy
from rewinddb.model.errors import BadSetting, UnfitArchive
from tests.backup.job_pipe import Pipe
from tests.backup.random_history import CLUSTER
from tests.backup.recovery.checks.kit import history  # noqa: F401  (a fixture)
from tests.backup.vault_kit import OfflineVault, objects


def no_progress(*_):
    pass


def key_line(key):
    return base64.b64encode(key) + b"\n"


@pytest.fixture
def key(tmp_path):
    """The vault's key, written to its key file."""
    made = new_key()
    (tmp_path / "key").write_bytes(key_line(made))
    return made


def access(tmp_path, **changes):
    return {"name": "main", "url": f"file://{tmp_path}/vault", "key_file": str(tmp_path / "key"), **changes}


def take(history, tmp_path, vault, name="one"):  # noqa: F811
    """Takes a base backup with the worker's handler."""
    place = tmp_path / f"checkpoint-{name}"
    history.machine.checkpoint(place)
    request = CaptureImage(
        vault=VaultRef(parse_access(vault), is_known=True), cluster_id=CLUSTER, label=None, writer=ServerJob(tmp_path)
    )
    return vault_jobs.capture(request, Pipe(WriteImage(place, CaptureRequest(name, CLUSTER, 1, 5, "1"), hold=False)))


@pytest.fixture
def filled(history, tmp_path, key):  # noqa: F811
    """A vault with a base backup and some log."""
    vault = OfflineTool().attach(open_vault(parse_access(access(tmp_path))))
    vault.claim(CLUSTER, 1)
    history.steps(5)
    take(history, tmp_path, access(tmp_path))
    history.steps(5)
    history.ship(vault)
    return vault


def files(tmp_path):
    return {path: path.read_bytes() for path in (tmp_path / "vault").rglob("*") if path.is_file()}


@pytest.mark.slow
@pytest.mark.parametrize("has_log", [True, False])
@pytest.mark.parametrize("befell", ["exchanged", "taken out of the row", "a passphrase in its place"])
def test_no_image_is_written_without_the_key(history, filled, tmp_path, key, befell, has_log):  # noqa: F811
    changes = {}
    if befell == "exchanged":
        (tmp_path / "key").write_bytes(key_line(new_key()))
    else:
        changes["key_file"] = ""
    if befell == "a passphrase in its place":
        (tmp_path / "phrase").write_text("correct horse")
        changes["passphrase_file"] = str(tmp_path / "phrase")
    if not has_log:
        shutil.rmtree(tmp_path / "vault" / "log")
    before = files(tmp_path)
    with pytest.raises(UnknownKey, match=f"encrypted with key {key_id(key).hex()}.*\n?.*Give the key file"):
        take(history, tmp_path, access(tmp_path, **changes), "two")
    common = {"vault": VaultRef(parse_access(access(tmp_path, **changes))), "writer": ServerJob(tmp_path)}
    for handler, request in (
        (vault_jobs.hold, SetHolds(**common, images=["one"], held=True)),
        (vault_jobs.expire, ExpireImages(**common, retention=RetentionPolicy(), now_ms=1)),
        (vault_jobs.synthesise, SynthesiseImage(**common, scratch=tmp_path, server_version="1")),
    ):
        with pytest.raises(UnknownKey):
            handler(request, Pipe())
    assert files(tmp_path) == before


@pytest.mark.parametrize("text", [None, b"", b"\n", b"# old\n", b"c2hvcnQ=\n", b"not base64!\n"])
def test_missing_or_empty_key_file_never_means_plain_text(history, filled, tmp_path, text):  # noqa: F811
    (tmp_path / "key").unlink()
    if text is not None:
        (tmp_path / "key").write_bytes(text)
    before = files(tmp_path)
    with pytest.raises(BadSetting, match=r"holds no key|cannot be read|not a base64 key of 32 bytes"):
        take(history, tmp_path, access(tmp_path), "two")
    assert files(tmp_path) == before


@pytest.mark.parametrize("setting", ["key_file", "passphrase_file"])
@pytest.mark.parametrize("text", ["", "\n", "  \n\t\n", "\ufeff"])
def test_unexpanded_secret_is_rejected(tmp_path, setting, text):
    (tmp_path / "secret").write_text(text, encoding="utf-8")
    with pytest.raises(BadSetting, match=r"^/.* holds no"):
        load_keyring({setting: str(tmp_path / "secret")})


def test_appended_key_encrypts_and_both_keys_decrypt(history, filled, tmp_path, key):  # noqa: F811
    added = new_key()
    (tmp_path / "key").write_bytes(key_line(key) + key_line(added))
    history.steps(3)
    take(history, tmp_path, access(tmp_path), "two")
    vault = OfflineTool().attach(open_vault(parse_access(access(tmp_path))))
    history.ship(vault)
    assert vault.get_stored("images/two/manifest")[6:14] == key_id(added)
    assert [image.image for image in list_contents(vault).images] == ["one", "two"]
    assert verify(vault, "files", no_progress).problems == []
    (tmp_path / "key").write_bytes(key_line(added))  # without the old one, the newest can still be gone on with
    take(history, tmp_path, access(tmp_path), "three")


def test_contents_are_unreadable_without_the_key(filled, tmp_path):
    """That includes table names."""
    stored = b"".join(content for path, content in files(tmp_path).items() if path.name != "vault.json")
    assert len(stored) > 500
    for plain in (b'"id"', b"table0", b"db0", b"durability"):
        assert plain not in stored


def test_plain_vault_is_encrypted_once_it_has_a_key(history, tmp_path):  # noqa: F811
    plain = {"name": "main", "url": f"file://{tmp_path}/vault"}
    OfflineVault(plain["url"]).claim(CLUSTER, 1)
    history.steps(5)
    take(history, tmp_path, plain, "one")
    (tmp_path / "key").write_bytes(key_line(new_key()))
    take(history, tmp_path, access(tmp_path), "two")
    vault = OfflineTool().attach(open_vault(parse_access(access(tmp_path))))
    assert [image.image for image in list_contents(vault).images] == ["one", "two"]
    with pytest.raises(UnknownKey):
        take(history, tmp_path, plain, "three")


def test_copy_needs_the_key_at_the_target(filled, tmp_path):
    for keys in ([], [new_key()]):
        target = OfflineVault(f"file://{tmp_path}/far{len(keys)}", keyring=Keyring(keys))
        with pytest.raises(UnknownKey):
            copy_vault(filled, target, no_progress)
        assert all("/begun-" in name for name in objects(target))
    target = OfflineVault(f"file://{tmp_path}/same", keyring=filled.keyring)
    copy_vault(filled, target, no_progress)
    assert verify(target, "files", no_progress).problems == []


def test_options_from_variables_and_files(tmp_path, monkeypatch):
    """They are read again for each connection. An unset or empty variable is an error."""
    (tmp_path / "options").write_text('{"auto_mkdir": true}')
    monkeypatch.setenv("STORE_KEY", "x")
    plain = {"name": "v", "url": f"file://{tmp_path}/v", "options_file": str(tmp_path / "options")}
    configured = {**plain, "environment": {"key": "STORE_KEY"}, "options": {"anon": False}}
    assert _client_options(parse_access(configured)) == {"auto_mkdir": True, "key": "x", "anon": False}
    for value in (None, ""):
        monkeypatch.delenv("STORE_KEY") if value is None else monkeypatch.setenv("STORE_KEY", value)
        with pytest.raises(
            BadSetting, match=r"^The vault v takes `key` from the environment variable STORE_KEY, which is not"
        ):
            open_vault(parse_access(configured))
    for text, why in (("", "is not JSON"), ("[]", "must hold a JSON object"), (None, "cannot be read")):
        (tmp_path / "options").unlink()
        if text is not None:
            (tmp_path / "options").write_text(text)
        with pytest.raises(BadSetting, match=why):
            open_vault(parse_access(plain))


def test_key_file_error_names_the_line(tmp_path):
    (tmp_path / "key").write_bytes(key_line(new_key()) + b"# the next one\nbm8=\n")
    with pytest.raises(BadSetting, match="key, line 3: not a base64 key"):
        load_keyring({"key_file": str(tmp_path / "key")})
    (tmp_path / "key").write_bytes(b"# two keys\n" + key_line(b"1" * 32) + key_line(b"2" * 32))
    ring = load_keyring({"key_file": str(tmp_path / "key")})
    assert ring.ids == [key_id(b"1" * 32).hex(), key_id(b"2" * 32).hex()] and ring.current()[1] == b"2" * 32


def test_pickled_vault_keeps_its_key(tmp_path, filled):
    helping = pickle.loads(pickle.dumps(filled))
    assert helping.get("images/one/manifest") == filled.get("images/one/manifest")
    helping.put("images/one/more", b"x")
    assert filled.get("images/one/more") == b"x"


@pytest.mark.slow
def test_passphrase_file_with_a_bom_opens_older_objects(tmp_path):
    """Earlier versions took the byte order mark for part of the passphrase."""
    (tmp_path / "phrase").write_text("correct horse", encoding="utf-8-sig")
    ring = load_keyring({"passphrase_file": str(tmp_path / "phrase")})
    assert ring.ids == [
        key_id(key_from_passphrase(phrase)).hex() for phrase in ("\ufeffcorrect horse", "correct horse")
    ]
    on_every_server = "49fbc4cfb015d30cc26dbf4964f7272265da176ae392813d8ad5898fc63bebf1"
    assert ring.current()[1].hex() == on_every_server


def test_renamed_object_is_rejected(filled):
    """Also when its hash is known, so that the trailing hash is skipped."""
    stored = filled.get_stored("images/one/manifest")
    assert unseal("images/one/manifest", stored, filled.keyring, is_known=True)
    with pytest.raises(UnfitArchive, match="stored under another name"):
        unseal("images/two/manifest", stored, filled.keyring, is_known=True)


def test_undecryptable_image_does_not_count_for_retention(filled):
    """Otherwise older backups would be deleted."""
    images = list_contents(filled).images
    with pytest.raises(UnknownKey):
        find_damaged(OfflineVault(filled.url, keyring=Keyring([new_key()])), images, no_progress)
    assert filled.names("checks") == []


def test_changed_or_removed_file_changes_the_fingerprint(tmp_path, key):
    settings = parse_access(access(tmp_path))
    first = file_fingerprints(settings)
    assert file_fingerprints(settings) == first and None not in first
    (tmp_path / "key").unlink()
    assert file_fingerprints(settings) == [None]
    (tmp_path / "key").write_bytes(key_line(key) * 2)
    assert file_fingerprints(settings) not in (first, [None])


def test_unusable_access_is_blamed_on_that_vault_only(tmp_path):
    with pytest.raises(UnusableAccess, match="cannot be read") as caught:
        VaultRef(parse_access(access(tmp_path))).open()
    assert caught.value.as_plain()["is_of_source"]
