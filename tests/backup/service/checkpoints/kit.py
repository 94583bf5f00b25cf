"""A server's storage, log and checkpoints on a real disk, with fake clocks and fake free space."""

import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

from twisted.internet.defer import maybeDeferred

from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.checkpoints.lifecycle import CheckpointClocks, CheckpointLimits, CheckpointManager
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry, HardState, Snapshot
from rewinddb.model.log.effect import PUT_ROW, Kind, encode
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.data.disk_space import Disk, Space
from rewinddb.server.host.log_time import newest_timestamp_ms
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

SMALL = RocksSettings(cache_bytes=8 << 20, memtable_bytes=1 << 20)
GIB = 1 << 30
MINUTE_MS = 60_000
DAY_MS = 86_400_000
A_DAY = CheckpointLimits(20, DAY_MS)


class CheckpointServer:
    """A server's log, rows and checkpoint manager, with a fake clock. Each entry writes a row of 1 KB."""

    def __init__(self, path: Path, limits: CheckpointLimits = A_DAY) -> None:
        path.mkdir(exist_ok=True)
        self.path = path
        self.rows = path / "rows"
        self.raft_term = 1
        self.now_ms = 1_700_000_000_000
        self.began_ms = 0  # when the data was created
        self.ahead_ms = 0  # how far the wall clock is ahead of the log's clock
        self.free_bytes, self.disk_bytes = 50 * GIB, 100 * GIB
        self.in_thread = maybeDeferred
        self.start(limits)

    def start(self, limits: CheckpointLimits = A_DAY) -> None:
        """Starts the server from its files."""
        data = SimpleNamespace(path=self.path, rows=self.rows)
        self.machine = Machine(RocksEngine(data.rows, SMALL))
        # A compaction in the background would change what the checkpoints hold between two measurements.
        self.machine.engine._db.set_options({"disable_auto_compactions": "true"})
        self.folder = CheckpointDirectory(data)
        self.store = LogStore(self.path / "log", self.machine.applied_index, segment_bytes=1 << 16, older=self.folder)
        if not self.store.initial_state()[1].voters:
            self.store.bootstrap(ConfState(voters=(1,)))
        self.started_ms = self.now_ms
        clocks = CheckpointClocks(
            lambda: 1000 + (self.now_ms - self.started_ms) / 1000,
            lambda: self.now_ms - self.ahead_ms,
            lambda index: newest_timestamp_ms(self.store, index),
            self.began_ms,
        )
        self.checkpoints = CheckpointManager(
            directory=self.folder,
            rows=self.machine,
            store=self.store,
            clocks=clocks,
            limits=limits,
            disk=Disk(self.path, lambda path: Space(self.free_bytes, self.disk_bytes), clocks.seconds),
            in_thread=lambda call, *arguments: self.in_thread(call, *arguments),
        )

    def end(self) -> None:
        self.checkpoints.stop()
        self.store.close()
        self.machine.close()

    def again(self) -> None:
        """Restarts the server."""
        self.end()
        self.start()

    def write(self, effects) -> int:
        return self.append(encode(effects, self.now_ms))

    def append(self, payload: bytes) -> int:
        """An entry; without a payload it is that of a new leader."""
        index = self.store.last_index() + 1
        synced = threading.Event()
        term = self.raft_term
        self.store.append([Entry(index, term, data=payload)], HardState(term, 1, index - 1), synced.set)
        assert synced.wait(30)
        self.store.mark_synced()
        self.machine.apply([(index, payload)])
        return index

    def create_table(self) -> None:
        self.write(
            [(int(Kind.CREATE_DATABASE), "d1", "shop"), (int(Kind.CREATE_TABLE), 1, "t1", "d1", "items", "id", {})]
        )

    def put(self, *keys: int, value: int = 0) -> int:
        """Writes these rows in one entry."""
        pad = "x" * 1000
        rows = ((key, b'{"id":%d,"value":%d,"pad":"%s"}' % (key, value, pad.encode())) for key in keys)
        return self.write([(PUT_ROW, 1, primary_key_bytes(key), row) for key, row in rows])

    def pass_time(self, seconds: float, every_s: float = 10.0) -> None:
        until_ms = self.now_ms + 1000 * seconds
        while self.now_ms < until_ms:
            self.now_ms += round(1000 * every_s)
            self.checkpoints.tick()

    def release_log(self) -> None:
        """Releases all of the log except the open segment."""
        self.machine.flush()
        self.store.release_before(self.store.segments[-1].first_index)
        self.settle()

    def settle(self) -> None:
        """Waits for the thread that writes the log."""
        synced = threading.Event()
        self.raft_term += 1
        self.store.append([], HardState(self.raft_term, 1, self.store.last_index()), synced.set)
        assert synced.wait(30)
        self.store.mark_synced()

    def install_snapshot(self, log_index: int, between: Callable[[], object] = lambda: None) -> None:
        """Replaces the rows by another server's. `between` is called before the log is reset."""
        self.rows = self.path / f"rows-{log_index}"
        self.raft_term += 1
        engine = RocksEngine(self.rows, SMALL)
        engine.write(WriteSet(), log_index)
        self.machine.switch(engine).close()
        between()
        self.store.restart_after(Snapshot(log_index, self.raft_term, ConfState(voters=(1,))))
        self.checkpoints.replaced()

    @property
    def kept(self) -> list[int]:
        return [checkpoint.log_index for checkpoint in self.checkpoints.available]
