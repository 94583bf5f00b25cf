"""Verification finds damage at every depth that can see it. Also drills, synthetic backups and copies."""
# ruff: noqa: F811

import errno
import hashlib
import random
from copy import replace
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec import to_builtins

from rewinddb.backup import vault_jobs
from rewinddb.backup.images import capture_tables
from rewinddb.backup.images.blocks import read_block
from rewinddb.backup.images.capture import capture
from rewinddb.backup.images.integrity import find_damaged
from rewinddb.backup.recovery.backups.synthesis import synthesise
from rewinddb.backup.recovery.checks.drill import drill
from rewinddb.backup.recovery.checks.verify import FILES, MANIFEST, ROWS, compare_with_manifest, is_in_part, verify
from rewinddb.backup.recovery.reading.image_rows import VaultRows
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.vault_requests import ListVault, RunDrill, SetHolds, VerifyVault
from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.access import VaultAccess, VaultMissing, VaultRef, parse_access, prepare_for_writing
from rewinddb.backup.vaults.format.manifest import CaptureRequest, encode, image_name
from rewinddb.backup.vaults.format.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.format.sealing import FIRST_VERSION, MAGIC, NO_KEY, Keyring, digest, new_key
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.backup.vaults.lifecycle.holds import hold, release
from rewinddb.backup.vaults.planning.inventory import list_vault
from rewinddb.model.errors import BadSetting, DiskFull, RewindError, UnfitArchive
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW
from rewinddb.model.log.packed_rows import encode_rows
from rewinddb.server.jobs.pipe import NullPipe
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.rows import HASH_MODULUS, sum_of_digests
from tests.backup.faults import WRITES, Killed, at_operation, make_faulty
from tests.backup.plain_source import vault_source
from tests.backup.random_history import CLUSTER
from tests.backup.recovery.checks.kit import history  # noqa: F401  (a fixture)
from tests.backup.vault_kit import OfflineVault, flip_last_byte, replace_stored
from tests.disk_kit import leave_free_bytes


def nothing(*_):
    pass


@pytest.fixture(params=[False, True], ids=["plain", "encrypted"])
def keyring(request):
    return Keyring([new_key()]) if request.param else Keyring()


@pytest.fixture
def url(tmp_path):
    return f"file://{tmp_path}/vault"


@pytest.fixture
def vault(url, history, keyring):
    """Three base backups, and the log from before the first to after the last."""
    vault = OfflineVault(url, keyring=keyring)
    vault.claim(CLUSTER, 1)
    for _ in range(3):
        history.steps(30)
        history.image(vault)
    history.steps(10)
    history.ship(vault)
    return vault


def problems(vault, depth, tmp_path, part=None):
    return verify(vault, depth, nothing, tmp_path / "scratch", part).problems


@pytest.mark.slow
def test_intact_vault_has_no_problems_and_leaves_no_scratch_files(vault, tmp_path, history):
    for depth in (MANIFEST, FILES, ROWS):
        report = verify(vault, depth, nothing, tmp_path / "scratch")
        assert (report.problems, report.images) == ([], 3)
    result = to_builtins(drill(vault, tmp_path / "scratch", nothing))
    assert (result["problems"], result["log_index"]) == ([], history.last_index)
    assert result["rows"] == sum(len(table.rows) for table in history.model.tables.values())
    assert result["compared_with_log"]
    assert not list(tmp_path.glob("scratch*"))


@pytest.mark.slow
def test_any_flipped_bit_is_found(vault, tmp_path):
    """Objects are sampled. Wrong sizes of manifests and blocks are found at the lowest depth."""
    rng = random.Random(2)
    files = [
        path
        for path in (tmp_path / "vault").rglob("*")
        if path.is_file() and path.name not in ("vault.json", "finished")
    ]
    assert len(files) > 7
    log = sorted(path for path in files if "log" in path.parts)
    begin = list_contents(vault).images[0].log_index
    needless = {path for path in log if int(path.name.split("-")[1], 16) <= begin}
    for path in files:
        whole = path.read_bytes()
        if path in needless:
            path.write_bytes(whole[:-1])
            report = verify(vault, FILES, nothing)
            assert not report.problems and any(path.name in note for note in report.notes)
            path.write_bytes(whole)
            continue
        for offset in rng.sample(range(len(whole)), min(6, len(whole))):
            path.write_bytes(whole[:offset] + bytes((whole[offset] ^ 1 << rng.randrange(8),)) + whole[offset + 1 :])
            assert problems(vault, FILES, tmp_path)
        path.write_bytes(whole[:-1])
        is_of_image = "images" in path.parts
        assert problems(vault, MANIFEST if is_of_image else FILES, tmp_path)
        path.unlink()
        if path != log[-1]:  # which leaves no hole
            assert problems(vault, MANIFEST, tmp_path)
        path.write_bytes(whole)
        assert problems(vault, FILES, tmp_path) == []  # which also clears the marks
    assert problems(vault, ROWS, tmp_path) == []


@pytest.mark.slow
def test_swapped_objects_are_found(vault, tmp_path):
    blocks = sorted(path for path in (tmp_path / "vault" / "images").rglob("0*") if path.is_file())
    first, second = blocks[0].read_bytes(), blocks[-1].read_bytes()
    blocks[0].write_bytes(second)
    blocks[-1].write_bytes(first)
    assert len(problems(vault, FILES, tmp_path)) >= 2


@pytest.mark.slow
def test_correctly_sealed_wrong_rows_are_found_by_rebuilding(vault, tmp_path, history):
    from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
    from rewinddb.model.log.effect import Kind, encode

    images = list_contents(vault).images
    index = images[-1].log_index
    for piece in list_contents(vault).segments:
        vault.delete(piece.name)
    table = next(iter(images[-1].tables))
    lie = encode([(int(Kind.PUT_ROW), table.table_id, b"N", b'{"id":"lie"}')], 1)
    log = [entry if entry[0] != index else (index, entry[1], 0, lie) for entry in history.log]
    piece = SliceName(1, len(log), 1000, len(log) * 1000)
    vault.put(piece.name, encode_segment(ArchivedSegment(CLUSTER, log)))
    assert problems(vault, FILES, tmp_path) == []
    assert problems(vault, ROWS, tmp_path)
    assert to_builtins(drill(vault, tmp_path / "scratch", nothing))["problems"]


@pytest.mark.slow
def test_parts_cover_all_objects(vault, tmp_path):
    whole = verify(vault, FILES, nothing).objects
    assert sum(verify(vault, FILES, nothing, None, (part, 5)).objects for part in range(1, 6)) == whole
    assert [is_in_part("a", part, 3) for part in (1, 2, 3)].count(True) == 1


def test_intact_image_does_not_hide_damage_in_the_next(vault):
    first, *_, last = images = sorted(list_contents(vault).images, key=lambda image: image.log_index)
    assert find_damaged(vault, [first], nothing) == {}
    block = next(table for table in last.tables if table.blocks).blocks[0].name
    replace_stored(vault, block, b"damaged")
    assert list(find_damaged(vault, images, nothing)) == [last.image]


@pytest.mark.slow
def test_gap_in_the_log_is_reported(vault, tmp_path):
    pieces = list_contents(vault).segments
    inside = pieces[len(pieces) // 2]
    vault.delete(inside.name)
    [problem] = problems(vault, MANIFEST, tmp_path)
    assert f"to {inside.last_index}: points in time in between cannot be restored" in problem


@pytest.mark.slow
def test_lack_of_space_is_reported_before_writing(vault, tmp_path, monkeypatch):
    leave_free_bytes(monkeypatch, 200_000_000)
    with pytest.raises(DiskFull, match="free"):
        drill(vault, tmp_path / "scratch", nothing)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["kill", "killed", "before", "half", "full", "flip"])
def test_image_is_complete_or_not_listed(tmp_path, history, kind):
    """After a fault at any operation, no success is reported and the next capture works."""
    history.steps(25)
    offset = tmp_path / "checkpoint"
    index = history.machine.checkpoint(offset)
    url = f"file://{tmp_path}/vault"
    failures = 0
    for number in range(1, 200, 3):
        order = CaptureRequest(f"i{number}", CLUSTER, 1, 1000, "test")
        names = ("read",) if kind == "flip" else (*WRITES, "size", "read")
        vault = make_faulty(OfflineVault(url), at_operation(number, kind, names))
        try:
            with CheckpointReader(offset) as image:
                capture(image, vault, order, nothing)
        except Killed, RewindError:
            failures += 1
            listed = [image.image for image in list_contents(OfflineVault(url)).images]
            is_killed = kind.startswith("kill")  # no process was left to clean up
            assert f"i{number}" not in listed or is_killed
            left = {file.parent.name for file in (tmp_path / "vault").rglob("*") if file.is_file()}
            assert is_killed or left <= {"deleted"}  # the record that a listed backup was withdrawn, not lost
            continue
        break
    assert failures
    assert verify(OfflineVault(url), ROWS, nothing, tmp_path / "scratch").problems == []
    assert list_contents(OfflineVault(url)).images[-1].log_index == index


def test_log_without_an_image_is_not_restorable(tmp_path, history):
    history.steps(25)
    vault = OfflineVault(f"file://{tmp_path}/new")
    history.ship(vault)
    assert ["there is no base backup" in problem for problem in problems(vault, MANIFEST, tmp_path)] == [True]
    history.image(vault, next(iter(history.model.databases.values())))
    report = verify(vault, MANIFEST, nothing)
    assert report.problems == [] and "no base backup of the whole server" in report.notes[0]
    history.steps(1)
    history.image(vault)
    assert verify(vault, MANIFEST, nothing).notes == []


def test_failed_backup_frees_its_space(tmp_path, history, monkeypatch):
    """Otherwise a backup that does not fit would also block the log."""

    def full(part, path):
        raise OSError(errno.ENOSPC, "No space left on device")

    history.steps(25)
    history.machine.checkpoint(tmp_path / "checkpoint")
    vault = OfflineVault(f"file://{tmp_path}/vault")
    monkeypatch.setattr(Path, "replace", full)
    with CheckpointReader(tmp_path / "checkpoint") as image, pytest.raises(VaultUnavailable, match="No space left"):
        capture(image, vault, CaptureRequest("one", CLUSTER, 1, 1000, "test"), nothing)
    with pytest.raises(VaultUnavailable, match="No space left"):
        vault.put("log/one", b"entries")
    assert not [file for file in (tmp_path / "vault").rglob("*") if file.is_file()]


@pytest.mark.slow
def test_synthetic_backup_from_an_image_and_the_log(vault, tmp_path, history):
    made = synthesise(vault, tmp_path / "scratch", image_name, "test", nothing)
    assert made.log_index == history.last_index
    assert made.parent == "image-95"
    assert problems(vault, ROWS, tmp_path) == []
    alone = rebuild(vault_source(vault, plan_restore([made], [], StopPoint(newest=True))), tmp_path / "back", nothing)
    with CheckpointReader(tmp_path / "back") as image:
        for table_id, table in history.model.tables.items():
            found = {key: row for part in image.blocks(table_id) for key, row in zip(part.keys, part.rows, strict=True)}
            assert found == table.rows
    assert alone.entries == 0
    with pytest.raises(RewindError, match="no log after its newest base backup"):
        synthesise(vault, tmp_path / "scratch", image_name, "test", nothing)


@pytest.mark.slow
def test_copy_verifies_like_its_source(vault, tmp_path, keyring, history):
    copy_url = f"memory://{tmp_path}/copy"
    for number in (1, 2, 4):  # interrupted, again and again
        with pytest.raises((Killed, VaultUnavailable)):
            copy_vault(
                vault,
                make_faulty(OfflineVault(copy_url, keyring=keyring), at_operation(number, "kill", WRITES)),
                nothing,
            )
        found = verify(OfflineVault(copy_url, keyring=keyring), FILES, nothing)
        assert len(found.problems) == (0 if found.images else 1)  # that there is none yet
    target = OfflineVault(copy_url, keyring=keyring)
    assert copy_vault(vault, target, nothing).objects > 0
    assert copy_vault(vault, target, nothing).objects == 0
    assert problems(target, ROWS, tmp_path) == []
    assert to_builtins(list_vault(target))["ranges"] == to_builtins(list_vault(vault))["ranges"]
    with pytest.raises(UnfitArchive, match="not a vault"):
        copy_vault(OfflineVault(f"memory://{tmp_path}/empty"), target, nothing)


class Moving(OfflineVault):
    """A vault whose marks, holds and base backups disappear as soon as they are listed."""

    def names(self, folder):
        found = super().names(folder)
        if folder in ("marks", "holds"):
            for name, _ in found:
                self.delete(name)
        return found


@pytest.mark.slow
def test_objects_removed_during_a_copy_are_skipped(vault, tmp_path, keyring):
    vault.put("marks/0000000000000001-000000000001", b"")
    hold(vault, list_contents(vault).images[0].image)
    target = OfflineVault(f"memory://{tmp_path}/copy", keyring=keyring)
    copied = copy_vault(Moving(vault.url, keyring=keyring), target, nothing)
    assert copied.images == 3
    assert target.names("marks") == target.names("holds") == []
    assert problems(target, ROWS, tmp_path) == []


class Late(OfflineVault):
    """A vault that does not yet list the segments that it has just received."""

    def names(self, folder):
        return [] if folder == "log" else super().names(folder)


@pytest.mark.slow
def test_copy_tolerates_concurrent_archiving_to_the_target(vault, tmp_path, keyring):
    target = Late(f"memory://{tmp_path}/copy", keyring=keyring, level=9)
    target.claim(CLUSTER, 1)
    first, second = (name for name, _ in vault.names("log")[:2])
    target.put(first, vault.get(first))
    assert copy_vault(vault, target, nothing).images == 3
    other = Late(f"memory://{tmp_path}/other", keyring=keyring)
    other.claim(CLUSTER, 1)
    other.put(first, vault.get(second))
    with pytest.raises(UnfitArchive, match="with other content"):
        copy_vault(vault, other, nothing)


@pytest.mark.slow
def test_image_deleted_during_a_listing_is_omitted(vault):
    names = [image.image for image in list_contents(vault).images]

    class Losing(OfflineVault):
        def names(self, folder):
            found = super().names(folder)
            if folder == "images":
                self.delete(f"images/{names[1]}/manifest")
            return found

    assert [image.image for image in list_contents(Losing(vault.url, keyring=vault.keyring)).images] == [
        names[0],
        names[2],
    ]


def test_damage_is_not_copied(vault, tmp_path, keyring):
    piece = list_contents(vault).segments[0]
    path = tmp_path / "vault" / piece.name
    path.write_bytes(path.read_bytes()[:-3] + b"abc")
    copy = OfflineVault(f"memory://{tmp_path}/copy", keyring=keyring)
    [problem] = copy_vault(vault, copy, nothing).problems
    assert piece.name in problem and not copy.exists(piece.name)


def test_uncopyable_image_is_reported_and_others_are_copied(vault, tmp_path, keyring):
    first = list_contents(vault).images[0].image
    (tmp_path / "vault" / "images" / first / "manifest").write_bytes(b"nothing of the kind")
    copied = copy_vault(vault, OfflineVault(f"memory://{tmp_path}/copy", keyring=keyring), nothing)
    assert copied.images == 2
    [problem] = copied.problems
    assert f"images/{first}/manifest is not copied" in problem


def test_only_the_owning_cluster_may_write(url):
    vault = OfflineVault(url)
    with pytest.raises(VaultUnavailable):
        prepare_for_writing(vault, "c1", is_known=True, time_ms=1)
    prepare_for_writing(vault, "c1", is_known=False, time_ms=1)
    prepare_for_writing(vault, "c1", is_known=True, time_ms=1)
    with pytest.raises(UnfitArchive):
        prepare_for_writing(vault, "c2", is_known=True, time_ms=1)


def test_empty_mount_point_is_not_a_healthy_vault(tmp_path):
    vault = VaultRef(VaultAccess("main", f"file://{tmp_path}"), is_known=True)
    for handler, request in (
        (vault_jobs.look, ListVault(vault=vault)),
        (vault_jobs.verify, VerifyVault(vault=vault, writer=OfflineTool(), depth="files", scratch=tmp_path)),
        (vault_jobs.drill, RunDrill(vault=vault, writer=OfflineTool(), scratch=tmp_path)),
        (vault_jobs.hold, SetHolds(vault=vault, writer=OfflineTool(), images=["a"], held=True)),
    ):
        with pytest.raises(VaultMissing):
            handler(request, NullPipe())


@pytest.mark.parametrize(
    "row",
    [
        {},
        {"name": "a"},
        {"name": "a b", "url": "file:///x"},
        {"name": "a", "url": "/x"},
        {"name": "a", "url": "s3://key:secret@bucket"},
        {"name": "a", "url": "file:///x", "level": 20},
        {"name": "a", "url": "file:///x", "level": True},
        {"name": "a", "url": "file:///x", "key_file": "a", "passphrase_file": "b"},
        {"name": "a", "url": "file:///x", "options": {"secret": "x"}},
        {"name": "a", "url": "file:///x", "options": {"key": "x"}},
        {"name": "a", "url": "file:///x", "environment": {"secret": 1}},
        {"name": "a", "url": "file:///x", "options": ["anon"]},
        {"name": "a", "url": 5},
    ],
)
def test_vault_settings_are_validated(row):
    with pytest.raises(BadSetting):
        parse_access(row)


@pytest.mark.parametrize("name", ["url", "key_file", "passphrase_file", "options_file"])
def test_error_names_the_field_that_must_be_a_string(name):
    with pytest.raises(BadSetting, match=f"A vault's `{name}` must be a string"):
        parse_access({"name": "a", "url": "file:///x", name: 5})


def test_table_hash_is_independent_of_row_order():
    keys, rows = [b"a", b"ab"], [b"1", b"c"]
    known = sum_of_digests(keys, rows)
    assert sum_of_digests(keys[::-1], rows[::-1]) == known
    assert sum_of_digests(keys, [b"1", b"d"]) != known
    assert sum_of_digests([b"a", b"a"], [b"1", b"bc"]) != known, "a key and its row are hashed separately"


@pytest.mark.slow
def test_first_format_is_read_and_verified(vault, tmp_path, history, keyring):
    """It has the first kind of trailing hash, and one hash per table instead of one per block."""
    newest = list_contents(vault).images[-1]
    tables = []
    for table in newest.tables:
        blocks, total = [], 0
        for block in table.blocks:
            total += sum_of_digests(*read_block(vault, block))
            stored = of_the_first_format(vault, block.name)
            blocks.append(replace(block, sha256=digest(stored), stored_bytes=len(stored), content_hash=""))
        tables.append(replace(table, row_hash=f"{total % HASH_MODULUS:064x}", blocks=tuple(blocks)))
    name = f"images/{newest.image}/manifest"
    vault.delete(name)
    vault.put(name, encode(replace(newest, tables=tuple(tables))))
    stored = of_the_first_format(vault, name)
    assert all(problems(vault, depth, tmp_path) == [] for depth in (MANIFEST, FILES, ROWS))
    assert to_builtins(drill(vault, tmp_path / "scratch", nothing))["problems"] == []
    for at in (4, 20, len(stored) - 1):
        (tmp_path / "vault" / name).write_bytes(stored[:at] + bytes((stored[at] ^ 2,)) + stored[at + 1 :])
        assert problems(vault, MANIFEST, tmp_path)
    (tmp_path / "vault" / name).unlink()
    vault.put(name, encode(replace(newest, tables=tuple(replace(table, row_hash="1" * 64) for table in tables))))
    assert [text for text in problems(vault, ROWS, tmp_path) if "other contents" in text]


def of_the_first_format(vault, name):
    """Reseals an object in place as the first version did, and returns its stored bytes."""
    content = vault.get(name)
    body, head = content, MAGIC + bytes((FIRST_VERSION, 0)) + NO_KEY
    if vault.keyring.encrypts:
        id, key = vault.keyring.current()
        head, nonce = MAGIC + bytes((FIRST_VERSION, 2)) + id, bytes(12)
        body = nonce + ChaCha20Poly1305(key).encrypt(nonce, content, head + name.encode())
    end = hashlib.blake2b(name.encode() + head + body, digest_size=16, person=b"rewind object").digest()
    vault.delete(name)
    vault.put_stored(name, head + body + end)
    return head + body + end


@pytest.mark.slow
def test_wrong_block_content_is_found(vault, tmp_path):
    """The block is sealed correctly, but one row differs from what was hashed."""
    newest = list_contents(vault).images[-1]
    table = max(newest.tables, key=lambda table: table.rows)
    [block] = table.blocks
    keys, rows = read_block(vault, block)
    vault.delete(block.name)
    sha256, size = vault.put(block.name, encode_rows(keys, [*rows[:-1], rows[-1].replace(b"}", b" }")]))
    block = replace(block, sha256=sha256, stored_bytes=size)
    tables = tuple(replace(table, blocks=(block,)) if other is table else other for other in newest.tables)
    name = f"images/{newest.image}/manifest"
    vault.delete(name)
    vault.put(name, encode(replace(newest, tables=tables)))
    with pytest.raises(UnfitArchive, match="content hash"):
        read_block(vault, block)
    assert [text for text in problems(vault, FILES, tmp_path) if block.name in text]
    with pytest.raises(UnfitArchive, match="content hash"):
        rebuild(
            vault_source(vault, plan_restore([list_contents(vault).images[-1]], [], StopPoint(index=newest.log_index))),
            tmp_path / "r",
            nothing,
        )


def test_rebuilt_rows_are_compared_block_by_block(tmp_path, history, monkeypatch):
    """A missing, extra or changed row is reported, however the rebuilt rows are read."""
    monkeypatch.setattr(capture_tables, "BLOCK_BYTES", 100)
    vault = OfflineVault(f"memory://{tmp_path}/compared")
    history.steps(60)
    history.image(vault)
    [image] = list_contents(vault).images
    history.machine.checkpoint(tmp_path / "same")
    with CheckpointReader(tmp_path / "same") as found:
        assert list(compare_with_manifest(found, image)) == []
    table = max(image.tables, key=lambda table: table.rows)
    assert len(table.blocks) > 2
    first, last = read_block(vault, table.blocks[0]), read_block(vault, table.blocks[-1])
    for at, effect in enumerate(
        (
            (DELETE_ROW, table.table_id, first[0][0]),
            (PUT_ROW, table.table_id, first[0][0], b'{"id":0}'),
            (PUT_ROW, table.table_id, first[0][0], first[1][0]),
            (PUT_ROW, table.table_id, last[0][-1] + b"\xff", b'{"id":0}'),
        )
    ):
        history.write(effect)
        history.machine.checkpoint(tmp_path / f"other{at}")
        with CheckpointReader(tmp_path / f"other{at}") as found:
            differences = [text for text in compare_with_manifest(found, image) if "log index" not in text]
        assert bool(differences) == (at != 2), (at, differences)


def test_leftovers_of_a_killed_backup_are_noted(vault):
    begun = "20241003T000000Z-5-abcdef"
    vault.put(f"images/{begun}/t/00000000", b"x")
    assert (
        f"the base backup {begun} was never finished; `expire` removes it once it is old"
        in verify(vault, MANIFEST, nothing).notes
    )


def test_single_rows_are_read_from_their_blocks_only(tmp_path, history, monkeypatch):
    monkeypatch.setattr(capture_tables, "BLOCK_BYTES", 100)
    vault = OfflineVault(f"memory://{tmp_path}/searched")
    history.steps(200)
    history.image(vault)
    [image] = list_contents(vault).images
    table = max(image.tables, key=lambda table: table.rows)
    rows = {key: row for block in table.blocks for key, row in zip(*read_block(vault, block), strict=True)}
    assert len(table.blocks) > 2
    found = VaultRows(vault, image)
    for key in rows:
        assert found.find(table, [key, key + b"\xff"]) == {key: rows[key]}
    assert found.find(table, list(rows)) == rows


@pytest.mark.slow
def test_leftovers_of_a_killed_verification_are_removed(vault, tmp_path):
    """Their rows are not encrypted."""
    scratch = tmp_path / "scratch"
    scratch.mkdir()
    (scratch / "CURRENT").write_text("MANIFEST-000099\n")
    (scratch / "rows of a customer").touch()
    assert verify(vault, ROWS, nothing, scratch).problems == []
    assert not scratch.exists()


def test_missing_block_is_a_problem_but_an_unreachable_vault_is_an_error(vault):
    image = list_contents(vault).images[0]
    block_name = next(table for table in image.tables if table.blocks).blocks[0].name

    class Silent(OfflineVault):
        def get_stored(self, name, expected=None):
            if name == block_name:
                raise VaultUnavailable("There was no answer.")
            return super().get_stored(name, expected)

    class Losing(OfflineVault):
        """A vault whose block is deleted after the listing."""

        def get_stored(self, name, expected=None):
            if name == block_name:
                self.delete(name)
            return super().get_stored(name, expected)

    with pytest.raises(VaultUnavailable, match="no answer"):
        verify(Silent(vault.url, keyring=vault.keyring), FILES, nothing)
    report = verify(Losing(vault.url, keyring=vault.keyring), FILES, nothing)
    [problem] = report.problems
    assert block_name in problem and report.damaged == {image.image}


@pytest.mark.slow
def test_failed_rebuild_is_a_problem_but_an_unreachable_vault_is_an_error(vault, tmp_path):
    first, second, _ = list_contents(vault).images
    block = next(table for table in first.tables if table.blocks).blocks[0].name
    reads = []

    class Silent(OfflineVault):
        """A vault that stops responding when the rebuild starts."""

        def get_stored(self, name, expected=None):
            reads.append(name)
            if reads.count(block) > 1:
                raise VaultUnavailable("There was no answer.")
            return super().get_stored(name, expected)

    with pytest.raises(VaultUnavailable, match="no answer"):
        verify(Silent(vault.url, keyring=vault.keyring), ROWS, nothing, tmp_path / "scratch")
    path = tmp_path / "vault" / block
    flip_last_byte(path)
    report = verify(vault, ROWS, nothing, tmp_path / "scratch")
    for name in (first.image, second.image):
        assert [text for text in report.problems if f"{name} cannot be rebuilt from {first.image}" in text]
    assert report.damaged == {first.image}
    assert not list(tmp_path.glob("scratch*"))


@pytest.mark.slow
def test_read_only_vault_can_be_verified(vault, tmp_path):
    def refuse_writes(operation):
        if operation in WRITES:
            raise PermissionError("It may only be read.")

    first, *_ = images = list_contents(vault).images
    assert find_damaged(vault, images, nothing) == {}
    path = tmp_path / "vault" / next(table for table in first.tables if table.blocks).blocks[0].name
    flip_last_byte(path)
    report = verify(make_faulty(vault, refuse_writes), FILES, nothing)
    assert len(report.problems) == 1
    [note] = report.notes
    assert "may still count" in note and "It may only be read." in note


@pytest.mark.slow
def test_drill_compares_the_newest_image_if_no_log_follows(tmp_path, history):
    """It also reports whether it could be compared with the log."""
    vault = OfflineVault(f"file://{tmp_path}/vault")
    history.steps(20)
    history.image(vault)
    with pytest.raises(RewindError, match="no readable vault"):  # as in a bootstrap
        drill(vault, tmp_path / "scratch", nothing)
    vault.claim(CLUSTER, 0)
    only = to_builtins(drill(vault, tmp_path / "scratch", nothing))
    assert (only["problems"], only["compared_with_log"], only["entries"]) == ([], False, 0)
    history.steps(20)
    history.image(vault)  # with a hole in the log before it
    assert to_builtins(drill(vault, tmp_path / "scratch", nothing))["compared_with_log"] is False
    newest = list_contents(vault).images[-1]
    name = f"images/{newest.image}/manifest"
    vault.delete(name)
    vault.put(name, encode(replace(newest, tables=tuple(replace(table, row_hash="1" * 64) for table in newest.tables))))
    assert [
        text
        for text in to_builtins(drill(vault, tmp_path / "scratch", nothing))["problems"]
        if "other contents" in text
    ]


@pytest.mark.slow
def test_segment_removed_during_a_copy_fails_it(vault, tmp_path, keyring):
    """The copy would otherwise have an unreported gap."""
    lost = list_contents(vault).segments[1].name

    class Losing(OfflineVault):
        def get_stored(self, name, expected=None):
            if name == lost:
                self.delete(name)
            return super().get_stored(name, expected)

    copy = OfflineVault(f"memory://{tmp_path}/copy", keyring=keyring)
    [problem] = copy_vault(Losing(vault.url, keyring=keyring), copy, nothing).problems
    assert problem.startswith(f"{lost} is not copied")


@pytest.mark.slow
def test_hold_needs_an_existing_image(vault):
    for change in (hold, release):
        with pytest.raises(UnfitArchive, match="There is no base backup nothing"):
            change(vault, "nothing")


def test_table_on_only_one_side_is_reported_even_if_empty(tmp_path, history):
    vault = OfflineVault(f"memory://{tmp_path}/compared")
    history.image(vault)
    [image] = list_contents(vault).images
    history.machine.checkpoint(tmp_path / "same")
    first, *others = image.tables
    with CheckpointReader(tmp_path / "same") as found:
        for tables, number in ((others, first.table_id), ([*image.tables, replace(first, table_id=999)], 999)):
            reported = list(compare_with_manifest(found, replace(image, tables=tuple(tables))))
            assert reported == [f"table number {number} is in one and not in the other"]
