"""Gives the Python driver the certificate and password of a deployment, where a test was written without them.

It also applies to the programs that a test starts. `DEPLOYED_LOGINS` names a directory with a file for each such port.
"""

import functools
import json
import os
from inspect import signature
from pathlib import Path

PASSWORD = "the password of a deployment"


def supply_logins(directory):
    from rethinkdb import errors, net

    plain, plain_reconnect = net.Connection.__init__, net.Connection.reconnect
    parameters = signature(plain)

    @functools.wraps(plain)
    def with_login(*arguments, **options):
        call = parameters.bind(*arguments, **options)
        given = call.arguments
        if (file := Path(directory, str(given["port"]))).exists():
            login = json.loads(file.read_text())
            given["ssl"] = given["ssl"] or login["ssl"]
            given["host"] = "127.0.0.1" if given["host"] == "localhost" else given["host"]  # as in the certificate
            if given["user"] == "admin" and not (given["password"] or given["auth_key"]):
                given["password"], given["auth_key"] = login["password"], None
        plain(*call.args, **call.kwargs)

    def reconnect(conn, *arguments, **options):
        """A server that was restored from a deployment has its password, on a port that nobody has declared."""
        try:
            return plain_reconnect(conn, *arguments, **options)
        except errors.ReqlAuthError:
            if getattr(conn.handshake, "_password", None) != b"":
                raise
        conn._instance, conn.handshake._password = None, PASSWORD.encode()
        return plain_reconnect(conn, *arguments, **options)

    net.Connection.__init__, net.Connection.reconnect = with_login, reconnect


if __name__ == "sitecustomize" and "DEPLOYED_LOGINS" in os.environ:
    supply_logins(os.environ["DEPLOYED_LOGINS"])
