"""Files with unpartitioned filters take no memory outside the cache, and are rewritten only if they crowd it."""

import pytest
from rocksdict import BlockBasedOptions, Options, SstFileWriter
from twisted.internet.defer import execute

from rewinddb.app.upgrades import old_files
from rewinddb.app.upgrades.old_files import OldFileRewriter
from rewinddb.storage.layout import table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.storage.storage_log import index_function

pytestmark = pytest.mark.slow

FILES, KEYS = 4, 10_000


def key(file, number):
    return table_prefix(1) + b"%d %05d" % (file, number)


@pytest.fixture
def engine(tmp_path):
    blocks, options = BlockBasedOptions(), Options(raw_mode=True)
    blocks.set_bloom_filter(10, block_based=False)
    options.set_block_based_table_factory(blocks)
    engine = RocksEngine(tmp_path / "rows", RocksSettings(cache_bytes=8 << 20))
    for file in range(FILES):
        writer = SstFileWriter(options)
        writer.open(str(tmp_path / "old.sst"))
        for number in range(KEYS):
            writer[key(file, number)] = b"row"
        writer.finish()
        engine.ingest([tmp_path / "old.sst"])
    yield engine
    engine.close()


def test_filters_of_old_files_are_in_the_cache(engine):
    assert [engine.get(key(file, 7)) for file in range(FILES)] == [b"row"] * FILES
    assert engine.sizes()["table_reader_bytes"] < FILES * KEYS // 2


@pytest.mark.parametrize(("cache_bytes", "left"), [(1 << 20, FILES), (7 * KEYS, 2), (KEYS, 0)])
def test_old_files_are_rewritten_until_the_rest_fits_the_cache(engine, monkeypatch, cache_bytes, left):
    monkeypatch.setattr(old_files, "FILES_AT_ONCE", 1)
    before = set(engine.files())
    rewriter = OldFileRewriter(Machine(engine, index_function), cache_bytes, float, execute)
    for _ in range(2 * FILES):
        rewriter.tick()
    assert len(before.intersection(engine.files())) == left
    assert len(engine.scan_chunk(b"r", b"s", 2 * FILES * KEYS)[0]) == FILES * KEYS
    settled = set(engine.files())
    OldFileRewriter(Machine(engine, index_function), cache_bytes, float, execute).tick()  # as after a restart
    assert set(engine.files()) == settled
