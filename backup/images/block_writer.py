"""Compresses and uploads blocks of rows, and manages the worker processes of backups and restores.

A block is reported only after it has been read back. Workers receive their parameters through pipes, because command
lines are public and vault keys are secret. They exit when their parent does.
"""

from __future__ import annotations

import os
import signal
import threading
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from multiprocessing import active_children, parent_process, resource_tracker
from typing import Final, NamedTuple

import msgspec

from rewinddb.backup.vaults.manifest import ImageBlock
from rewinddb.backup.vaults.sealing import content_hash, seal
from rewinddb.backup.vaults.vault import Vault
from rewinddb.control_groups import core_count

MAX_CONCURRENT_UPLOADS: Final = 4  # concurrent uploads per process
MAX_WORKERS: Final = 4


class StoredBlock(NamedTuple):
    """An uploaded block with its table and first key."""

    block: ImageBlock
    table_id: int
    low: bytes


def spare_worker_count() -> int:
    """Returns the number of worker processes that leaves half of the cores to the server. May be 0."""
    return min(core_count() // 2, MAX_WORKERS)


@contextmanager
def sigint_blocked() -> Iterator[None]:
    """Defers SIGINT until the block ends. Processes started within the block never receive it.

    A terminal sends Ctrl-C to the whole process group, but the parent must stop the workers itself. A worker that died
    holding the lock of the shared pipe would deadlock the others and the parent.
    """
    resource_tracker.ensure_running()  # otherwise the first spawn starts it, which unblocks SIGINT
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def kill_pool(workers: ProcessPoolExecutor) -> None:
    """Kills the worker processes and discards their pending work."""
    with sigint_blocked():
        for process in active_children():
            process.kill()
        workers.shutdown(wait=True, cancel_futures=True)


class BlockWriter:
    """Compresses blocks in the calling thread (CPU-bound) and uploads them in a thread pool (I/O-bound)."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._encoder = msgspec.msgpack.Encoder()
        self._content = bytearray()  # reused for every block to avoid allocations
        self._uploads = ThreadPoolExecutor(MAX_CONCURRENT_UPLOADS, thread_name_prefix="vault")
        self._in_flight: deque[Future[StoredBlock]] = deque()

    def write(self, name: str, table_id: int, keys: list[bytes], rows: list[bytes]) -> list[StoredBlock]:
        """Starts uploading a block, waiting if too many are in flight. Returns the blocks completed meanwhile."""
        self._encoder.encode_into((keys, rows), self._content)
        checksum = content_hash(self._content)
        stored, sha256 = seal(name, self._content, self._vault.keyring, self._vault.level)
        block = ImageBlock(name, len(rows), sum(map(len, rows)), len(stored), sha256, checksum, keys[0].hex())
        uploaded = self._wait_for_uploads(MAX_CONCURRENT_UPLOADS)
        self._in_flight.append(self._uploads.submit(self._store, StoredBlock(block, table_id, keys[0]), stored))
        return uploaded

    def finish(self) -> list[StoredBlock]:
        """Waits for all uploads."""
        return self._wait_for_uploads(0)

    def _wait_for_uploads(self, max_in_flight: int) -> list[StoredBlock]:
        uploaded = []
        while len(self._in_flight) > max_in_flight:
            uploaded.append(self._in_flight.popleft().result())
        return uploaded

    def _store(self, block: StoredBlock, stored: bytes) -> StoredBlock:
        """Stores a block and reads it back."""
        self._vault.put_stored(block.block.name, stored, sync_directory=False)
        self._vault.read_back(block.block.name, stored)
        return block

    def close(self) -> None:
        """Stops the threads and cancels uploads that have not started."""
        self._uploads.shutdown(wait=True, cancel_futures=True)


_VAULT: Vault | None = None  # set in worker processes


def init_worker(vault: Vault) -> None:
    """Initializes a worker process: sets its vault and makes it exit with its parent."""
    global _VAULT
    _VAULT = vault
    threading.Thread(target=_exit_with_parent, name="parent", daemon=True).start()


def worker_vault() -> Vault:
    """Returns the vault of this worker process."""
    assert _VAULT is not None
    return _VAULT


def _exit_with_parent() -> None:
    """Exits when the parent does. An orphaned worker would otherwise wait for work forever."""
    parent = parent_process()
    if parent is not None:
        parent.join()
        os._exit(1)
