"""RocksDB options: the division of the cache budget, and tuning."""

import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.storage import rocks_options
from rewinddb.storage.bulk_load import write_sorted
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import BUFFER_SLOTS_SHARE, MAX_RECENT_BYTES, RocksSettings
from tests.platforms import needs_linux
from tests.storage.table_files import values_in


@given(st.integers(8 << 20, 64 << 30), st.integers(64 << 10, 64 << 20), st.integers(2, 8), st.booleans())
def test_caches_add_up_to_budget(cache_bytes: int, memtable_bytes: int, memtables: int, is_main: bool) -> None:
    settings = RocksSettings(
        cache_bytes=cache_bytes, memtable_bytes=memtable_bytes, memtables=memtables, is_main=is_main
    )
    buffer_bytes = settings.buffer_bytes
    slots_bytes = buffer_bytes // BUFFER_SLOTS_SHARE
    rows_bytes = settings.recent_bytes + settings.lazy_rows_bytes
    assert settings.block_cache_bytes + rows_bytes + buffer_bytes + slots_bytes == cache_bytes
    assert settings.block_cache_bytes >= cache_bytes // 3
    assert 0 < settings.recent_bytes <= MAX_RECENT_BYTES
    assert buffer_bytes.bit_count() == 1
    assert buffer_bytes * (4 if settings.buffers_rows else 16) <= cache_bytes < 2 * buffer_bytes * 16
    assert settings.buffers_rows == (cache_bytes // 4 > MAX_RECENT_BYTES)
    assert settings.write_buffer_bytes <= memtable_bytes
    assert settings.write_buffer_bytes * memtables <= cache_bytes // 2


def options_of(directory: Path) -> dict[str, str]:
    """The options that RocksDB reports as active."""
    text = max(directory.glob("OPTIONS-*")).read_text()
    lines = (line.strip().partition("=") for line in text.splitlines() if "=" in line)
    return {name: value for name, _, value in lines}


def test_tuned_options_take_effect(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rocks_options, "max_engine_files", lambda is_main: 700 if is_main else 70)
    settings = RocksSettings(
        cache_bytes=64 << 20,
        memtable_bytes=2 << 20,
        memtables=3,
        background_jobs=5,
        compression="zstd",
        compacts=False,
        is_main=True,
    )
    RocksEngine(tmp_path / "db", settings).close()
    found = options_of(tmp_path / "db")
    expected = {
        # readable by all members
        "format_version": "6",
        # always bounded
        "max_open_files": "700",
        "keep_log_file_num": "4",
        "max_log_file_size": str(8 << 20),
        "write_buffer_size": str(2 << 20),
        "max_write_buffer_number": "3",
        # writes slow down before they stop
        "level0_slowdown_writes_trigger": "30",
        "level0_stop_writes_trigger": "50",
        # no large or blocking background work
        "bytes_per_sync": str(1 << 20),
        "avoid_unnecessary_blocking_io": "true",
        "stats_dump_period_sec": "0",
        "stats_persist_period_sec": "0",
        "max_background_jobs": "5",
        "disable_auto_compactions": "true",
        # fast lookups
        "block_size": str(16 << 10),
        "block_restart_interval": "4",
        "memtable_prefix_bloom_size_ratio": "0.020000",
        "memtable_whole_key_filtering": "true",
        "filter_policy": "bloomfilter",
        # compression at the bottom level
        "compression_per_level": ":".join(["kNoCompression", *["kLZ4Compression"] * 6]),
        "bottommost_compression": "kZSTD",
    }
    assert {name: found[name] for name in expected} == expected
    assert "enabled=true" in found["bottommost_compression_opts"] and "level=1;" in found["bottommost_compression_opts"]
    RocksEngine(tmp_path / "another", RocksSettings(cache_bytes=64 << 20)).close()
    found = options_of(tmp_path / "another")
    assert (found["disable_auto_compactions"], found["max_open_files"]) == ("false", "70")


@pytest.mark.parametrize("is_packed", [False, True])
def test_bulk_load_files_use_fast_or_no_compression(tmp_path: Path, is_packed: bool) -> None:
    """The engine's compression would take more than twice as long as the rest of a restore."""
    settings = RocksSettings(cache_bytes=8 << 20, compression="zstd")
    rows = [b"%03d" % number * 50 for number in range(1000)]
    file = write_sorted(tmp_path / "rows.sst", 1, [(rows, rows)], settings, is_packed)
    assert file is not None
    blocks = b"".join(values_in(file.path))
    assert (b"LZ4" in blocks, b"NoCompression" in blocks) == (is_packed, not is_packed)
    assert (file.path.stat().st_size < 100_000) is is_packed


OPEN_NEAR_LIMIT = """
import resource, sys, psutil
from pathlib import Path
from rewinddb.storage.checking import open_checked

limit = getattr(psutil.Process().memory_info(), sys.argv[3]) + (48 << 20)
resource.setrlimit(getattr(resource, sys.argv[2]), (limit, limit))
open_checked(Path(sys.argv[1])).close()
"""


@pytest.mark.slow
@needs_linux("limits that count the stacks of threads")
@pytest.mark.parametrize(("limit", "usage"), [("RLIMIT_DATA", "data"), ("RLIMIT_AS", "vms")])
def test_storage_opens_near_a_memory_limit_of_the_process(tmp_path: Path, limit: str, usage: str) -> None:
    RocksEngine(tmp_path / "db", RocksSettings(cache_bytes=8 << 20)).close()
    command = [sys.executable, "-c", OPEN_NEAR_LIMIT, str(tmp_path / "db"), limit, usage]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
