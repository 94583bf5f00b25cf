"""`watch`: a changefeed that continues on another connection from the last position that it has received.

Initial values have no positions, so they are held back until the heartbeat that follows them. A failure before that
discards them, and the caller sees only those of the next attempt.

Invariant: the queue continues what the caller has taken, without a gap or a duplicate, or the caller gets ResumeError.
"""

from copy import deepcopy
from typing import Any, Final, TypedDict

from rethinkdb import ast
from rethinkdb.errors import ReqlDriverError

from rewinddb.client.errors import Interruption, ResumeError
from rewinddb.client.operations import Scan
from rewinddb.client.requests import Request
from rewinddb.client.session import Session
from rewinddb.client.values import as_type

HEARTBEAT_S: Final = 10  # keeps the position of a quiet feed from expiring
MAX_HELD_BYTES: Final = 16 << 20  # of initial values. The caller gets a larger result while it is still arriving

_REFUSED: Final = "Cannot resume the changefeed"
_ABORTED: Final = "Changefeed aborted"


class Change[Row](TypedDict):
    """One change of a row. `position` is None for all initial values but the last, and in feeds without positions."""

    old_val: Row | None
    new_val: Row | None
    position: str | None


class Watch(Scan):
    """A feed on rows. If the query or the server has no positions, it lasts as long as its connection.

    Attributes:
        position: follows the last change that the caller has taken.
    """

    _has_positions = True
    _held_bytes = 0

    def __init__(self, session: Session, query: Any, after: str | None, options: dict[str, Any]) -> None:
        if isinstance(query, ast.Changes | ast.DB):
            raise ReqlDriverError("`watch` takes a query on rows, without `changes`. `stream` reads any other feed.")
        self._include_initial = options.pop("include_initial", False)
        self._feed_options = {name: value for name in ("squash", "live") if (value := options.pop(name, False))}
        if ignored := [name for name in options if name.startswith("include_")]:  # as run options, by the server
            raise ReqlDriverError(f"`watch` has no option `{ignored[0]}`. `stream` reads any other feed.")
        super().__init__(Request(session, query, options))
        self._query, self._row_type = query, self._request.row_type
        self.position = self._received = after

    def take(self) -> Any:
        change = self.queue.popleft()
        self.position = change["position"] or self.position
        for name in ("old_val", "new_val"):
            change[name] = as_type(change.get(name), self._row_type)
        return change

    def _start(self, remaining_s: float) -> bytes:
        if not self.has_begun:
            self.queue.clear()
            self._received, self._held_bytes = self.position, 0
        self._request.replace_term(self._query.changes(**self._feed_options, **self._starting_point()))
        return super()._start(remaining_s)

    def _starting_point(self) -> dict[str, Any]:
        if self._received is not None:
            return {"heartbeat": HEARTBEAT_S, "resume_after": self._received}
        return {"include_initial": self._include_initial} | ({"heartbeat": HEARTBEAT_S} if self._has_positions else {})

    def _accept(self, response: dict[str, Any], body: bytes) -> None:
        self.is_finished = False
        self._held_bytes += len(body)
        self.has_begun |= self.position is not None  # a replay has no initial values
        for item in response["r"]:
            if "error" in item:  # the server's queue has overflowed, and the log has what it has skipped
                raise Interruption(item["error"])
            self._add(item)
            self._failures = self._silences = self._rejections = 0
        self.has_begun |= not self._has_positions or self._held_bytes > MAX_HELD_BYTES
        if not self.is_open:
            raise Interruption("The server has ended the changefeed.")
        self.renew_deadline()

    def _add(self, item: dict[str, Any]) -> None:
        position = item.setdefault("position", None)
        self._received = position or self._received
        if "new_val" in item or "old_val" in item:
            self.queue.append(item)
            return
        self.has_begun = True  # the first heartbeat follows the initial values
        if self.queue:
            self.queue[-1]["position"] = position
        else:
            self.position = position

    def _fail(self, error: Any) -> None:
        lacks_positions = "`heartbeat`" in error.message or "`resume_after`" in error.message
        if lacks_positions and self._has_positions and self._received is None:
            self._has_positions = False
        elif error.message.startswith(_REFUSED):
            raise ResumeError(error.message) from None
        elif lacks_positions and self._received is not None:
            raise ResumeError(f"{_REFUSED}: this server or this query has no positions.") from error
        elif error.message.startswith(_ABORTED):
            raise Interruption(error.message)
        else:
            super()._fail(error)

    def _can_start_again(self) -> bool:
        return not self.has_begun or self._received is not None

    def _check_restart(self) -> None:
        if not self._can_start_again():
            reason = "its initial values were incomplete" if self._has_positions else "it has no positions"
            raise ResumeError(f"{_REFUSED}: {reason}. {self._last_failure}".strip()) from None


class LiveWatch(Watch):
    """A live query. Each change has the whole result, so a new feed continues from the last one that was received."""

    _result: Any = None
    _expects_initial = True

    def __init__(self, session: Session, query: Any, after: str | None, options: dict[str, Any]) -> None:
        if after is not None:
            raise ReqlDriverError("A live query has no positions, so it takes no `after`.")
        super().__init__(session, query, None, options)
        self._row_type = None

    def _starting_point(self) -> dict[str, Any]:
        self._expects_initial = True
        return {"include_initial": True}

    def _add(self, item: dict[str, Any]) -> None:
        result = item["new_val"]
        is_news = result != self._result if self.has_begun else self._include_initial
        if is_news or not self._expects_initial:
            self.queue.append({"old_val": self._result, "new_val": result, "position": None})
        self._result = deepcopy(result)  # the caller may change its own
        self.has_begun, self._expects_initial = True, False

    def _can_start_again(self) -> bool:
        return True


def watch(session: Session, query: Any, after: str | None, options: dict[str, Any]) -> Watch:
    return (LiveWatch if options.get("live") else Watch)(session, query, after, options)
