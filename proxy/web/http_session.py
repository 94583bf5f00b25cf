"""The /session route for browsers: current user, login and logout.

    GET    /session    {"user", "needs_login", "token", "server", "environment"}; user: null before the login
    POST   /session    {"user", "password"} -> the same, and a cookie
    DELETE /session    the session ends

The cookie is HttpOnly and SameSite=Strict. Its name includes the port: cookies are not scoped by port, and two servers
on one machine must not log out each other's users.
"""

from typing import Any, Final

import msgspec
import orjson
from twisted.internet import defer
from twisted.web import server

from rewinddb.proxy.web.http_responses import fail_request, finish_request
from rewinddb.proxy.web.request_origin import RequestOrigin, header
from rewinddb.proxy.web.web_login import SESSION_IDLE_TIMEOUT_S, HttpError, RequestCredentials, WebLogin
from rewinddb.reql.context.permissions import ADMIN

SESSION_PATH: Final = b"/session"
TOKEN_HEADER: Final = "x-csrf-token"


class SessionState(msgspec.Struct, frozen=True, kw_only=True):
    """The response of /session. `token` is the CSRF token, or "" without a login."""

    user: str | None
    needs_login: bool
    token: str
    server: str | None
    environment: str


def _cookie_name(request: Any) -> bytes:
    return b"rewinddb_%d" % request.getHost().port


def session_key(request: Any) -> str | None:
    """Returns the session key from the request's cookie, if any."""
    key = request.getCookie(_cookie_name(request))
    return None if key is None else key.decode("latin-1")


class SessionResource:
    """Handles same-origin requests to SESSION_PATH.

    Args:
        name: The server's name.
        environment: The server's environment label.
        path: The console's URL prefix.
    """

    def __init__(self, login: WebLogin, name: str, environment: str = "", path: str = "") -> None:
        self._path = path or "/"
        self._login = login
        self._name = name
        self._environment = environment

    def render(self, request: Any, origin: RequestOrigin) -> Any:
        """Returns the response body, or NOT_DONE_YET. Raises HttpError."""
        if request.method in (b"GET", b"HEAD"):
            return self._describe(request, origin, session_key(request))
        if header(request, TOKEN_HEADER) is None:  # a cross-site request cannot set this header
            raise HttpError(403, f"The request has no {TOKEN_HEADER} header.")
        if request.method == b"DELETE":
            return self._log_out(request, origin)
        if request.method != b"POST":
            raise HttpError(405, "Only GET, POST and DELETE are allowed here.")
        user, password = _credentials(request.content.read())
        checked = self._login.check(origin, user, password.encode("utf-8", "surrogatepass"))
        if not isinstance(checked, defer.Deferred):
            return self._log_in(checked, request, origin)
        checked.addCallback(self._log_in, request, origin)
        checked.addCallbacks(lambda body: finish_request(request, body), fail_request, errbackArgs=(request,))
        return server.NOT_DONE_YET

    def _log_in(self, user: str, request: Any, origin: RequestOrigin) -> bytes:
        self._login.sessions.close(session_key(request))
        key = self._login.sessions.open(user)
        self._set_cookie(request, origin, key, int(SESSION_IDLE_TIMEOUT_S))
        return self._describe(request, origin, key)

    def _log_out(self, request: Any, origin: RequestOrigin) -> bytes:
        key = session_key(request)
        if self._login.sessions.find(key) is not None:
            self._login.user(RequestCredentials(origin, None, key, header(request, TOKEN_HEADER), may_change=True))
        self._login.sessions.close(key)
        self._set_cookie(request, origin, "", 0)
        return self._describe(request, origin, None)

    def _set_cookie(self, request: Any, origin: RequestOrigin, key: str, seconds: int) -> None:
        request.addCookie(
            _cookie_name(request),
            key,
            max_age=str(seconds),
            path=self._path,
            secure=origin.is_secure,
            httpOnly=True,
            sameSite="strict",
        )

    def _describe(self, request: Any, origin: RequestOrigin, key: str | None) -> bytes:
        session = self._login.sessions.find(key)
        needs_login = self._login.needs_login(origin)
        user = session.user if session is not None else None if needs_login else ADMIN
        request.setHeader("content-type", "application/json")
        state = SessionState(
            user=user,
            needs_login=needs_login,
            token="" if session is None else session.token,
            server=None if user is None else self._name,
            environment="" if user is None else self._environment,
        )
        return msgspec.json.encode(state)


def _credentials(body: bytes) -> tuple[str, str]:
    try:
        given = orjson.loads(body)
        user, password = given["user"], given["password"]
    except ValueError, KeyError, TypeError:
        user = password = None
    if not isinstance(user, str) or not isinstance(password, str) or not user:
        raise HttpError(400, 'Expected a JSON body of the form {"user": ..., "password": ...}.')
    return user, password
