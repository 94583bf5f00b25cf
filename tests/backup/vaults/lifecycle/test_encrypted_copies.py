"""An encrypted vault gets only encrypted objects, and needs no retired key."""

from contextlib import closing, suppress

import pytest

from rewinddb.backup.images import index_entries
from rewinddb.backup.recovery.checks.verify import verify
from rewinddb.backup.vaults.format import vault_contents
from rewinddb.backup.vaults.format.claims import (
    Claim,
    ClaimName,
    NewestClaim,
    list_claims,
    read_claim,
    reseal_claim,
    write_claim,
)
from rewinddb.backup.vaults.format.sealing import Keyring, UnknownKey, seal, unseal
from rewinddb.backup.vaults.format.vault_contents import finished_name, manifest_name
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.model.errors import UnfitArchive
from tests.backup.faults import Killed, at_operation, make_faulty
from tests.backup.indexed_history import IndexedHistory
from tests.backup.vault_kit import OfflineVault, new_vault, no_progress, objects, put_image, put_segment

OLD, NEW = b"1" * 32, b"2" * 32


def opened(*keys, url="memory://copy"):
    return OfflineVault(url, keyring=Keyring(keys))


def check_needs_key(vault):
    for name, stored in objects(vault).items():
        if "begun-" not in name:
            with pytest.raises(UnknownKey):
                unseal(name, stored, Keyring())


def test_unencrypted_object_is_refused():
    vault = new_vault(keyring=Keyring([NEW]))
    for stored in (b"rows", seal("log/a", b"rows", Keyring()).stored):
        with pytest.raises(UnfitArchive, match="not encrypted"):
            vault.put_stored("log/a", stored)
    assert not objects(vault)


@pytest.mark.slow
def test_chain_with_index_entries_is_sealed_on_the_way(tmp_path, monkeypatch):
    monkeypatch.setattr(index_entries, "MIN_ROWS", 0)
    source = new_vault()
    with closing(IndexedHistory(tmp_path)) as history:
        full = history.back_up(source, limit=0)
        history.put([1, 2])
        assert history.back_up(source).depends_on == full.image and full.index_blocks
    assert not copy_vault(source, opened(NEW), no_progress).problems
    check_needs_key(opened())
    report = verify(opened(NEW), "rows", no_progress, tmp_path / "scratch")
    assert (report.images, report.problems, report.notes) == (2, [], [])
    assert copy_vault(source, opened(NEW), no_progress).objects == 0


@pytest.mark.parametrize("first_keys", [(NEW,), ()])
def test_interrupted_copy_leaves_no_unencrypted_block(first_keys, monkeypatch):
    monkeypatch.setattr(vault_contents, "wall_seconds", lambda: 1.0)  # both attempts write the same `begun-` marker
    put_image(source := new_vault(), 2)
    with suppress(Killed):
        copy_vault(source, make_faulty(opened(*first_keys), at_operation(4, "kill", ("write",))), no_progress)
    assert opened().files("images/i2/t") == ["images/i2/t/0"]
    assert copy_vault(source, opened(NEW), no_progress).objects == (2 if first_keys else 3)
    check_needs_key(opened())
    assert not verify(opened(NEW), "files", no_progress).problems


def test_copy_replaces_a_lost_manifest_beside_its_marker():
    put_image(source := new_vault(), 2)
    source.put_marker(finished_name("i2"))
    copy_vault(source, target := opened(NEW), no_progress)
    target.delete(manifest_name("i2"))
    assert verify(target, "files", no_progress).problems
    assert not copy_vault(source, target, no_progress).problems
    assert not verify(target, "files", no_progress).problems


def test_verification_notes_what_was_stored_without_the_key():
    put_image(vault := new_vault(), 2)
    put_segment(vault, 3, 4)
    put_image(encrypted := opened(NEW, url=vault.url), 4)
    report = verify(encrypted, "files", no_progress)
    backups, log = report.notes
    assert "without the key: 1 base backup, up to i2" in backups and "1 log segment" in log and not report.problems


@pytest.mark.parametrize("earlier", [(OLD,), ()])
def test_holder_makes_its_claim_readable_with_either_key(earlier):
    new_vault()
    name, claim = ClaimName("a", 1, "b"), NewestClaim(1, "b", Claim("a"))
    write_claim(opened(*earlier), name, claim.content)
    reseal_claim(opened(*earlier, NEW), "a", "another", claim)
    assert read_claim(opened(NEW), name).problem
    reseal_claim(opened(*earlier, NEW), "a", "b", None)
    assert bool(read_claim(opened(NEW), name).problem) == (not earlier)  # anybody could have written a plain one
    reseal_claim(opened(*earlier, NEW), "a", "b", claim)
    assert read_claim(opened(NEW), name) == read_claim(opened(*earlier), name) == claim
    assert list_claims(opened()) == [name]


@pytest.mark.parametrize("keys", [(), (NEW,)])
def test_destination_without_the_sources_key_is_named(keys):
    source, target = new_vault(keyring=Keyring([OLD])), opened(*keys)
    put_image(source, 2)
    with pytest.raises(UnknownKey, match=f"destination {target.url} lacks the key"):
        copy_vault(source, target, no_progress)
