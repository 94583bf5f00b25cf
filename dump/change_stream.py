"""Reads the change stream of a database for `rewinddb changes`, and resumes it after a lost connection."""

import threading
import time
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from math import inf
from queue import Empty, Queue
from typing import Final

from rethinkdb.errors import ReqlAvailabilityError, ReqlError

from rewinddb.dump.change_files import ChangeWriter
from rewinddb.dump.driver_client import (
    CONNECTION_ERRORS,
    ConnectionParams,
    ServerUnreachable,
    abort_connection,
    r,
    read_rows,
)
from rewinddb.model.errors import ToolFailed

IDLE_S: Final = 0.25  # after which a quiet stream's position can be saved
RETRY_S: Final = 0.5
FIRST_CONNECT_S: Final = 10.0  # until a stream has begun, the address is more likely wrong than the server restarting


def copy_changes(
    server: ConnectionParams,
    database: str,
    writer: ChangeWriter,
    *,
    initial: bool,
    follow: bool,
    notify: Callable[[str], None],
) -> None:
    """Writes events until they are current, or with `follow` until it is interrupted. Raises ToolFailed."""
    give_up_s, problem = time.monotonic() + FIRST_CONNECT_S, ""
    while True:
        start: dict[str, object] = {"include_initial": initial or writer.has_begun}
        if writer.position is not None:
            start = {"resume_after": writer.position}
        try:
            with closing(_batches(server, database, start, follow)) as batches:
                for events, current_index in batches:
                    if events and problem:
                        notify("The stream continues.")
                        problem = ""
                    writer.write(events)
                    if writer.log_index >= current_index:
                        return
        except (ReqlError, ServerUnreachable) as error:
            failure = error if isinstance(error, ServerUnreachable) else _failure(error, database)
            is_wrong_address = not writer.has_begun and time.monotonic() > give_up_s
            if not follow or not isinstance(failure, ServerUnreachable) or is_wrong_address:
                raise failure from None
            if problem != failure.message:
                problem = failure.message
                notify(f"Reconnecting: {problem}")
        writer.roll_back()
        writer.follow_rotation()  # the next rotation may compress and delete the renamed file
        time.sleep(RETRY_S)


def _failure(error: ReqlError, database: str) -> ToolFailed:
    """Translates an error of the driver, into ServerUnreachable if another attempt may succeed."""
    message = error.message
    if message.startswith("Cannot resume the changefeed"):
        hint = "To start again with a snapshot, delete the position file and give --initial."
        return ToolFailed(message.partition("  ")[0], hint)
    if "found DATABASE" in message or "optional argument `resume_after`" in message:
        return ToolFailed(
            f"The server has no change streams: {message.splitlines()[0].rstrip(':.')}.",
            "It is a RethinkDB, or is in proxy mode.",
        )
    is_missing = message == f"Database `{database}` does not exist."
    is_temporary = isinstance(error, (ReqlAvailabilityError, *CONNECTION_ERRORS)) and not is_missing
    return ServerUnreachable(message) if is_temporary else ToolFailed(message)


def _batches(
    server: ConnectionParams, database: str, start: dict[str, object], follow: bool
) -> Generator[tuple[list[bytes], float]]:
    """Yields batches of events, which are empty while none arrives, with the log index at which to stop.

    A thread reads them, because the driver survives neither a timeout nor an interrupt within a response.
    """
    connection, is_over = server.connect(), threading.Event()
    queue: Queue[tuple[list[bytes], float] | Exception] = Queue(1)

    def read() -> None:
        try:
            end = inf if follow else next(r.db(database).changes().limit(1).run(connection))["log_index"]
            for events in read_rows(connection, r.db(database).changes(**start), {}):
                queue.put((events, end))
                if is_over.is_set():
                    return
            raise ServerUnreachable("The server has closed the stream.")
        except Exception as error:
            if not is_over.is_set():
                queue.put(ServerUnreachable(f"The connection failed: {error}") if isinstance(error, OSError) else error)
        finally:
            connection.close(noreply_wait=False)

    threading.Thread(target=read, name="change stream", daemon=True).start()
    try:
        while True:
            try:
                item = queue.get(timeout=IDLE_S)
            except Empty:
                item = [], inf
            if isinstance(item, Exception):
                raise item
            yield item
    finally:
        is_over.set()
        abort_connection(connection)
        with suppress(Empty):
            queue.get_nowait()  # the thread may be waiting for room
