"""The one way in which an integration test waits for another process."""

import sys
import time
from collections import deque
from contextlib import contextmanager, nullcontext

from rethinkdb import errors

from integration import DEADLINE_S
from integration.kit.server_watch import poll_pause

NOT_YET = (errors.ReqlAvailabilityError, errors.ReqlNonExistenceError, errors.ReqlDriverError, OSError)
"""The errors of a server, a table, a row or a file that may still appear."""
FIRST_PAUSE_S, MAX_PAUSE_S = 0.05, 0.3
_REPORTED_CALLS = 5
_REPORTED_CHARACTERS = 2000


class WaitTimeout(AssertionError):
    pass


def wait_until(condition, what="the condition", deadline_s=DEADLINE_S, *, pause_s=None, tolerate=NOT_YET):
    """Polls until `condition()` is true, and returns its value. Fails at once if a server exits unexpectedly.

    A timeout reports the last value or error, and the results of the condition's own calls. For
    `lambda: vault(conn)["gap"] == 0`, it thus shows the vault's row.

    Args:
        what: What is awaited, or a function that describes it at the timeout.
        pause_s: The time between polls. By default it grows, so that polling takes little CPU time from a long job.
            Set it to catch a brief state.
        tolerate: The errors that count as a false result.
    """
    started_s = time.monotonic()
    while True:
        is_last, calls = time.monotonic() >= started_s + deadline_s, deque(maxlen=_REPORTED_CALLS)
        try:
            with _recording(condition, calls) if is_last else nullcontext():
                last = condition()
        except tolerate as error:
            last = error
        else:
            if last:
                return last
        if is_last:
            summary = f"Waited {deadline_s} s for {what() if callable(what) else what}. Last seen: {last!r}"
            details = (f"  {name}() returned {value!r:.{_REPORTED_CHARACTERS}}" for name, value in calls)
            raise WaitTimeout("\n".join([summary, *details]))
        growing_s = min(FIRST_PAUSE_S + (time.monotonic() - started_s) / 8, MAX_PAUSE_S)
        poll_pause(growing_s if pause_s is None else pause_s)


@contextmanager
def _recording(condition, calls):
    code, previous = getattr(condition, "__code__", None), sys.getprofile()

    def record(frame, event, value):
        if event == "return" and frame.f_back and frame.f_back.f_code is code:
            calls.append((frame.f_code.co_name, value))

    sys.setprofile(record)
    try:
        yield
    finally:
        sys.setprofile(previous)
