"""Overlaps the requests for objects that a reader is about to need, across tables, layers, manifests and segments.

The reader announces them, and then reads as usual. Objects wait in their stored form, whose size is known beforehand.

Invariant: prefetching changes no result. An error is raised by the read that needs the object, and an object that was
not announced, or is needed early, is read directly.
"""

import threading
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice
from typing import Final, NamedTuple, Protocol

from rewinddb.backup.vaults.format.vault import Vault

MAX_REQUESTS: Final = 16
MAX_OBJECTS: Final = 64  # requested or waiting; a reader that stops early has paid for them
MAX_BYTES: Final = 16 << 20  # likewise; a larger object is not prefetched


class StoredObject(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def stored_bytes(self) -> int: ...


class ListedObject(NamedTuple):
    name: str
    stored_bytes: int


@contextmanager
def prefetching(vault: Vault, objects: Iterable[StoredObject]) -> Iterator[Vault]:
    """Returns the vault through which to read the objects, in about this order. A local one needs no prefetching."""
    if vault.traits.is_local:
        yield vault
        return
    ahead = _PrefetchingVault(vault, objects)
    try:
        yield ahead
    finally:
        ahead.close()


def map_ahead[T, R](pool: Executor, fetch: Callable[[T], R], items: Iterable[T], ahead: int) -> Iterator[R]:
    """Yields `fetch(item)` in order, with `ahead` calls in flight."""
    remaining = iter(items)
    in_flight = deque(pool.submit(fetch, item) for item in islice(remaining, ahead))
    while in_flight:
        result = in_flight.popleft().result()
        in_flight.extend(pool.submit(fetch, item) for item in islice(remaining, 1))
        yield result


class _PrefetchingVault(Vault):
    """Thread-safe. Requests begin with the first read."""

    def __init__(self, vault: Vault, objects: Iterable[StoredObject]) -> None:
        vars(self).update(vars(vault))
        self._source = vault
        self._lock = threading.Lock()
        self._pool = ThreadPoolExecutor(MAX_REQUESTS, thread_name_prefix="vault")
        self._announced = OrderedDict((one.name, one.stored_bytes) for one in objects if one.stored_bytes <= MAX_BYTES)
        self._requested: dict[str, tuple[Future[bytes], int]] = {}
        self._requested_bytes = 0
        self._is_closed = False

    def _fetch(self, name: str) -> bytes:
        with self._lock:
            self._announced.pop(name, None)
            future, size = self._requested.pop(name, (None, 0))
            self._requested_bytes -= size
            self._request_more()
        return self._source.get_stored(name) if future is None or self._is_closed else future.result()

    def _request_more(self) -> None:
        while self._announced and len(self._requested) < MAX_OBJECTS and not self._is_closed:
            if self._requested_bytes + next(iter(self._announced.values())) > MAX_BYTES:
                return
            name, size = self._announced.popitem(last=False)
            self._requested[name] = self._pool.submit(self._source.get_stored, name), size
            self._requested_bytes += size

    def close(self) -> None:
        """Neither locks nor waits: the garbage collector may close a reader on any thread."""
        self._is_closed = True
        self._pool.shutdown(wait=False, cancel_futures=True)
