"""Compresses and uploads blocks of rows.

A block is reported only after it has been read back.
"""

from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final, NamedTuple

import msgspec

from rewinddb.backup.vaults.format.manifest import ImageBlock
from rewinddb.backup.vaults.format.sealing import content_hash, seal
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.operating_system.control_groups import core_count
from rewinddb.server.host.memory import workers_that_fit

MAX_CONCURRENT_UPLOADS: Final = 4  # concurrent uploads per process
MAX_WORKERS: Final = 4


class StoredBlock(NamedTuple):
    """An uploaded block with its table and first key."""

    block: ImageBlock
    table_id: int
    low: bytes


def spare_worker_count() -> int:
    """Returns the number of worker processes that fits in memory and leaves half of the cores to the server."""
    return workers_that_fit(min(core_count() // 2, MAX_WORKERS))


class BlockWriter:
    """Compresses blocks in the calling thread (CPU-bound) and uploads them in a thread pool (I/O-bound)."""

    def __init__(self, vault: WritableVault) -> None:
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
