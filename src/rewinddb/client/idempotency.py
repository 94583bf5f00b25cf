"""The idempotency key of one write, and what is known about its attempts.

The server keeps an automatic key only a little longer than the client retries. The key's text ends with that time, as
in `auto.5f1c...e2.1772366490`. If an application takes the key from an error and uses it too late, the server therefore
refuses the query, and does not apply it a second time.

Invariant: once an attempt may have been applied, the key never changes, and no attempt goes without it.
"""

import re
from os import urandom
from typing import Any, Final

from rethinkdb.errors import ReqlDriverError

from rewinddb.client.session import Session

KEY_OPTION: Final = "idempotency_key"
GRACE_S: Final = 60  # for differences between the members' clocks, and for a retry by the application
MAX_LIFETIME_S: Final = 23 * 3600  # the server allows 24 hours

_AUTOMATIC: Final = re.compile(r"auto\.[0-9a-f]{24}\.([0-9]+)")


class WriteKey:
    """Chooses the key for each attempt.

    Attributes:
        text: the key of the latest attempt, if it had one.
        is_in_doubt: an attempt that has ended may have been applied, or may still be.
    """

    is_in_doubt = False

    def __init__(self, session: Session, given: str | None) -> None:
        self._session = session
        self.text = given
        self.is_given = given is not None
        self._options: dict[str, Any] = {}
        if given is not None:
            if not isinstance(given, str):
                raise ReqlDriverError(f"`{KEY_OPTION}` must be a string.")
            automatic = _AUTOMATIC.fullmatch(given)
            self._use(given, automatic and int(automatic[1]))

    def options(self, remaining_s: float) -> dict[str, Any] | None:
        """Returns the run options for the next attempt, or None if the server's clock must be read first."""
        if self.text is None and self._session.accepts(KEY_OPTION):
            now = self._session.server_time()
            if now is None:
                return None
            expires = int(now + min(remaining_s, MAX_LIFETIME_S)) + GRACE_S
            self._use(f"auto.{urandom(12).hex()}.{expires}", expires)
        return self._options

    def discard(self) -> bool:
        """Gives up a key that the server has refused, unless something depends on it."""
        if self.is_given or self.is_in_doubt or self.text is None:
            return False
        self.text, self._options = None, {}
        return True

    def _use(self, text: str, expires: int | None) -> None:
        self.text = text
        self._options = {KEY_OPTION: text} if expires is None else {KEY_OPTION: text, "idempotency_deadline": expires}
