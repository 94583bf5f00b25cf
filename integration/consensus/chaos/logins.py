"""Clients that change a user through any member, and then try its credentials on their own member.

Each action has a new user, and gives up at the first unavailability, so the user's state is always known.
"""

import http.client
import json
import time
from contextlib import closing

from rethinkdb import errors, r

from integration.consensus.chaos.history import Unavailable, disconnect, dropping, is_unavailable, require
from integration.consensus.chaos.schema import NOTES, SECRETS, SYSTEM, succeed_if

USERS = SYSTEM.table("users")
OLD_CREDENTIAL = "no old credential works"
CURRENT_CREDENTIAL = "a login sees every acknowledged change"
CONFIRMED_FOR_S = 2.0
"""A member gives up on confirming a login only three seconds after it began, or after the last word from a leader."""


class User:
    def __init__(self, actor):
        self._actor = actor
        self.name = actor.new_name("user")

    def create(self, password, table):
        self._actor.write(USERS.insert({"id": self.name, "password": _cheap(password)}))
        self._actor.write(table.grant(self.name, {"read": True, "write": True}))

    def set_password(self, password):
        self._actor.write(USERS.get(self.name).update({"password": _cheap(password)}))

    def delete(self):
        self._actor.write(USERS.get(self.name).delete())

    def recreate(self):
        """Gives the name to someone who may read `secrets`."""
        self.delete()
        self.create("of the new owner", SECRETS)

    def connect(self, server, password):
        """Returns a connection, or None if the login is refused."""
        try:
            return server.connect(user=self.name, password=password)
        except errors.ReqlAuthError:
            return None

    def logs_in_by_driver(self, server, password):
        connection = self.connect(server, password)
        if connection is not None:
            disconnect(connection)
        return connection is not None

    def logs_in_by_web(self, server, password):
        with closing(http.client.HTTPConnection("127.0.0.1", server.http_port)) as web:
            body = json.dumps({"user": self.name, "password": password})
            try:
                web.request("POST", "/session", body, {"x-csrf-token": "none yet"})
                status = web.getresponse().status
            except http.client.HTTPException as error:
                raise Unavailable(repr(error)) from error
        succeed_if(status != 503, "the web port is not ready")
        require(status in (200, 401), "a web login is accepted or refused", status)
        return status == 200


def _cheap(password):
    return {"password": password, "iterations": 1}


def _confirmed_until_s(actor):
    """The time until which every login on the actor's member is certain to be confirmed by a leader."""
    asked_s = time.monotonic()
    return asked_s - actor.run(actor.home.own_row()["leader_heard_ms_ago"].default(0)) / 1000 + CONFIRMED_FOR_S


def _check_login(actor, change, logs_in, is_expected):
    until_s = _confirmed_until_s(actor)
    change()
    is_accepted = logs_in()
    succeed_if(time.monotonic() < until_s, "the login may be unconfirmed")
    require(is_accepted == is_expected, CURRENT_CREDENTIAL if is_expected else OLD_CREDENTIAL, "right after the change")


def _works(query, connection):
    try:
        query.run(connection)
    except Exception as error:
        if not is_unavailable(error) and not isinstance(error, errors.ReqlPermissionError):
            raise
        return False
    return True


def _change_passwords(actor, logs_in):
    user, home = User(actor), actor.home
    user.create("first", NOTES)
    _check_login(actor, lambda: user.set_password("second"), lambda: logs_in(user, home, "second"), is_expected=True)
    _check_login(actor, lambda: user.set_password("third"), lambda: logs_in(user, home, "second"), is_expected=False)
    _check_login(actor, user.delete, lambda: logs_in(user, home, "third"), is_expected=False)


def driver_login(actor):
    _change_passwords(actor, User.logs_in_by_driver)


def web_login(actor):
    _change_passwords(actor, User.logs_in_by_web)


def check_old_password(connection):
    """A member without a leader may accept an old password, but only for outdated reads."""
    if connection is not None:
        is_working = _works(NOTES.insert({}), connection) or _works(NOTES.count(), connection)
        disconnect(connection)
        require(not is_working, OLD_CREDENTIAL, "an old password opened a connection that reads or writes")


def check_former_owner(connection):
    outdated = r.table("secrets", read_mode="outdated")
    is_working = any(_works(query, connection) for query in (SECRETS.insert({}), SECRETS.get(1), outdated.get(1)))
    require(not is_working, OLD_CREDENTIAL, "the connection of a deleted user has the new owner's permissions")


def old_password(actor):
    user = User(actor)
    user.create("old", NOTES)
    user.set_password("new")
    check_old_password(user.connect(actor.home, "old"))
    user.delete()


def recreated_user(actor):
    user = User(actor)
    user.create("of the former owner", NOTES)
    connection = user.connect(actor.home, "of the former owner")
    succeed_if(connection is not None, "the member has no leader")
    with dropping(connection):
        user.recreate()
        check_former_owner(connection)
    user.delete()


ACTIONS = (driver_login, web_login, old_password, recreated_user)
