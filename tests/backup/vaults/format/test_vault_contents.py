"""Listing a vault, also when it contains foreign files."""

import random
import shutil
from contextlib import nullcontext
from copy import replace

import orjson
import pytest
from msgspec import to_builtins

from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.sealing import Keyring, UnknownKey, new_key, seal
from rewinddb.backup.vaults.format.vault_contents import (
    VaultContents,
    check_keys,
    expired_index,
    list_contents,
    mark_name,
    missing_blocks,
    record_expired_index,
    unfinished_images,
)
from rewinddb.backup.vaults.planning.inventory import list_vault
from tests.backup.random_history import History
from tests.backup.vault_kit import (
    OfflineVault,
    new_vault,
    objects,
    put_block,
    put_image,
    put_segment,
    replace_stored,
    segment_name,
)


@pytest.fixture
def vault(tmp_path):
    """A base backup and the log after it."""
    vault, history = OfflineVault(f"file://{tmp_path}/vault"), History(tmp_path / "server", random.Random(1))
    vault.claim("c1", 1)
    history.steps(10)
    history.image(vault)
    history.steps(10)
    history.ship(vault)
    history.close()
    return vault


def test_copied_directory_is_not_a_separate_image(vault, tmp_path):
    """It would count for retention, and the original might be deleted."""
    [image] = list_contents(vault).images
    images = tmp_path / "vault" / "images"
    shutil.copytree(images / image.image, images / "copy")
    vault.put("images/resealed/manifest", vault.get(f"images/{image.image}/manifest"))
    contents = list_contents(vault)
    assert contents.images == (image,)
    damaged = dict(contents.damaged)
    assert "was stored under another name" in damaged.pop("images/copy/manifest")
    assert f"belongs to the base backup {image.image}" in damaged.pop("images/resealed/manifest")
    assert not damaged


def test_image_of_a_newer_format_is_reported(vault):
    [image] = list_contents(vault).images
    manifest = orjson.loads(vault.get(f"images/{image.image}/manifest"))
    vault.put("images/later/manifest", orjson.dumps({**manifest, "image": "later", "format": 99}))
    contents = list_contents(vault)
    assert contents.images == (image,)
    [(_, why)] = contents.damaged
    assert "has format 99; this version reads" in why


def test_foreign_files_do_not_count_as_log(vault):
    vault.put("marks/0000000000000014-000000004e20", b"")
    before = list_contents(vault)
    assert before.marks == (IdleMark(20, 20_000),)
    for name in ("marks/notes.txt", "log/notes.txt", f"log/{'x' * 16}-{'0' * 16}-{'0' * 12}-{'0' * 12}"):
        vault.put(name, b"mine")
    after = list_contents(vault)
    assert (after.segments, after.marks, after.images) == (before.segments, before.marks, before.images)


def test_only_one_expiry_index_is_kept(vault):
    assert expired_index(vault) == 0
    for index in (5, 9, 9, 300):
        record_expired_index(vault, index)
        assert expired_index(vault) == index
        assert len(list(vault.names("expired"))) == 1


def test_listing_is_sorted():
    vault = new_vault()
    images = [put_image(vault, index, image=name) for index, name in ((9, "z"), (10, "a"), (10, "a-b"), (100, "i"))]
    segments = [put_segment(vault, *entries) for entries in ((1, 9), (10, 100))]
    short, least = replace(segment_name(101, 101), stored_bytes=30), replace(segment_name(102, 102), stored_bytes=31)
    for piece in (short, least):
        vault.put_stored(piece.name, bytes(piece.stored_bytes))
    marks = (IdleMark(9, 9500), IdleMark(100, 1 << 41))
    strangers = ("marks/0-notes", "marks/notes", "expired/notes", "expired/00000000000000ff.old", "images/notes")
    for name in (*map(mark_name, marks), "holds/z", f"expired/{9:016x}", f"expired/{26:016x}", *strangers):
        vault.put(name, b"")
    put_block(vault, "images/begun/t/0")
    vault.put("images/flat/0", b"")
    sizes = {name: len(stored) for name, stored in objects(vault).items() if name.startswith("images/")}
    contents = list_contents(vault)
    assert contents == VaultContents(
        tuple(images),
        (*segments, least),
        marks,
        held=frozenset({"z"}),
        truncated=(short,),
        sizes=sizes,
        expired_index=26,
    )
    assert unfinished_images(contents) == ["begun", "flat"]
    assert contents.without(["a", "i"]) == replace(contents, images=(images[0], images[2]))


def test_lower_expiry_index_does_not_replace_a_higher_one():
    vault = new_vault(keyring=Keyring([new_key()]))
    for index in (9, 9, 5):
        record_expired_index(vault, index)
    assert expired_index(vault) == 9


def test_missing_or_resized_blocks_are_reported():
    vault = new_vault()
    image = put_image(vault, 5)
    first, second = image.tables[0].blocks
    assert list(missing_blocks(vault, list_contents(vault), image)) == []
    assert list(missing_blocks(vault, replace(list_contents(vault), sizes={}), image)) == [], "it came after the list"
    vault.delete(first.name)
    replace_stored(vault, second.name, b"cut")
    assert list(missing_blocks(vault, list_contents(vault), image)) == [
        f"{first.name} is missing, which the base backup i5 needs",
        f"{second.name} has 3 bytes; its manifest says {second.stored_bytes}",
    ]


def test_missing_key_is_reported_even_beside_a_damaged_image():
    vault = new_vault()
    put_image(OfflineVault(vault.url, keyring=Keyring([new_key()])), 1)
    vault.put("images/torn/manifest", b"")
    with pytest.raises(UnknownKey):
        list_contents(vault)
    vault.delete("images/i1/manifest")
    assert [name for name, _ in list_contents(vault).damaged] == ["images/torn/manifest"]


@pytest.mark.parametrize(
    ("images", "log", "is_refused"),
    [
        ("", "", False),
        ("other", "", True),
        ("other mine", "", False),
        ("mine other", "", True),
        ("other cut", "", True),
        ("other noise", "", True),
        ("other gone", "", True),
        ("mine short", "", False),
        ("mine", "other", True),
        ("other", "mine", False),
        ("other", "cut", True),
        ("", "other mine", False),
        ("", "mine other", True),
        ("", "other noise cut gone", True),
        ("", "mine noise", False),
    ],
)
def test_newest_object_decides_which_key_writers_need(images, log, is_refused):
    """The log takes precedence over base backups, which may be rare. Objects are given oldest first."""
    mine, other = Keyring([new_key()]), Keyring([new_key()])
    gone = []

    class Losing(OfflineVault):
        def names(self, folder):
            return sorted([*super().names(folder), *((name, 99) for name in gone if name.startswith(folder))])

    vault = Losing(new_vault().url, keyring=mine)
    named = [(f"images/i{at}/manifest", kind) for at, kind in enumerate(images.split())]
    named += [(segment_name(9 - at, 9 + at).name, kind) for at, kind in enumerate(log.split())]
    for name, kind in named:
        stored = seal(name, b"", mine if kind == "mine" else other).stored
        spoilt = {"cut": b"RWND", "short": stored[:30], "noise": bytes(99)}
        gone.append(name) if kind == "gone" else replace_stored(vault, name, spoilt.get(kind, stored))
    vault.put("images/i9/t/0", b"")
    with pytest.raises(UnknownKey) if is_refused else nullcontext():
        check_keys(vault)


def test_vault_without_a_label_can_be_listed():
    """For example, a directory into which backups and log were copied."""
    vault = new_vault()
    vault.delete("vault.json")
    assert to_builtins(list_vault(vault))["log"] == {"slices": 0, "bytes": 0, "first_index": None, "last_index": None}
    put_image(vault, 2)
    size = put_segment(vault, 3, 4).stored_bytes + put_segment(vault, 5, 6).stored_bytes
    vault.put("images/torn/manifest", b"")
    for mark in (IdleMark(4, 50_000), IdleMark(6, 5500)):
        vault.put(mark_name(mark), b"")
    listing = to_builtins(list_vault(vault))
    assert listing["cluster_id"] is None
    assert listing["log"] == {"slices": 2, "bytes": size, "first_index": 3, "last_index": 6}
    assert listing["ranges"] == [{"first_index": 2, "last_index": 6, "first_ms": 2000, "last_ms": 6000}]
    assert listing["damaged"] == [{"name": "images/torn/manifest", "why": list_contents(vault).damaged[0][1]}]
