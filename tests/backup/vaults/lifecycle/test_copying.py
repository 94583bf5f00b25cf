"""Copying a vault transfers each missing object once, verifies it and counts it."""

import pytest

from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.vault_contents import expired_index, list_contents, mark_name, record_expired_index
from rewinddb.backup.vaults.lifecycle.copying import CopyResult, copy_vault
from rewinddb.backup.vaults.lifecycle.holds import hold
from rewinddb.model.errors import UnfitArchive
from tests.backup.faults import at_operation, make_faulty
from tests.backup.vault_kit import (
    CLUSTER,
    OfflineVault,
    corrupt_object,
    new_vault,
    no_progress,
    objects,
    put_image,
    put_segment,
    segment_name,
)


@pytest.fixture
def source():
    vault = new_vault()
    for index in (2, 4):
        put_image(vault, index)
        put_segment(vault, index + 1, index + 2)
    hold(vault, "i2")
    vault.put(mark_name(IdleMark(6, 9000)), b"")
    return vault


@pytest.fixture
def target(source):
    return OfflineVault("memory://copy")


@pytest.mark.parametrize(
    ("there", "images"),
    [("nothing", 2), ("images/i2/t/0", 2), ("images/i2/", 1), ("images/", 0), ("log/", 2), ("holds/", 2), ("", 0)],
)
def test_missing_objects_are_copied_and_counted(source, target, there, images):
    lacking = []
    for name, stored in objects(source).items():
        target.put_stored(name, stored) if name.startswith(there) else lacking.append(stored)
    reported = []
    copied = copy_vault(source, target, lambda *step: reported.append(step))
    assert copied == CopyResult(images, len(lacking), sum(map(len, lacking)))
    assert list(dict.fromkeys(reported)) == [("objects", done + 1, len(lacking)) for done in range(len(lacking))]
    assert objects(target) == objects(source)
    assert (target.label()["cluster_id"], target.label()["created_ms"]) == (CLUSTER, 1)


def test_named_images_are_copied_with_the_log(source, target):
    assert copy_vault(source, target, no_progress, ["i4"]).images == 1
    contents = list_contents(target)
    assert ([image.image for image in contents.images], contents.segments) == (["i4"], list_contents(source).segments)


@pytest.mark.parametrize("name", ["images/i2/t/1", "images/i4/t/0", segment_name(5, 6).name])
def test_damaged_object_is_reported_and_the_rest_is_copied(source, target, name):
    corrupt_object(source, name)
    [problem] = copy_vault(source, target, no_progress).problems
    assert name in problem and "damaged" in problem
    left_out = (lost := name.partition("/t/")[0], lost.replace("images", "holds"))
    assert objects(target).keys() == {one for one in objects(source) if not one.startswith(left_out)}


def test_truncated_segment_in_the_target_is_replaced(source, target):
    target.put_stored(segment_name(5, 6).name, b"")
    assert copy_vault(source, target, no_progress).problems == () and objects(target) == objects(source)


def test_each_object_is_read_back(source, target):
    """Each read of the target fails once. The first three and the last are of its label."""
    count = len(objects(source))
    for number in range(4, 4 + count):
        faulty = make_faulty(OfflineVault(f"{target.url}{number}"), at_operation(number, "flip", ("read",)))
        with pytest.raises(UnfitArchive, match="does not read back"):
            copy_vault(source, faulty, no_progress)


def test_vault_of_another_cluster_is_refused(source, target):
    target.claim("other", 1)
    with pytest.raises(UnfitArchive, match=r"^The vault memory://copy belongs to the cluster other"):
        copy_vault(source, target, no_progress)
    assert objects(target) == {}


def test_copy_fails_if_the_target_disappears(source, target):
    with pytest.raises(VaultMissing):
        copy_vault(source, target, lambda *step: target.delete("vault.json"))


@pytest.mark.parametrize("name", [segment_name(5, 6).name, "images/i4/t/1"])
def test_copy_fails_if_a_required_object_disappears(source, target, name):
    [problem] = copy_vault(source, target, lambda *step: source.delete(name)).problems
    assert f"does not have {name}" in problem


def test_conflicting_block_fails_the_copy(source, target):
    with pytest.raises(UnfitArchive, match="with other content"):
        copy_vault(source, target, lambda *step: target.put("images/i4/t/1", b""))
    assert not target.exists("images/i4/manifest")


def test_segment_archived_by_the_target_meanwhile_is_kept_and_not_counted(source, target):
    name, own = segment_name(5, 6).name, OfflineVault(target.url, level=0)
    copied = copy_vault(source, target, lambda *step: own.put(name, source.get(name)))
    assert copied.objects == len(objects(source)) - 1 and objects(target).keys() == objects(source).keys()


@pytest.mark.parametrize("has_log", [False, True])
def test_expiry_index_is_copied_only_to_a_vault_without_log(source, target, has_log):
    record_expired_index(source, 2)
    put_segment(target, 1, 1) if has_log else put_image(target, 1)
    copy_vault(source, target, no_progress)
    assert expired_index(target) == (0 if has_log else 2)
