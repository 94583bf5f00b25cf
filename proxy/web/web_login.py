"""Authentication for the HTTP port: host and origin checks, HTTP Basic, and browser sessions.

Programs log in with HTTP Basic, browsers with a session cookie. A session starts with a database user's password, and
ends on logout, on a password change or after an idle timeout.

Against cross-site request forgery, a request that relies on the cookie and may change data must also carry the
session's token, which only the console page knows.
"""

import base64
import binascii
import hmac
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from msgspec import Struct
from twisted.internet import defer, threads

from rewinddb.model.clocks import MonotonicClock
from rewinddb.proxy.clients import Clients
from rewinddb.proxy.handshake import MAX_LOGIN_DELAY_S
from rewinddb.proxy.web.request_origin import BadHost, CrossSiteRequest, RequestOrigin, request_origin
from rewinddb.reql.context.permissions import ADMIN

SESSION_IDLE_TIMEOUT_S: Final = 12 * 3600.0  # session idle timeout
MAX_SESSIONS: Final = 1000
_KEY_BYTES: Final = 24


class HttpError(Exception):
    """A request is refused: an HTTP status and a line of text."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status
        self.text = text


@dataclass(slots=True)
class WebSession:
    """A browser session. `token` is the CSRF token; `credential` is the user's credential at login."""

    user: str
    token: str
    credential: object
    used_s: float


class WebSessions:
    """All sessions by their secret keys."""

    def __init__(
        self, credential: Callable[[str], object], random_bytes: Callable[[int], bytes], seconds: MonotonicClock
    ) -> None:
        self._credential = credential
        self._random_bytes = random_bytes
        self._seconds = seconds
        self._by_key: dict[str, WebSession] = {}

    def open(self, user: str) -> str:
        """Opens a session for an authenticated user and returns its key."""
        self._evict()
        key = self._secret()
        self._by_key[key] = WebSession(user, self._secret(), self._credential(user), self._seconds())
        return key

    def find(self, key: str | None) -> WebSession | None:
        """The session with this key, unless it has ended."""
        session = self._by_key.get(key or "")
        if session is None:
            return None
        now_s = self._seconds()
        if now_s - session.used_s > SESSION_IDLE_TIMEOUT_S or self._credential(session.user) != session.credential:
            self.close(key)
            return None
        session.used_s = now_s
        return session

    def close(self, key: str | None) -> None:
        """Ends a session."""
        self._by_key.pop(key or "", None)

    def _evict(self) -> None:
        """Drops expired sessions. At the limit, evicts the least recently used of the user with the most."""
        oldest_s = self._seconds() - SESSION_IDLE_TIMEOUT_S
        for key in [key for key, session in self._by_key.items() if session.used_s < oldest_s]:
            del self._by_key[key]
        if len(self._by_key) >= MAX_SESSIONS:
            [(user, _)] = Counter(session.user for session in self._by_key.values()).most_common(1)
            own = (key for key, session in self._by_key.items() if session.user == user)
            del self._by_key[min(own, key=lambda key: self._by_key[key].used_s)]

    def _secret(self) -> str:
        return base64.urlsafe_b64encode(self._random_bytes(_KEY_BYTES)).decode()


class RequestCredentials(Struct, frozen=True):
    """The origin and credentials of a request. Absent credentials are None."""

    origin: RequestOrigin
    authorization: str | None
    session_key: str | None
    token: str | None
    may_change: bool


class WebLogin:
    """Authenticates HTTP requests.

    Args:
        own_names: This machine's host names besides `localhost`, in lower case.
        is_public: Whether the port is open to other machines.
        configured_names: The names in the `http.hosts` setting, in lower case.
    """

    def __init__(
        self,
        clients: Clients,
        own_names: frozenset[str],
        is_public: bool,
        configured_names: frozenset[str] = frozenset(),
    ) -> None:
        self._login = clients.login
        self._password_refusal = clients.logins.refusal
        self._timers = clients.timers
        self._own_names = own_names | {"localhost"}
        self._configured_names = configured_names
        self._is_public = is_public
        self.sessions = WebSessions(clients.login.verifier, clients.random_bytes, clients.seconds)

    def origin(self, request: Any) -> RequestOrigin:
        """Determines a request's origin. Raises HttpError for a bad host or a cross-site request."""
        try:
            return request_origin(request, self._own_names, self._configured_names)
        except BadHost as error:
            raise HttpError(400, str(error)) from None
        except CrossSiteRequest as error:
            raise HttpError(403, str(error)) from None

    def needs_login(self, origin: RequestOrigin) -> bool:
        """Whether a request must authenticate. Direct local requests need not while `admin` has no password."""
        return self._is_public or not origin.is_direct or self._login.needs_password()

    def user(self, request: RequestCredentials) -> Any:
        """Returns the user that the request runs as, or a Deferred of it. Raises HttpError."""
        session = None if request.authorization is not None else self.sessions.find(request.session_key)
        if session is not None:
            if request.may_change and not hmac.compare_digest(session.token.encode(), (request.token or "").encode()):
                raise HttpError(403, "The request lacks its session's CSRF token. Reload the page.")
            return session.user
        if not self.needs_login(request.origin):
            return ADMIN
        if request.authorization is None and not request.origin.has_own_name and not self._login.needs_password():
            raise _unknown_host_error()
        return self.check(request.origin, *_parse_basic_auth(request.authorization))

    def check(self, origin: RequestOrigin, user: str, password: bytes) -> Any:
        """Verifies a password, with throttling. Returns the user or a Deferred of it. Raises HttpError."""
        if not password:  # with a password, the host name and route do not matter
            if not origin.has_own_name:
                raise _unknown_host_error()
            if origin.is_proxied and user == ADMIN:
                raise HttpError(403, "Set a password for `admin` before logging in through a proxy.")
        if (refusal := self._password_refusal(user)) is not None:
            raise HttpError(503, refusal)
        address = origin.address
        refusal = self._login.refusal(address, user, MAX_LOGIN_DELAY_S)
        if refusal is not None:
            raise HttpError(429, refusal)
        wait_s = self._login.queue_attempt(address, user)
        if wait_s <= 0.0:
            return self._check(address, user, password)
        waiting: defer.Deferred[None] = defer.Deferred()
        self._timers.callLater(wait_s, waiting.callback, None)
        return waiting.addCallback(lambda _: self._check(address, user, password))

    def _check(self, address: str, user: str, password: bytes) -> Any:
        if self._login.is_cheap_to_verify(user):
            return self._on_password_checked(self._login.verify_key(user, password), address, user)
        credential = self._login.verifier(user)
        checking = threads.deferToThread(self._login.verify_key, user, password)
        checking.addCallback(lambda is_valid: is_valid and self._login.verifier(user) == credential)  # still the same
        return checking.addCallback(self._on_password_checked, address, user)

    def _on_password_checked(self, is_valid: bool, address: str, user: str) -> str:
        self._login.record_attempt(address, user, is_valid)
        if not is_valid:
            raise HttpError(401, "Wrong user or password.")
        return user


def _unknown_host_error() -> HttpError:
    return HttpError(421, "Unknown host name. Add it to the setting `http.hosts`, or set a password for `admin`.")


def _parse_basic_auth(authorization: str | None) -> tuple[str, bytes]:
    """(user, password) of an Authorization header."""
    scheme, _, encoded = (authorization or "").partition(" ")
    try:
        user, colon, password = base64.b64decode(encoded.strip(), validate=True).partition(b":")
        name = user.decode()
    except binascii.Error, ValueError:
        raise HttpError(401, "Log in with a user and password.") from None
    if scheme.lower() != "basic" or not colon or not name:
        raise HttpError(401, "Log in with a user and password.")
    return name, password
