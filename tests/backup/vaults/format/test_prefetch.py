"""Requests to a remote vault overlap, within a limit in bytes, and reads return what they would without that."""

import random
import threading
from copy import replace

import pytest

from rewinddb.backup.images import image_loading
from rewinddb.backup.recovery.reading.image_rows import VaultRows
from rewinddb.backup.stores.store import StoreTraits
from rewinddb.backup.vaults.format import prefetch
from rewinddb.backup.vaults.format.manifest import TableImage
from rewinddb.backup.vaults.format.plan import ReplayPlan, ReplayStep
from rewinddb.backup.vaults.format.prefetch import ListedObject, prefetching
from rewinddb.backup.vaults.format.vault import NotInVault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.model.errors import UnfitArchive
from rewinddb.storage.bulk_load import BulkLoad
from tests.backup.faults import make_faulty
from tests.backup.plain_source import read_entries
from tests.backup.vault_kit import InlineExecutor, image_at, new_vault, put_block, put_image, put_segment

COUNT = 12


@pytest.fixture
def vault():
    vault = new_vault()
    vault.traits = StoreTraits()
    return vault


def overlapping(vault):
    """Reads fail unless COUNT of them are in flight together."""
    barrier = threading.Barrier(COUNT, timeout=30)

    def wait(operation):
        if operation == "read":
            barrier.wait()

    return make_faulty(vault, wait)


def put_tables(vault, is_chain):
    """Stores COUNT blocks of one row, as that many tables or as the layers of one."""
    tables = []
    for at in range(COUNT):
        block = replace(put_block(vault, f"images/i/t/{at}", key := b"%02d" % at), first_key=key.hex())
        table = TableImage(at + 1, "t", "shop", "t", 1, 2, "", (block,))
        if is_chain and tables:
            table = replace(table, rows=at + 1, is_incremental=True, previous=tables.pop())
        tables.append(table)
    return tables


@pytest.mark.parametrize("seed", range(10))
def test_each_object_is_read_once_in_any_order_within_the_limit(vault, monkeypatch, seed):
    monkeypatch.setattr(prefetch, "MAX_BYTES", 100)
    monkeypatch.setattr(prefetch, "ThreadPoolExecutor", lambda *_, **options: InlineExecutor())
    rng, fetched, get = random.Random(seed), [], vault.get_stored
    unread = {f"log/{at}": rng.randbytes(rng.choice((1, 10, 30, 101))) for at in range(40)}
    for name, content in unread.items():
        vault.put_stored(name, content)
    with prefetching(vault, [ListedObject(name, len(content)) for name, content in unread.items()]) as ahead:
        vault.get_stored = lambda name: fetched.append(name) or get(name)
        while unread:
            name = rng.choice(list(unread)[: seed % 10 or None])
            assert ahead.get_stored(name) == unread.pop(name)
            assert sum(len(unread.get(name, b"")) for name in fetched) <= 100
    assert len(fetched) == 40


def test_error_is_raised_by_the_read_that_needs_the_object(vault):
    first, missing, damaged = blocks = [put_block(vault, f"images/i/t/{at}", b"k") for at in range(3)]
    vault.delete(missing.name)
    with prefetching(vault, blocks) as ahead:
        assert ahead.get(first.name, first.sha256) == vault.get(first.name)
        for block, kind in ((missing, NotInVault), (damaged, UnfitArchive)):
            with pytest.raises(kind) as caught:
                ahead.get_stored(block.name, first.sha256)
            assert caught.value.object_name == block.name


def test_manifests_overlap(vault):
    images = tuple(put_image(vault, index) for index in range(COUNT))
    assert list_contents(overlapping(vault)).images == images


def test_segments_overlap(vault):
    steps = tuple(ReplayStep(put_segment(vault, at, at), at, at) for at in range(1, COUNT + 1))
    assert len(list(read_entries(overlapping(vault), ReplayPlan(image_at(0), steps, None)))) == COUNT


@pytest.mark.parametrize("is_chain", [False, True])
def test_blocks_of_an_online_restore_overlap(vault, is_chain):
    tables = put_tables(vault, is_chain)
    with VaultRows(overlapping(vault), image_at(1)).prefetching(tables) as rows:
        assert sum(content.block.rows for table in tables for content in rows.blocks(table)) == COUNT


@pytest.mark.parametrize("is_chain", [False, True])
@pytest.mark.parametrize("workers", [0, 2])
def test_blocks_of_a_bulk_load_overlap(vault, tmp_path, monkeypatch, is_chain, workers):
    monkeypatch.setattr(image_loading, "MIN_PARALLEL_ROWS", 0)
    tables, load, loaded = put_tables(vault, is_chain), BulkLoad(tmp_path / "rows"), []
    try:
        loader = image_loading.ImageLoader(overlapping(vault), workers)
        loader.load(tables, load, lambda what, done, total: loaded.append(done))
    finally:
        load.cancel()
    assert loaded[-1] == COUNT
