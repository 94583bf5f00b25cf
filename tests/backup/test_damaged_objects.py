"""Each kind of object in a vault is removed, truncated and altered. All commands then agree on what can be restored."""

from contextlib import closing, suppress
from unittest.mock import patch

import pytest

from rewinddb.backup.images import index_entries
from rewinddb.backup.images.expire import expire
from rewinddb.backup.recovery.checks.verify import FILES, verify
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault, retry_with_older_image
from rewinddb.backup.recovery.restore.index_build import rebuild_with_indexes
from rewinddb.backup.vaults.archiving.lease_tokens import LeaseToken
from rewinddb.backup.vaults.format.erasure_list import add_erasures
from rewinddb.backup.vaults.format.key_filters import build_filters
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.vault import LABEL
from rewinddb.backup.vaults.format.vault_contents import list_contents, mark_name, read_segment
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.backup.vaults.lifecycle.holds import hold
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy
from rewinddb.backup.vaults.planning.inventory import list_vault
from rewinddb.backup.vaults.planning.recovery_target import LogWalk, parse_recovery_target
from rewinddb.model.documents import put_effect, to_datum
from rewinddb.model.erasure import ERASURE_LIST, Erasure, KeyDigests
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.compilation.index_functions import index_function
from tests.backup.chain_history import BASE, ChainHistory
from tests.backup.random_history import FIELD_B
from tests.backup.vault_kit import FOLDERS, OfflineVault, new_vault, no_progress

ERASED = primary_key_bytes(0)
NOW_MS = 1 << 40
HARMS = {
    "removed": lambda stored: None,
    "emptied": lambda stored: b"",
    "truncated": lambda stored: stored[:-1],
    "flipped": lambda stored: stored[:5] + bytes((stored[5] ^ 0x40,)) + stored[6:],
}
KINDS = [
    *(f"{part} {number}" for number in range(4) for part in ("manifest", "block")),
    *("entries 0", "entries 2"),
    *(f"segment {number}" for number in range(6)),
    *("finished", "erasures", "filters", "marks", "holds", "checks", "expired", "writers", LABEL),
]


class Original:
    """Two chains of two backups, with log before, between and after them, and an erasure at its end."""

    def __init__(self, folder):
        vault = new_vault()
        with closing(ChainHistory(folder)) as history, patch.object(index_entries, "MIN_ROWS", 0):
            history.machine.index_function = index_function
            history.write((int(Kind.CREATE_INDEX), BASE, BASE + 1, "b", FIELD_B))
            history.machine.build_step(1)
            history.change(range(12))
            self.images = []
            for limit in (0, 14, 0, 14):
                history.change([limit % 5 + 1, 7])
                self.images.append(history.back_up(vault, limit=limit))
            history.change([2])
            history.ship(vault)
            keys, index = KeyDigests.of("00", [ERASED]), history.last_index + 1
            erasure = Erasure(id="e", name="", cluster_id="", log_index=index, tables=((BASE, "t"),), keys=keys)
            history.write((DELETE_ROW, BASE, ERASED), put_effect(ERASURE_LIST.name, "e", to_datum(erasure)))
            history.ship(vault)
        add_erasures(vault, [erasure])
        segments = list_contents(vault).segments
        for name, content in build_filters(segments[1], read_segment(vault, segments[1])).items():
            vault.put(name, content)
        vault.put(mark_name(IdleMark(index, history.time_ms(index))), b"")
        for name in (LeaseToken(1, "a" * 16, 0).name, f"checks/{self.images[0].image}", f"expired/{0:016x}"):
            vault.put(name, b"")
        hold(vault, self.images[0].image)
        names = [LABEL, *(name for one in (*FOLDERS, "erasures", "filters") for name, _ in vault.names(one))]
        self.objects = {name: vault.get_stored(name) for name in names}
        self.kinds = {name.partition("/")[0]: name for name in names}
        self.kinds |= {f"segment {number}": segment.name for number, segment in enumerate(segments)}
        for number, image in enumerate(self.images):
            self.kinds[f"manifest {number}"] = f"images/{image.image}/manifest"
            self.kinds[f"block {number}"] = image.blocks[0].name
            self.kinds |= {f"entries {number}": block.name for block in image.index_blocks}
            self.kinds["finished"] = f"images/{image.image}/finished"
        assert self.kinds.keys() - {"images", "log"} == set(KINDS)
        self.indexes = {"latest": index} | {f"index:{at}": at for at in range(self.images[0].log_index, index + 1)}
        self.indexes |= {f"image:{image.image}": image.log_index for image in self.images}
        self._rows = {at: history.rows_at(at)[BASE] for at in self.indexes.values()}

    def harmed(self, kind, harm):
        vault = new_vault()
        vault.delete(LABEL)
        for name, stored in self.objects.items():
            if (content := HARMS[harm](stored) if name == self.kinds[kind] else stored) is not None:
                vault.put_stored(name, content)
        return vault

    def restorable(self, vault):
        """Returns the targets that yield the right rows. Only the erased row may be among the wrong ones."""
        found = set()
        for text, index in self.indexes.items():
            with suppress(RewindError):
                rows = restore(vault, text)
                has_erased = rows.pop(ERASED, None) is not None
                assert rows == {key: row for key, row in self._rows[index].items() if key != ERASED}, text
                found |= set() if has_erased else {text}
        return found


def restore(vault, text):
    def read(planned):
        source, [table] = planned.source, planned.plan.image.tables
        rows = source.rows.find(table, list(source.rows.keys(table)))
        for entry in LogWalk(planned.plan.image, source.entries()):
            for kind, *fields in entry.effects:
                if kind == PUT_ROW:
                    rows[fields[1]] = fields[2]
                elif kind == DELETE_ROW:
                    rows.pop(fields[1], None)
        return rows

    target = parse_recovery_target(text, 0)
    return retry_with_older_image(lambda bad: plan_from_vault(vault, target, without=bad), read, no_progress)[1]


def listed(vault):
    listing = list_vault(vault)
    indexes = {f"index:{at}" for span in listing.ranges for at in range(span.first_index, span.last_index + 1)}
    return indexes | {f"image:{image.image}" for image in listing.images if not image.damage}


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    return Original(tmp_path_factory.mktemp("history"))


def test_damaged_backup_that_is_the_target_is_reported_with_a_way_to_its_state(original):
    vault, image = original.harmed("block 1", "flipped"), original.images[1]
    with pytest.raises(RewindError, match=f"damaged.*--to index:{image.log_index}"):
        restore(vault, f"image:{image.image}")


@pytest.mark.slow
@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("kind", KINDS)
def test_commands_agree_on_what_is_left(original, kind, harm):
    vault = original.harmed(kind, harm)
    left = original.restorable(vault)
    is_label_damaged = kind == LABEL and harm != "removed"  # which stops the server and `--bootstrap-vault`
    assert bool(verify(vault, FILES, no_progress).problems) == (left != original.indexes.keys() or is_label_damaged)
    assert original.restorable(vault) == left
    assert listed(vault) <= left or (kind, harm) == ("erasures", "removed")  # which only the log shows

    if kind != LABEL and (kind != "erasures" or harm == "removed"):
        copy = OfflineVault("memory://copy")
        problems = copy_vault(vault, copy, no_progress).problems
        assert original.restorable(copy) == left and listed(copy) == listed(vault)
        assert not problems or "not copied" in problems[0]

    for keep_images in (4, 3, 2, 1):
        policy, first_index = RetentionPolicy(keep_images=keep_images), original.images[-keep_images].log_index
        with suppress(RewindError):
            expire(vault, policy, NOW_MS)
        assert {text for text in left if original.indexes[text] >= first_index} <= original.restorable(vault)
    if left == original.indexes.keys() and not is_label_damaged:
        assert len(list_contents(vault).images) == 2 + vault.exists(original.kinds["holds"])  # the last chain


@pytest.mark.slow
@pytest.mark.parametrize("harm", HARMS)
def test_damaged_index_entries_cost_only_a_rebuild(original, harm, tmp_path):
    vault = original.harmed("entries 2", harm)
    assert any(original.kinds["entries 2"] in note for note in verify(vault, FILES, no_progress).notes)
    planned = plan_from_vault(vault, parse_recovery_target("latest", 0))
    _, built = rebuild_with_indexes(planned.source, tmp_path / "rows", no_progress)
    assert (planned.plan.image, built.count, built.reused, len(built.warnings)) == (original.images[3], 1, 0, 1)
