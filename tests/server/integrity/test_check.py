"""Only lasting damage is a finding."""

import os
import random
from contextlib import closing

import pytest

from rewinddb.model.errors import StorageDamaged
from rewinddb.model.log.effect import encode
from rewinddb.model.log.effect_types import CreateDatabase, CreateTable, DropTable, PutRow, PutSystem
from rewinddb.server.integrity import check
from rewinddb.server.integrity.check import Check, CheckResult, CheckStorage, Damage
from rewinddb.server.integrity.comparison import find_difference
from rewinddb.server.integrity.member_checks import Outcome
from rewinddb.server.integrity.read_errors import LASTING_S, ReadErrors
from rewinddb.storage import frozen_copy as frozen
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.frozen_copy import frozen_copy
from rewinddb.storage.layout import table_prefix
from rewinddb.storage.machine import BARRIER_COLLECTION, Machine
from rewinddb.storage.rocks import RocksEngine


@pytest.fixture
def machine(tmp_path):
    with closing(Machine(RocksEngine(tmp_path / "rows"))) as made:
        tables = [CreateTable(number, f"t{number}", "d", f"t{number}", "id", {}) for number in (1, 2)]
        rows = [PutRow(1, b"%04d" % key, random.Random(key).randbytes(500)) for key in range(800)]
        made.apply([(1, encode([CreateDatabase("d", "test"), *tables], 0)), (2, encode(rows, 0))])
        made.flush()
        yield made


def apply(machine, *effects):
    machine.apply([(machine.applied_index + 1, encode(list(effects), 0))])
    machine.flush()


def start(machine, **fields):
    rows = machine.engine.directory
    return Check(CheckStorage(rows=rows, log_index=machine.applied_index, is_live=True, scratch=rows.parent, **fields))


def flip(path):
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


@pytest.mark.parametrize("pattern", ["*.sst", "MANIFEST-*", "CURRENT"])
@pytest.mark.parametrize("damage", [flip, os.unlink, lambda path: os.truncate(path, path.stat().st_size // 2)])
def test_damage_is_found_by_a_pass_and_by_the_name_of_its_file(machine, pattern, damage):
    [path] = machine.engine.directory.glob(pattern)
    assert start(machine).finish().rows is None and start(machine, only_files=(path.name,)).finish().rows is None
    damage(path)
    assert start(machine).finish().rows.path == start(machine, only_files=(path.name,)).finish().rows.path == path


def test_damage_under_a_dropped_table_is_found(machine):
    [path] = machine.engine.directory.glob("*.sst")
    apply(machine, DropTable(1))
    assert start(machine).finish().rows is None
    flip(path)
    assert start(machine).finish().rows.path == path


def test_finding_names_what_is_at_stake(machine):
    flip(next(machine.engine.directory.glob("*.sst")))
    assert start(machine).finish().rows.message.endswith("affects the table test.t1")
    apply(machine, DropTable(1))
    assert start(machine).finish().rows.message.endswith("affects no existing table or index")
    (machine.engine.directory / "CURRENT").unlink()
    assert start(machine).finish().rows.message.endswith("affects all tables")


def test_copy_is_whole_if_a_compaction_runs_while_it_is_made(machine, tmp_path, monkeypatch):
    link, rows, compactions = frozen._link_files, machine.engine.directory, [(b"a", b"z")]

    def compact_and_link(directory, copy):
        if compactions:
            apply(machine, PutRow(1, b"new", b"{}"))
            machine.engine.compact([compactions.pop()], rewrites_all=True)
        link(directory, copy)

    monkeypatch.setattr(frozen, "_link_files", compact_and_link)
    with frozen_copy(rows, tmp_path) as copy:
        machine.engine.compact([(b"a", b"z")], rewrites_all=True)
        with CheckpointReader(copy) as reader:
            assert sum(len(block.keys) for block in reader.blocks(1)) == 801
    assert list(tmp_path.iterdir()) == [rows]


def test_io_error_counts_only_if_it_lasts(tmp_path):
    failed, wrong = Damage("log", tmp_path / "a", "Input/output error"), Damage("log", tmp_path / "b", "checksum")
    errors = ReadErrors(iter([0, 5, LASTING_S, 2 * LASTING_S - 1, 2 * LASTING_S]).__next__)

    def confirmed(*damages):
        errors.take_unconfirmed(result := CheckResult(history=list(damages)))
        return result.history

    assert confirmed(failed, wrong) == [wrong]
    assert [confirmed(), confirmed(failed), confirmed(failed), confirmed(failed)] == [[], [], [], [failed]]


@pytest.mark.slow
def test_file_of_a_checkpoint_is_read_once_and_blames_no_rows(machine, tmp_path):
    checkpoints = tuple((tmp_path / name, machine.checkpoint(tmp_path / name)) for name in "ab")
    size = start(machine).finish().read_bytes
    assert start(machine, checkpoints=checkpoints).finish().read_bytes == size
    machine.engine.compact([(b"a", b"z")], rewrites_all=True)
    assert start(machine, checkpoints=checkpoints).finish().read_bytes == 2 * size
    flip(next((tmp_path / "a").glob("*.sst")))
    result = start(machine, checkpoints=checkpoints).finish()
    assert result.rows is None and [one.path.parent.name for one in result.history] == ["a", "b"]


def test_row_that_vanished_behind_valid_checksums_is_found(machine):
    (changes := WriteSet()).delete(table_prefix(1) + b"0400")
    machine.engine.write(changes, machine.applied_index)
    machine.flush()
    assert start(machine).finish().rows.kind == "miscounted"


@pytest.mark.slow
def test_writes_and_compactions_between_slices_are_not_damage(machine, monkeypatch):
    monkeypatch.setattr(check, "SLICE_S", 0)
    running, pauses = start(machine, bytes_per_s=1000), []
    while (pause_s := running.step()) is not None and len(pauses) < 20:
        pauses.append(pause_s)
        apply(machine, PutRow(1, b"!%d" % -len(pauses), b"{}"))
        machine.engine.compact([(b"a", b"z")], rewrites_all=True)
    assert running.result.rows is None and sum(pauses) >= running.result.read_bytes / 1000 - pause_s
    rest = start(machine, start=running.position).finish()
    assert rest.rows is None and 0 < rest.read_bytes < start(machine).finish().read_bytes


def test_digests_depend_on_the_rows_and_not_on_the_files(machine):
    before = start(machine, with_digests=True).finish().digests
    apply(machine, PutRow(2, b"k", b"{}"))
    machine.engine.compact([(b"a", b"z")], rewrites_all=True)
    after = start(machine, with_digests=True).finish().digests
    assert before[1] == after[1] and before[2] != after[2]


def test_entry_of_a_comparison_is_reported_before_the_next_is_applied(machine):
    seen = []
    machine.on_catalog = lambda effect: seen.append((machine.applied_index, machine.store.count(2)))
    effects = [PutRow(2, b"a", b"{}"), PutSystem(BARRIER_COLLECTION, "k", {}), PutRow(2, b"b", b"{}")]
    machine.apply([(index, encode([effect], 0)) for index, effect in enumerate(effects, 3)])
    assert seen == [(4, 1)]


def test_damaged_manifest_is_not_copied_and_no_database_replaces_files(machine, tmp_path):
    flip(next(machine.engine.directory.glob("MANIFEST-*")))
    with pytest.raises(StorageDamaged):
        machine.checkpoint(tmp_path / "copy")
    (tmp_path / "copy/CURRENT").unlink()
    with pytest.raises(StorageDamaged):
        RocksEngine(tmp_path / "copy")
    assert list(tmp_path.glob("copy/*.sst"))


@pytest.mark.parametrize(
    ("digests", "versions", "voters", "members", "is_decided"),
    [
        ("aaa", "111", [0, 1, 2], set(), True),
        ("baa", "111", [0, 1, 2], {0}, True),
        ("aaa", "112", [0, 1, 2], set(), False),
        ("baa", "211", [0, 1, 2], {0, 1, 2}, False),
        ("abc", "111", [0, 1, 2], {0, 1, 2}, False),
        ("baa", "111", [0, 1], {0, 1, 2}, False),  # a learner does not decide
        ("baa", "111", [0, 1, 2, 3, 4], {0, 1, 2}, False),  # nor do two voters of five
    ],
)
def test_only_a_majority_of_one_version_decides(digests, versions, voters, members, is_decided):
    outcomes = {at: Outcome(id="", version=versions[at], digests={1: digest}) for at, digest in enumerate(digests)}
    assert find_difference(outcomes, voters) == (members, {1} if members else set(), is_decided)
