"""Binds each connection to the user that logged in, against a catalog that is known to be current.

Invariant: a login first waits until this process has applied every change acknowledged before it began. If no leader
confirms that, the login is *unconfirmed*, and valid only while its password is unchanged. That is checked whenever
this process applies a change of the user, and by the member that runs a forwarded query. Every read or write other
than an outdated one passes one of these checks, so an old password gains nothing else.

A member that has not reached a leader since it started may have missed any number of changes. It admits only `admin`.
"""

from collections.abc import Callable
from typing import Final, Protocol
from weakref import WeakValueDictionary

from rewinddb.model.users import Login, User
from rewinddb.reql.context.permissions import ADMIN

OnConfirmed = Callable[[bool], object]
"""Called once, with whether the catalog has every change that was acknowledged before the request."""


def login_revoked(user: str) -> str:
    """The error for the queries of a login that is no longer valid."""
    return f"The user `{user}` was deleted, or its password had changed before this login. Log in again."


class CatalogConfirmation(Protocol):
    """Brings the catalog of this process up to date."""

    def is_current(self) -> bool:
        """Whether it has every acknowledged change, as far as that is known without waiting."""

    def confirm(self, done: OnConfirmed) -> None:
        """Waits for a limited time. May call `done` before it returns."""

    def has_known_leader(self) -> bool:
        """Whether the server has been in contact with a leader since it started."""


class _AlwaysCurrent:
    def is_current(self) -> bool:
        return True

    def confirm(self, done: OnConfirmed) -> None:
        done(True)  # noqa: FBT003

    def has_known_leader(self) -> bool:
        return True


ALWAYS_CURRENT: Final[CatalogConfirmation] = _AlwaysCurrent()


class Logins:
    """The logins of one process. `user_of` returns a user's applied document, or None."""

    def __init__(
        self,
        user_of: Callable[[str], User | None] = lambda user: None,
        confirmation: CatalogConfirmation = ALWAYS_CURRENT,
    ) -> None:
        self.user_of = user_of
        self.is_current = confirmation.is_current
        self.confirm = confirmation.confirm
        self._has_known_leader = confirmation.has_known_leader
        self._unconfirmed: WeakValueDictionary[int, Login] = WeakValueDictionary()  # by identity
        self._is_confirming = False

    def refusal(self, name: str) -> str | None:
        """Returns why a user's password cannot be checked now, or None."""
        if name == ADMIN or self._has_known_leader():
            return None
        return "This server has not reached a leader since it started, so only `admin` can log in. Try another server."

    def create(self, name: str, is_confirmed: bool) -> Login:
        """Returns a login as the user that the catalog has now."""
        user = self.user_of(name)
        if user is None:  # authenticated by an upstream server
            return Login(name)
        return Login(name, None if name == ADMIN else user.incarnation, None if is_confirmed else user.stored_key)

    def admit(self, login: Login) -> bool:
        """Whether a session may start with a login that was created earlier, or in another process."""
        if login.unconfirmed_key is not None:
            self._unconfirmed[id(login)] = login
        return login.matches(self.user_of(login.user))

    def tick(self) -> None:
        """Tries to confirm the unconfirmed logins. Must be called periodically."""
        if not self._unconfirmed or self._is_confirming:
            return
        logins = list(self._unconfirmed.values())

        def confirmed(is_confirmed: bool) -> None:
            self._is_confirming = False
            for login in logins if is_confirmed else ():
                del self._unconfirmed[id(login)]
                if login.matches(self.user_of(login.user)):
                    login.unconfirmed_key = None

        self._is_confirming = True
        self.confirm(confirmed)
