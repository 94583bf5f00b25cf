"""One client of a store, which all threads and all locations of a vault share, and how long they wait for it."""

import logging
import random
import threading
from collections.abc import Callable, Mapping
from typing import Any, Final

from rewinddb.backup.stores.failures import Failure, classify
from rewinddb.backup.stores.store import ObjectStore
from rewinddb.model.errors import RewindError

log = logging.getLogger("rewinddb.backup")


PATIENCE_S: Final = {Failure.BUSY: 420.0, Failure.DISCONNECTED: 120.0}
"""For how long a request is repeated. With the last attempt, this stays below the default `backup.stall_timeout_ms`."""
PAUSE_RANGE_S: Final = (4.0, 10.0)  # random, so that the threads of a job do not return together

interrupted: Final = threading.Event()
"""Ends all waits of this process. A command's threads would otherwise delay its exit by minutes."""


class StoreConnection:
    """Connects on demand, and again with the current credentials after a failure.

    Attributes:
        connect: returns a new client, and the path in it to which the URL leads.
        root: that path, once it has connected.
        has_answered: a request has succeeded, so the URL and the credentials are right and a failure may pass.
    """

    def __init__(self, connect: Callable[[], tuple[ObjectStore, str]]) -> None:
        self.connect = connect
        self.root = ""
        self.has_answered = False
        self._is_waiting = False
        self._lock = threading.Lock()
        self._store: ObjectStore | None = None

    def __getstate__(self) -> dict[str, Any]:
        """Omits the client, so that the receiving process opens its own."""
        return {name: value for name, value in vars(self).items() if name not in ("_lock", "_store")}

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        vars(self).update(state, _lock=threading.Lock(), _store=None)

    def run[T](self, request: Callable[[ObjectStore], T]) -> T:
        """Runs a request once. Raises the errors of the client library."""
        with self._lock:
            if self._store is None:
                self._store, self.root = self.connect()
            store = self._store
        try:
            return request(store)
        except RewindError:
            raise
        except Exception as error:
            with self._lock:  # another thread may have reconnected already
                if self._store is store and classify(error) is not Failure.BUSY:
                    self._store = None
            raise

    def note_answer(self) -> None:
        self.has_answered, self._is_waiting = True, False

    def wait_out(self, failure: Failure, failing_s: float, message: str) -> bool:
        """Pauses before another attempt of a request that has failed for so long. Returns False to give up."""
        if not self.has_answered or failure not in PATIENCE_S:
            return False
        if failing_s >= PATIENCE_S[failure]:
            self.has_answered = False  # so that the queued requests do not each wait as long
            return False
        if not self._is_waiting:
            self._is_waiting = True
            log.warning("%s Retrying for up to %.0f minutes.", message, PATIENCE_S[failure] / 60)
        return not interrupted.wait(random.uniform(*PAUSE_RANGE_S))
