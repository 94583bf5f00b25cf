"""A query from its first attempt to its result. No I/O: a shell repeats this step until it has what it needs.

    try:
        operation.receive(the response to operation.next_request())
    except Interruption as interruption:
        give up the connection, and wait for operation.recover(interruption) seconds

Invariant: a write that may have been applied is sent again only with the same key. If its outcome stays unknown, the
caller gets an OutcomeUnknownError and no other error.
"""

import logging
import re
import secrets
from collections import deque
from collections.abc import Iterator
from math import inf
from typing import Any, Final, Self

from rethinkdb import errors, r
from rethinkdb.ast import ReQLEncoder
from rethinkdb.ql2_pb2 import Response

from rewinddb.client.errors import (
    DeadlineError,
    Expiry,
    Interruption,
    OutcomeUnknownError,
    Rejection,
    ResumeError,
    Silence,
    WriteError,
    server_error,
    without_passwords,
)
from rewinddb.client.idempotency import KEY_OPTION
from rewinddb.client.requests import Request
from rewinddb.client.values import as_type, as_types, decode_response

PATIENCE_S: Final = 2.0  # for the answer to a probe. It doubles each time that all members have been silent
FIRST_PAUSE_S: Final = 0.05
MAX_PAUSE_S: Final = 1.0
CLOSED: Final = "The client is closed."

_ATOM: Final = Response.ResponseType.SUCCESS_ATOM
_PARTIAL: Final = Response.ResponseType.SUCCESS_PARTIAL
_FIRST_ERROR: Final = Response.ResponseType.CLIENT_ERROR
_CONTINUE: Final = b"[2]"
# A server without keys refuses this read, so the client finds that out without putting a write in doubt.
_READ_CLOCK: Final = ReQLEncoder().encode([1, r.now().to_epoch_time(), {KEY_OPTION: "clock"}]).encode()
_UNKNOWN_OPTION: Final = re.compile(r"Unrecognized global optional argument `(\w+)`")
# RethinkDB and earlier releases of RewindDB report no `outcome`, so only a message shows that a failure is transient.
_NOT_STARTED: Final = "The server is closing this connection, and has not run the query."
_TRANSIENT: Final = re.compile(
    r"Cannot (perform (read|write)|subscribe)|Changefeed aborted|shutting down|\b(leader|quorum|primary replica)\b"
)

log = logging.getLogger("rewinddb.client")


class Operation:
    """The attempts of one query. Subclasses decide what becomes of its rows.

    Attributes:
        generation: that of the session when the current attempt began.
        is_open: the server has the query, so it takes a CONTINUE or a STOP.
        is_waiting: a response is due.
        is_finished: the last response has arrived.
        token, sent_at: the link's notes on the current attempt.
    """

    # Class attributes, since most operations never set them.
    is_open = is_waiting = is_finished = is_feed = False
    token = 0
    sent_at = -inf
    _is_sent = _reads_clock = False  # of the current attempt
    _failures = _silences = _rejections = 0
    _last_failure = ""

    def __init__(self, request: Request, generation: int = 0) -> None:
        self.session = request.session
        self.generation = generation
        self._request = request
        self._key = request.key
        self._deadline = self.session.clock() + request.deadline_s

    def begin_attempt(self) -> int:
        """Returns the generation of the connection to use."""
        if self.session.is_closed:
            raise Interruption(CLOSED)
        self.generation = self.session.generation
        return self.generation

    def renew_deadline(self) -> None:
        """Starts the wait for a result, or for a stream's next batch. A healthy feed may be quiet for any time."""
        self._deadline = inf if self.is_feed and self.is_open else self.session.clock() + self._request.deadline_s

    def remaining_s(self) -> float:
        """Returns the time until the deadline. Raises Expiry if there is none left."""
        remaining_s = self._deadline - self.session.clock()
        if remaining_s <= 0:
            raise Expiry(f"{self.session.address(self.generation)} has not answered.")
        return remaining_s

    def patience_s(self) -> float:
        """How long a member may ignore a probe. A query that no other member can take over waits longer."""
        if self._is_sent and not self._can_start_again():
            return self._request.deadline_s
        return PATIENCE_S * (1 << self._silences // len(self.session.settings.addresses))

    @property
    def is_single_attempt(self) -> bool:
        """Whether the query may be one that cannot be repeated once it has been sent."""
        return self._key is not None and (self._request.escapes_key or not self.session.accepts(KEY_OPTION))

    def next_request(self) -> bytes:
        remaining_s = self.remaining_s()
        body = _CONTINUE if self.is_open else self._start(remaining_s)
        self.is_open = self.is_waiting = True
        return body

    def receive(self, body: bytes) -> None:
        """Raises the error for the caller, or Interruption."""
        response = decode_response(body, self._request.converters)
        self.is_waiting, self.is_open = False, response["t"] == _PARTIAL
        if response["t"] >= _FIRST_ERROR:
            self._fail(server_error(body, self._request.query, response.get("outcome")))
        elif self._reads_clock:
            self.session.set_server_time(response["r"][0], self.sent_at)
        else:
            self.is_finished, self.is_feed = not self.is_open, bool(response.get("n"))
            self._accept(response, body)

    def recover(self, interruption: Interruption) -> float:
        """Returns the pause before the next attempt, or raises the error for the caller."""
        if self._key is not None and self._is_sent:
            self._key.is_in_doubt = True
        self._is_sent = False
        if self.session.is_closed:
            raise self._unless_in_doubt(errors.ReqlDriverError(CLOSED)) from None
        if isinstance(interruption, Expiry):
            cause = f"The last failure was: {self._last_failure}" if self._last_failure else interruption
            error = DeadlineError(f"The deadline of {self._request.deadline_s:g} seconds has passed. {cause}")
            if self._key is not None and self._key.is_given:  # an earlier call may have written under it
                raise self._outcome_unknown(error.message) from None
            raise self._unless_in_doubt(error) from None

        self.session.leave(self.generation)
        members = len(self.session.settings.addresses)
        self._last_failure = f"{self.session.address(self.generation)}: {str(interruption).rstrip('.')}."
        self._failures += 1
        self._silences += isinstance(interruption, Silence)
        self._rejections += isinstance(interruption, Rejection)
        if isinstance(interruption, Rejection) and self._rejections >= members:
            raise self._unless_in_doubt(interruption.error) from None
        self._check_restart()
        log.info("Retrying after a failure at %s", self._last_failure)
        if self._failures < members:
            return 0.0
        pause_s = min(FIRST_PAUSE_S * (1 << min(self._failures - members, 10)), MAX_PAUSE_S)
        pause_s *= secrets.SystemRandom().uniform(0.5, 1)  # so that clients do not all return at once
        return max(0.0, min(pause_s, self._deadline - self.session.clock()))

    def _accept(self, response: dict[str, Any], body: bytes) -> None:
        """Takes a response that is no error."""
        raise NotImplementedError

    def _start(self, remaining_s: float) -> bytes:
        body = self._request.text(remaining_s)
        self._is_sent, self._reads_clock = body is not None, body is None
        return body or _READ_CLOCK

    def _can_start_again(self) -> bool:
        """Whether the query can be sent again after an attempt whose outcome is unknown."""
        return self._key is None or (self._key.text is not None and not self._request.escapes_key)

    def _check_restart(self) -> None:
        if self._key is not None and self._key.is_in_doubt and not self._can_start_again():
            raise self._outcome_unknown(self._last_failure) from None

    def _fail(self, error: Any) -> None:
        """Handles an error response. Returns if the query is to be sent again at once, with other options."""
        outcome = error.outcome or _guess_outcome(error)
        code, was_sent, self._is_sent = outcome.get("code"), self._is_sent, False
        option = unknown[1] if (unknown := _UNKNOWN_OPTION.match(error.message)) else ""
        if option == "tags" and self._request.has_context_tags:
            return self.session.note_refusal("tags")
        lacks_keys = code == "keys_unavailable" or option.startswith("idempotency_")
        if lacks_keys and self._reads_clock:
            return self._note_lack_of_keys()
        if (key := self._key) is None or not was_sent:
            raise Interruption(error.message) if outcome["retryable"] else self._unless_in_doubt(error)

        if lacks_keys:
            if key.discard():
                return self._note_lack_of_keys()
            raise Interruption(error.message) if key.is_in_doubt else error
        if code == "key_expired" and key.discard():  # the server's clock has moved since it was read
            self.session.forget_server_time()
            raise Interruption(error.message)
        if outcome["retryable"] and not self._request.escapes_key:
            key.is_in_doubt |= outcome["written"] is not False
            raise Interruption(error.message)
        if outcome["written"] is None or code == "key_expired":
            unknown_outcome = self._outcome_unknown(error.message)
            unknown_outcome.outcome = error.outcome
            raise unknown_outcome from error
        # An earlier attempt may still be on its way, so a failure of this one does not show that nothing is written.
        raise error if outcome["written"] else self._unless_in_doubt(error)

    def _note_lack_of_keys(self) -> None:
        self.session.note_refusal(KEY_OPTION)
        self.session.forget_server_time()  # reading it again shows whether that has changed

    def _unless_in_doubt(self, error: Any) -> Any:
        return self._outcome_unknown(error.message) if self._key is not None and self._key.is_in_doubt else error

    def _outcome_unknown(self, cause: str) -> OutcomeUnknownError:
        key = self._key.text if self._key is not None and self._can_start_again() else None
        advice = f"Its idempotency key is {key!r}." if key else "No idempotency key covers it, so it was not repeated."
        return OutcomeUnknownError(f"The write may or may not have been applied. {cause} {advice}", key)

    def _raise_write_errors(self, result: Any, body: bytes) -> None:
        if self._request.writes and b'"first_error"' in body and (failed := list(_failed_writes(result))):
            count, first = sum(one["errors"] for one in failed), without_passwords(failed[0]["first_error"])
            raise WriteError(first if count == 1 else f"{count} rows failed. The first error was: {first}", result)


class Call(Operation):
    """`run`: collects the whole `result`."""

    result: Any = None

    def take_over(self, token: int, sent_at: float) -> Self:
        """Continues a first attempt that was sent before this object was made: see `Link.shortcut`."""
        self.token, self.sent_at, self._deadline = token, sent_at, sent_at + self._request.deadline_s
        self.is_open = self.is_waiting = self._is_sent = True
        return self

    def _start(self, remaining_s: float) -> bytes:
        self.result = None
        return super()._start(remaining_s)

    def _accept(self, response: dict[str, Any], body: bytes) -> None:
        if self.is_feed:
            raise errors.ReqlDriverError("A changefeed has no end, so `run` cannot return it. Use `client.watch`.")
        if response["t"] == _ATOM:
            self.result = response["r"][0]
        elif self.result is None:
            self.result = response["r"]
        else:
            self.result += response["r"]
        self._raise_write_errors(self.result, body)
        if self.is_finished and self._request.row_type is not None:
            self.result = as_types(self.result, self._request.row_type)
        if self.is_finished and self._request.is_profiled:
            self.result = {"value": self.result, "profile": response.get("p")}


class Scan(Operation):
    """`stream`: queues one batch at a time. It can start again only until the first row has arrived.

    Attributes:
        has_begun: the server has accepted the query.
    """

    has_begun = _has_rows = False

    def __init__(self, request: Request) -> None:
        super().__init__(request)
        self.queue: deque[Any] = deque()

    def take(self) -> Any:
        """Returns the next item of the queue."""
        return as_type(self.queue.popleft(), self._request.row_type)

    def recover(self, interruption: Interruption) -> float:
        if self._deadline == inf:
            self._deadline = self.session.clock() + self._request.deadline_s
        return super().recover(interruption)

    def _start(self, remaining_s: float) -> bytes:
        self._check_restart()  # the caller reads on after an error, or after it has left a loop
        return super()._start(remaining_s)

    def _accept(self, response: dict[str, Any], body: bytes) -> None:
        rows = response["r"][0] if response["t"] == _ATOM else response["r"]
        self._raise_write_errors(rows, body)
        if type(rows) is not list:
            advice = "The query has run, so do not repeat it." if self._request.writes else "Use `run`."
            raise errors.ReqlDriverError(f"The result is not a sequence, so it cannot be streamed. {advice}")
        self.queue += rows
        self.has_begun = True
        self._has_rows |= bool(rows) or self.is_feed
        self.renew_deadline()

    def _can_start_again(self) -> bool:
        return not self._has_rows and super()._can_start_again()

    def _check_restart(self) -> None:
        if self._has_rows:
            cause = self._last_failure or "It had failed, or a loop over it was left."
            raise ResumeError(f"The stream cannot continue after its first rows. {cause}") from None
        super()._check_restart()


def _guess_outcome(error: Any) -> dict[str, Any]:
    """Such a server also raises ReqlOpFailedError after a query has written, so a transient failure proves nothing."""
    if error.message.startswith(_NOT_STARTED):
        return {"written": False, "retryable": True}
    without_names = re.sub(r"`[^`]*`", "", error.message)
    is_transient = isinstance(error, errors.ReqlAvailabilityError) and _TRANSIENT.search(without_names) is not None
    is_unknown = is_transient or isinstance(error, errors.ReqlOpIndeterminateError)
    return {"written": None if is_unknown else False, "retryable": is_transient}


def _failed_writes(result: Any) -> Iterator[dict[str, Any]]:
    """Finds the results of writes with errors, also in that of a query such as `r.expr([insert, update])`."""
    if type(result) is dict and "errors" in result and ("inserted" in result or "deleted" in result):
        if result["errors"] and isinstance(result.get("first_error"), str) and "id" not in result:  # not a stored row
            yield result
    elif type(result) in (dict, list):
        for part in result.values() if type(result) is dict else result:
            yield from _failed_writes(part)
