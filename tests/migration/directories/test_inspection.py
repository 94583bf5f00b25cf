"""Damage ends in the right rows, an exact report or a refusal, and never in a silent loss."""

import json
import random
import resource
import struct
import time
from contextlib import contextmanager

import psutil
import pytest

from rewinddb.migration.directories.block_file import BlockFile
from rewinddb.migration.directories.findings import UnsupportedFormat
from rewinddb.migration.directories.tree_keys import END, START
from rewinddb.migration.directories.trees import BlockStore, parse_leaf
from tests.migration.directories.kit import Reading, blocks_of, overwritten, replaced

ORDERS, PEOPLE = "shop.orders", "shop.people"
MAX_EXTRA_BYTES = 256 << 20
MAX_CPU_S = 10


def is_primary_leaf(block):
    return block.startswith(b"rdbl") and any(key < b"\x80" for key in parse_leaf(block).values)


def read_damaged(recording, table, is_victim, data=bytes(512), at=0):
    """Overwrites the first block of a kind. Returns the reading, and the rows that it lacks."""
    path = recording.file(table)
    offset = next(offset for offset, block in blocks_of(path) if is_victim(block))
    with overwritten(path, offset + at, data):
        reading = Reading(recording.path, only=[table])
    assert set(reading.rows[table]) <= set(recording.rows(table))
    assert len(set(reading.rows[table])) == len(reading.rows[table])
    return reading, [json.loads(row) for row in set(recording.rows(table)) - set(reading.rows[table])]


def is_listed(key, findings):
    def bound(text):
        return {"r.minval": -1, "r.maxval": 1e9}.get(text) or float(text)

    return any(bound(span.first) <= key <= bound(span.last) for finding in findings for span in finding.key_ranges)


@pytest.mark.parametrize("at", [0, 3584])
def test_lost_leaf_is_reported_with_count_and_key_range(clean, at):
    reading, lost = read_damaged(clean, ORDERS, is_primary_leaf, at=at)
    (finding,) = reading.findings
    assert (finding.table, finding.lost_rows) == (ORDERS, len(lost)) and lost
    assert all(is_listed(row["id"], [finding]) for row in lost)
    assert finding.key_ranges[0] != ("r.minval", "r.maxval")


@pytest.mark.slow
def test_lost_blob_is_reported_by_its_key(clean):
    reading, (row,) = read_damaged(clean, ORDERS, lambda block: block.startswith(b"lar"))
    assert reading.report.endswith(f"1 row is lost\n  the key {row['id']:.0f}")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "is_victim"),
    [(ORDERS, lambda block: block.startswith(b"inte")), (PEOPLE, is_primary_leaf)],
    ids=["leaves below a lost node", "entries of an index"],
)
def test_rows_are_rescued_from_other_blocks(clean, table, is_victim):
    reading, lost = read_damaged(clean, table, is_victim)
    assert lost == [] and [finding.lost_rows for finding in reading.findings] == [0]


@pytest.mark.slow
def test_rows_survive_their_superblock_but_cannot_be_counted(clean):
    reading, lost = read_damaged(clean, ORDERS, lambda block: block.startswith(b"supf"))
    assert lost == [] and [finding.lost_rows for finding in reading.findings] == [None]


@pytest.mark.slow
def test_row_that_a_leaf_no_longer_lists_is_noticed_by_the_counter(clean):
    block = next(block for _, block in blocks_of(clean.file(ORDERS)) if is_primary_leaf(block))
    fewer = struct.pack("<H", int.from_bytes(block[4:6], "little") - 3)
    reading, lost = read_damaged(clean, ORDERS, block.__eq__, fewer, at=12)
    assert lost and "rows, but lists" in reading.report


@pytest.mark.slow
def test_destroyed_last_commit_is_a_doubt(recorded):
    recording = recorded("rewritten")
    path = recording.file("test.rows")
    with BlockFile(path) as file, path.open("rb") as raw:
        slot = raw.read(8 * 4096).index(file.commit.record)
    with overwritten(path, slot, bytes(4096)):
        assert "the last writes may be missing" in Reading(recording.path).report


@pytest.mark.parametrize("size", [None, 0, 4096])
def test_no_row_is_guessed_without_a_block_map(clean, size):
    with replaced(clean.file(ORDERS), size):
        reading = Reading(clean.path, only=[ORDERS])
    assert reading.rows[ORDERS] == [] and None in [finding.lost_rows for finding in reading.findings]
    with overwritten(clean.file(ORDERS), 4096, bytes(7 * 4096)):
        assert Reading(clean.path, only=[ORDERS]).rows[ORDERS] == []


class SameBlock:
    """A file in which every ID leads to one block."""

    size = 1 << 20

    def __init__(self, block):
        self.reads, self._block = 0, block

    def block(self, block_id):
        self.reads += 1
        return self._block


def test_cycle_ends():
    file, gaps = SameBlock(b"inte" + struct.pack("<HHHQB", 1, 10, 10, 1, 0)), []
    assert list(BlockStore(file).leaves(1, lambda *gap: gaps.append(gap))) == []
    assert gaps == [(START, END, "the tree has a cycle")]


def test_shared_blocks_are_read_only_in_proportion_to_the_file():
    file, failures = SameBlock(b"larl" + bytes(4084)), 0
    store = BlockStore(file)
    for _ in range(1000):
        try:
            store.blob(struct.pack("<BQQ", 251, 1_000_000, 0), 0)
        except Exception as error:
            assert "more than once" in str(error)
            failures += 1
    assert failures > 990 and file.reads < 3 * file.size // 4088


@contextmanager
def limited():
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    resource.setrlimit(resource.RLIMIT_AS, (psutil.Process().memory_info().vms + MAX_EXTRA_BYTES, hard))
    began_s = time.thread_time()
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_AS, (soft, hard))
    assert time.thread_time() - began_s < MAX_CPU_S


def used_sectors(path):
    """Those of the live blocks, the header, the commit records and the block map, as two equally likely groups."""
    blocks = [at for offset, block in blocks_of(path) for at in range(offset, offset + len(block) + 8, 512)]
    maps = [*range(0, 8 * 4096, 2048)]
    with path.open("rb") as file:
        for extent in range(2 << 20, path.stat().st_size, 2 << 20):
            file.seek(extent)
            maps += range(extent, extent + 2048, 512) if file.read(3) == b"lba" else ()
    return [blocks, blocks, maps]


def definitions(reading):
    source = reading.source
    return source.directories[0].tables, source.table_names, source.users, source.databases


@pytest.mark.costly
@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(12))
def test_overwritten_or_truncated_file_gives_the_right_rows_a_report_or_a_refusal(recorded, seed):
    rng = random.Random(seed)
    kind, table = [("clean", ORDERS), ("clean", PEOPLE), ("killed", "test.rows"), ("clean", "test.unused")][seed % 4]
    recording = recorded(kind)
    path = recording.path / "metadata" if table == "test.unused" else recording.file(table)
    intact, sectors = Reading(recording.path, only=[table]), used_sectors(path)
    for turn in range(6):
        offset, size = rng.choice(rng.choice(sectors)), rng.choice([512, 4096])
        data = rng.choice([bytes(size), b"\xff" * size, rng.randbytes(size)])
        with replaced(path, offset + 100) if turn == 0 else overwritten(path, offset, data), limited():
            try:
                reading = Reading(recording.path, only=[table])
            except UnsupportedFormat:
                continue
        assert all(len(set(rows)) == len(rows) for rows in reading.rows.values())
        if not reading.findings:
            assert definitions(reading) == definitions(intact)
            assert reading.rows == intact.rows or reading.notices != intact.notices
        elif all("hash shard" in one.problem and one.lost_rows is not None for one in reading.findings):
            lost = len(intact.rows[table]) - len(reading.rows[table])
            assert lost == sum(finding.lost_rows for finding in reading.findings)
            assert set(reading.rows[table]) <= set(intact.rows[table]) or reading.notices != intact.notices
