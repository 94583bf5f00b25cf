"""Connections to the server under test, time limits, and the function `fetch` of the cases."""

import signal
import time
from contextlib import contextmanager

from rethinkdb import errors, r

from integration import DEADLINE_S

FETCH_TIMEOUT_S = 2.0  # RethinkDB's runner has 0.2, which is too short for a busy machine


class _Alarm(BaseException):
    """Not an Exception, so that it cannot be taken for the result of a case."""


@contextmanager
def time_limit(what: str):
    """Ends a body that hangs, and names `what` in any error. For the main thread only."""

    def on_alarm(*_):
        raise _Alarm

    previous = signal.signal(signal.SIGALRM, on_alarm)
    signal.alarm(DEADLINE_S)
    try:
        yield
    except _Alarm:
        raise TimeoutError(f"{what} took more than {DEADLINE_S} s") from None
    except Exception as error:  # the driver's errors cannot be passed between processes
        raise RuntimeError(f"{what} failed: {error}") from error
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, previous)


class Session:
    """One connection per user, opened when first used and again after it broke."""

    def __init__(self, port: int, db: str | None = None, **connect_options):
        self.port, self.db = port, db
        self._connect_options = connect_options
        self._connections = {}

    def connection(self, user: str = "admin", renew: bool = False):
        connection = self._connections.get(user)
        if connection is None or renew or not connection.is_open():
            self._drop(user)
            connection = r.connect(
                host="127.0.0.1", port=self.port, db=self.db, user=user, timeout=DEADLINE_S, **self._connect_options
            )
            self._connections[user] = connection
        return connection

    def run(self, query, **options):
        return query.run(self.connection(), **options)

    def close(self) -> None:
        """Closes all connections; the next use opens new ones."""
        for user in list(self._connections):
            self._drop(user)

    def _drop(self, user):
        connection = self._connections.pop(user, None)
        if connection is not None:
            connection.close(noreply_wait=False)


def fetch(cursor, limit: int | None = None, timeout: float = FETCH_TIMEOUT_S) -> list:
    """Reads from a cursor until `limit` items came, or for `timeout` seconds.

    Where fewer than `limit` items came, a ReqlTimeoutError stands in for the rest.
    """
    items = []
    deadline = time.monotonic() + timeout
    while not limit or len(items) < limit:
        try:
            items.append(cursor.next(wait=max(0.0, deadline - time.monotonic())))
        except errors.ReqlTimeoutError:
            return [*items, errors.ReqlTimeoutError()] if limit else items
        except errors.ReqlCursorEmpty:
            return items
    return items
