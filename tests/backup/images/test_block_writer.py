"""Parallel capture produces the same blocks as a single process, and reports failures."""

import random
import threading
from copy import replace
from itertools import count, pairwise
from multiprocessing import active_children
from threading import Event
from types import SimpleNamespace

import pytest

from rewinddb.backup.images import block_writer, rate_limit
from rewinddb.backup.images import capture_tables as capturing
from rewinddb.backup.images.block_writer import BlockWriter, spare_worker_count
from rewinddb.backup.images.blocks import read_block
from rewinddb.backup.images.capture import capture
from rewinddb.backup.images.capture_tables import RangeResult
from rewinddb.backup.images.key_ranges import KeyRange
from rewinddb.backup.recovery.checks.verify import FILES, verify
from rewinddb.backup.vaults.format.manifest import CaptureRequest, ImageManifest, TableImage
from rewinddb.backup.vaults.format.sealing import Keyring, content_hash, new_key
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, Kind
from rewinddb.model.log.packed_rows import encode_rows
from rewinddb.server.jobs import process_pool
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.backup.faults import at_operation, make_faulty
from tests.backup.random_history import CLUSTER, History
from tests.backup.vault_kit import OfflineVault, ThreadPool, new_vault


def nothing(*_):
    pass


@pytest.fixture
def checkpoint(tmp_path):
    history = History(tmp_path / "server", random.Random(4))
    history.write(*history.create_database())
    history.write(*history.create_table())
    history.steps(60)
    history.machine.checkpoint(tmp_path / "checkpoint")
    return tmp_path / "checkpoint"


@pytest.fixture
def large(tmp_path):
    """A checkpoint of three tables: one whose keys share a prefix, one with arbitrary keys, and an empty one."""
    history = History(tmp_path / "server", random.Random(4))
    history.write(*history.create_database())
    [database] = history.machine.catalog.databases_by_uuid
    full, other, empty = 101, 102, 103
    for table_id in (full, other, empty):
        name = f"t{table_id}"
        history.write((int(Kind.CREATE_TABLE), table_id, name, database, name, "id", {}))
    rng = random.Random(5)
    rows = [(PUT_ROW, full, b"same beginning %06d" % rng.randrange(1_000_000), b'{"n":%d}' % n) for n in range(4000)]
    rows += [(PUT_ROW, other, rng.randbytes(rng.randrange(1, 40)), rng.randbytes(50)) for _ in range(500)]
    for begin in range(0, len(rows), 500):
        history.write(*rows[begin : begin + 500])
    history.machine.checkpoint(tmp_path / "checkpoint")
    return tmp_path / "checkpoint"


@pytest.mark.slow
def test_parallel_capture_gives_the_same_image(large, tmp_path, monkeypatch):
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring([new_key()]))
    monkeypatch.setattr(capturing, "BLOCK_BYTES", 2000)
    monkeypatch.setattr(capturing, "RANGE_BYTES", 10_000)
    reported = {}
    for name, least_rows in (("one", 1 << 60), ("several", 0)):
        monkeypatch.setattr(capturing, "MIN_PARALLEL_ROWS", least_rows)
        monkeypatch.setattr(capturing, "spare_worker_count", lambda: 2)
        reported[name] = []
        with CheckpointReader(large) as image:
            order = CaptureRequest(name, CLUSTER, 1, 1000, "test")
            capture(image, vault, order, lambda what, rows, size, name=name: reported[name].append((rows, size)))
    one, several = list_contents(vault).images
    found = {}
    for image in (one, several):
        found[image.image] = []
        for table in image.tables:
            read = [read_block(vault, block) for block in table.blocks]
            keys = [key for keys, _ in read for key in keys]
            assert keys == sorted(set(keys)) and len(keys) == table.rows
            found[image.image].append((table.rows, table.row_bytes, keys, [row for _, rows in read for row in rows]))
        assert reported[image.image][-1] == (image.rows, image.row_bytes) and reported[image.image] == sorted(
            reported[image.image]
        )
    assert found["one"] == found["several"] and active_children() == []
    assert len(several.tables[0].blocks) > 10
    assert verify(vault, FILES, nothing).problems == []


def test_low_rate_limit_uses_one_process(checkpoint, tmp_path, monkeypatch):
    monkeypatch.setattr(capturing, "MIN_PARALLEL_ROWS", 0)
    monkeypatch.setattr(capturing, "ProcessPool", None)  # cannot be called
    with CheckpointReader(checkpoint) as image:
        order = CaptureRequest("slow", CLUSTER, 1, 1000, "test", max_bytes_per_s=capturing.MIN_PARALLEL_BYTES_PER_S - 1)
        assert capture(image, OfflineVault(f"file://{tmp_path}/vault"), order, nothing).manifest.rows


@pytest.mark.slow
def test_failure_in_a_worker_is_raised(large, tmp_path, monkeypatch):
    """Only the worker process notices that the vault is not writable."""
    monkeypatch.setattr(capturing, "MIN_PARALLEL_ROWS", 0)
    monkeypatch.setattr(capturing, "BLOCK_BYTES", 2000)
    monkeypatch.setattr(capturing, "RANGE_BYTES", 10_000)
    monkeypatch.setattr(capturing, "spare_worker_count", lambda: 1)
    monkeypatch.setattr(capturing.RangeReader, "read", lambda self, piece, on_progress: RangeResult([], piece.low))
    (tmp_path / "file").write_text("")
    with CheckpointReader(large) as image, pytest.raises(VaultUnavailable):
        capture(
            image,
            OfflineVault(f"file://{tmp_path}/file/vault"),
            CaptureRequest("one", CLUSTER, 1, 1000, "test"),
            nothing,
        )
    assert active_children() == []


@pytest.mark.slow
def test_dead_worker_fails_the_backup(large, tmp_path, monkeypatch):
    monkeypatch.setattr(capturing, "MIN_PARALLEL_ROWS", 0)
    monkeypatch.setattr(capturing, "spare_worker_count", lambda: 1)
    vault = OfflineVault(f"file://{tmp_path}/vault")

    def read(self, piece, on_progress):
        for process in active_children():
            process.kill()
        return RangeResult([], piece.low)

    monkeypatch.setattr(capturing.RangeReader, "read", read)
    with CheckpointReader(large) as image, pytest.raises(RewindError, match="ended unexpectedly"):
        capture(image, vault, CaptureRequest("one", CLUSTER, 1, 1000, "test"), nothing)
    assert list_contents(vault).images == ()


def test_block_that_does_not_read_back_fails(tmp_path):
    class Forgetful(OfflineVault):
        def get_stored(self, name, expected=None):
            return super().get_stored(name, expected)[:-1]

    writer = BlockWriter(Forgetful(f"file://{tmp_path}/vault"))
    try:
        assert writer.write("images/a/b/0", 1, [b"k"], [b"{}"]) == []
        with pytest.raises(UnfitArchive, match="does not read back"):
            writer.finish()
    finally:
        writer.close()


def test_half_of_the_cores_are_left_to_the_server(monkeypatch):
    for cores, gib, workers in ((1, 16, 0), (2, 16, 1), (4, 16, 2), (64, 16, 4), (64, 2, 3), (64, 0, 0)):
        monkeypatch.setattr("rewinddb.server.host.memory.available_bytes", lambda *_, gib=gib: gib << 30)
        monkeypatch.setattr("rewinddb.backup.images.block_writer.core_count", lambda cores=cores: cores)
        assert spare_worker_count() == workers


@pytest.mark.slow
def test_worker_reads_each_row_once(large, tmp_path, monkeypatch):
    monkeypatch.setattr(capturing, "BLOCK_BYTES", 2000)
    monkeypatch.setattr(capturing, "RANGE_BYTES", 10_000)
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring([new_key()]))
    with CheckpointReader(large) as image:
        low, high = image.span(101)
        expected = {key: row for part in image.blocks(101) for key, row in zip(part.keys, part.rows, strict=True)}
    capturing._init_reader(vault, large, {101: "images/one/t"}, 0)
    stored, reported, rest, number = [], [0, 0], low, 0
    while rest is not None:
        read, rows, size = capturing._read_in_worker(KeyRange(number, 101, rest, high))
        stored += read.uploaded
        reported = [reported[0] + rows, reported[1] + size]
        rest, number = read.rest, number + 1
    stored += capturing._finish_in_worker()
    assert number > 5
    parts = [read_block(vault, one.block) for one in sorted(stored, key=lambda one: one.low)]
    found = [pair for part in parts for pair in zip(*part, strict=True)]
    assert found == sorted(expected.items())
    assert reported == [len(expected), sum(map(len, expected.values()))]


@pytest.mark.slow
def test_rate_limit_is_kept_and_progress_is_still_reported(large, tmp_path, monkeypatch):
    """Otherwise the server would mistake a slow backup for a stalled one."""
    clock = SimpleNamespace(now_s=50.0)

    def sleep(seconds):
        assert 0 < seconds <= rate_limit.HEARTBEAT_INTERVAL_S
        clock.now_s += seconds + 0.001  # as a real one does, it takes a little longer

    monkeypatch.setattr(rate_limit, "time", SimpleNamespace(monotonic=lambda: clock.now_s, sleep=sleep))
    monkeypatch.setattr(capturing, "BLOCK_BYTES", 10_000)
    reported = []
    with CheckpointReader(large) as image:
        order = CaptureRequest("slow", CLUSTER, 1, 1000, "test", max_bytes_per_s=100)
        manifest = capture(
            image, OfflineVault(f"file://{tmp_path}/vault"), order, lambda *what: reported.append(what)
        ).manifest
    assert clock.now_s - 50 == pytest.approx(manifest.row_bytes / 100, abs=0.01)
    assert len(reported) > manifest.row_bytes / 100 / rate_limit.HEARTBEAT_INTERVAL_S
    assert reported[-1][1:] == (manifest.rows, manifest.row_bytes)


def test_manifest_that_does_not_read_back_fails(checkpoint, tmp_path):
    class Forgetful(OfflineVault):
        def get(self, name, expected=None):
            return super().get(name, expected)[:-1]

    vault = Forgetful(f"file://{tmp_path}/vault")
    with (
        CheckpointReader(checkpoint) as image,
        pytest.raises(UnfitArchive, match="does not read back as it was written"),
    ):
        capture(image, vault, CaptureRequest("one", CLUSTER, 1, 1000, "test"), nothing)
    assert OfflineVault(vault.url).names("images") == []


def test_uploads_in_flight_are_bounded():
    """Otherwise a slow vault would exhaust memory."""
    vault = new_vault()
    writer = BlockWriter(vault)
    keys = [[b"%d" % at, b"%d+" % at] for at in range(block_writer.MAX_CONCURRENT_UPLOADS + 3)]
    arrived = [writer.write(f"images/i/t/{at}", 7, part, [b"{}", b"[1]"]) for at, part in enumerate(keys)]
    assert [len(some) for some in arrived] == [0] * (block_writer.MAX_CONCURRENT_UPLOADS + 1) + [1, 1]
    stored = [one for some in (*arrived, writer.finish()) for one in some]
    writer.close()
    assert [(one.table_id, one.low, one.block.rows, one.block.row_bytes) for one in stored] == [
        (7, part[0], 2, 5) for part in keys
    ]
    assert [(one.block.name, one.block.stored_bytes) for one in stored] == vault.names("images")
    assert [one.block.content_hash for one in stored] == [
        content_hash(encode_rows(part, [b"{}", b"[1]"])) for part in keys
    ]


@pytest.fixture(scope="module")
def small(tmp_path_factory):
    """A checkpoint of two tables with 30 rows each, and an empty one."""
    folder = tmp_path_factory.mktemp("small")
    history = History(folder, random.Random(4))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write(*((int(Kind.CREATE_TABLE), at, f"t{at}", "d", f"t{at}", "id", {}) for at in (1, 2, 3)))
    history.write(*((PUT_ROW, at, b"%04d" % n, b"%06d" % n) for at in (1, 2) for n in range(30)))
    history.machine.checkpoint(folder / "checkpoint")
    history.close()
    with CheckpointReader(folder / "checkpoint") as image:
        yield image


@pytest.fixture
def pools(monkeypatch):
    """One worker, in a thread. Blocks have a few rows, and ranges a few blocks."""
    pools = []

    class Pool(ThreadPool):
        def shutdown(self, **how):
            super().shutdown(**how)
            if capturing._READER is not None:
                capturing._READER.close()  # the end of a process is that of its threads

    monkeypatch.setattr(process_pool, "ProcessPoolExecutor", lambda *how: pools.append(Pool(*how)) or pools[-1])
    monkeypatch.setattr(capturing, "spare_worker_count", lambda: 1)
    monkeypatch.setattr(capturing, "_READER", None)
    for name, value in (("BLOCK_BYTES", 50), ("RANGE_BYTES", 100), ("MIN_PARALLEL_ROWS", 60)):
        monkeypatch.setattr(capturing, name, value)
    return pools


def threads_left(before):
    """Returns the names of new threads that do not end by themselves."""
    new = set(threading.enumerate()) - before
    for thread in new:
        thread.join(10 if thread.name in ("worker", "parent") else 0)
    return [thread.name for thread in new if thread.is_alive()]


@pytest.mark.parametrize(
    ("least_rows", "limit", "shares"),
    [(61, 0, []), (60, 0, [0]), (60, (64 << 20) + 1, [(32 << 20) + 1]), (60, 1 << 25, [])],
)
def test_workers_share_large_backups_and_the_rate_limit(small, pools, monkeypatch, least_rows, limit, shares):
    monkeypatch.setattr(capturing, "MIN_PARALLEL_ROWS", least_rows)
    before = set(threading.enumerate())
    order = CaptureRequest("one", CLUSTER, 1, 1000, "test", max_bytes_per_s=limit)
    assert [table.rows for table in capture(small, new_vault(), order, nothing).manifest.tables] == [30, 30, 0]
    assert [pool.begun_with[-1][-1] for pool in pools] == shares
    assert threads_left(before) == []


@pytest.mark.parametrize("fails", [False, True])
def test_last_uploads_of_a_worker_are_awaited(small, pools, monkeypatch, fails):
    """The worker reads all rows, and its last uploads finish or fail after everything else."""
    finishing, awaited, finish = Event(), Event(), capturing._finish_in_worker

    class Driver(threading.Thread):
        def start(self):
            super().start()
            assert finishing.wait(20)

        def join(self, timeout=None):
            awaited.set()
            super().join(timeout)

    def finish_late():
        finishing.set()
        assert awaited.wait(20)
        stored = finish()
        if fails:
            raise VaultUnavailable("It is full.")
        return stored

    monkeypatch.setattr(capturing, "threading", SimpleNamespace(Thread=Driver, Lock=threading.Lock))
    monkeypatch.setattr(capturing, "_finish_in_worker", finish_late)
    vault, reported, order = new_vault(), [], CaptureRequest("one", CLUSTER, 1, 1000, "test")
    if fails:
        with pytest.raises(VaultUnavailable, match="It is full"):
            capture(small, vault, order, nothing)
        assert vault.names("images") == []
        return
    manifest = capture(small, vault, order, lambda *step: reported.append(step)).manifest
    for table in manifest.tables[:2]:
        assert [key for block in table.blocks for key in read_block(vault, block)[0]] == [
            b"%04d" % n for n in range(30)
        ]
    assert reported[-1][1:] == (60, 360) and {name for name, _, _ in reported} == {"t1", "t2"}
    at_once = max(after[1] - before[1] for before, after in pairwise([("", 0), *reported]))
    assert at_once <= 20, "the rest of a range is given back, for others to take"


def test_aborted_capture_stops_its_workers(small, pools, monkeypatch):
    """The worker is stuck until it is killed, and then requests more work."""
    is_stuck, is_ended, before = Event(), Event(), set(threading.enumerate())

    def stuck(key_range):
        is_stuck.set()
        assert is_ended.wait(20)
        return RangeResult([], None), 0, 0

    def progress(what, rows, size):
        if not is_ended.is_set():
            assert is_stuck.wait(20)
            raise KeyboardInterrupt

    monkeypatch.setattr(capturing, "_read_in_worker", stuck)
    monkeypatch.setattr(process_pool, "active_children", lambda: is_ended.set() or [])
    with pytest.raises(KeyboardInterrupt) as _kept:
        capture(small, new_vault(), CaptureRequest("one", CLUSTER, 1, 1000, "test"), progress)
    assert is_ended.is_set() and threads_left(before) == []


def test_blocks_are_synced_before_the_manifest(small, monkeypatch):
    """Their directory is synced once per table, not per block."""
    monkeypatch.setattr(capturing, "BLOCK_BYTES", 50)
    unsettled, settled = set(), []

    class Watched(OfflineVault):
        def put_stored(self, name, stored, sync_directory=True):
            assert sync_directory == name.endswith(("/manifest", "/finished")) and not (sync_directory and unsettled)
            super().put_stored(name, stored, sync_directory)
            if not sync_directory:
                unsettled.add(name.rpartition("/")[0])

        def sync(self, folder):
            unsettled.remove(folder)
            settled.append(folder)

    capture(small, Watched(new_vault().url), CaptureRequest("one", CLUSTER, 1, 1000, "test"), nothing)
    assert settled == ["images/one/t1", "images/one/t2"]


def test_manifest_records_the_request_and_the_duration(small, monkeypatch):
    monkeypatch.setattr("rewinddb.backup.images.capture.time", SimpleNamespace(monotonic=iter((50.0, 52.5)).__next__))
    vault = new_vault()
    manifest, sha256 = capture(small, vault, CaptureRequest("one", "c9", 4, 7000, "v", ("shop.t2",), 0, "old"), nothing)
    assert replace(manifest, catalog=(), tables=()) == ImageManifest(
        "one", "c9", 3, 4, 7000, 7000, 9500, "v", ("shop.t2",), (), (), 1, "old", 4, ((1, "shop.t1"), (3, "shop.t3"))
    )
    assert [effect[:2] for effect in manifest.catalog] == [(Kind.CREATE_DATABASE, "d"), (Kind.CREATE_TABLE, 2)]
    assert [replace(table, blocks=()) for table in manifest.tables] == [
        TableImage(2, "t2", "shop", "t2", 30, 180, "", ())
    ]
    assert vault.get("images/one/manifest", sha256)


@pytest.mark.parametrize("kind", ["before", "after", "half"])
def test_failure_at_any_step_leaves_no_image(small, kind):
    for number in count(1):
        vault = make_faulty(new_vault(), at_operation(number, kind))
        try:
            capture(small, vault, CaptureRequest("one", CLUSTER, 1, 1000, "test"), nothing)
        except VaultUnavailable:
            assert vault.names("images") == [] and vault.sweep("images") == 0
        else:
            break
    assert number > 9


def test_first_error_is_raised_if_cleanup_fails_too(small):
    vault = make_faulty(new_vault(), {"write": "full", "delete": "before"}.get)
    with pytest.raises(VaultUnavailable, match="No space left"):
        capture(small, vault, CaptureRequest("one", CLUSTER, 1, 1000, "test"), nothing)
