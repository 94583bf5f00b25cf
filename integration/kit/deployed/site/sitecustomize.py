"""Gives the Python driver the certificate and password of a deployment, where a test was written without them.

It also applies to the programs that a test starts. `DEPLOYED_LOGINS` names a directory with a file for each such port.
"""

import copy
import functools
import json
import os
import sys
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
            given["host"] = _certified(given["host"])
            if given["user"] == "admin" and not (given["password"] or given["auth_key"]):
                given["password"], given["auth_key"] = login["password"], None
            _supply_certificate_to_probe(directory)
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


def _supply_certificate_to_probe(directory):
    """Makes a command use TLS when it probes the port after a slow login, which it does without the driver.

    In plain text, the server would close the probe, and the command would report that this is not a driver port.
    The module is not imported here, because that would hide a missing `import rewinddb` in a program under test.
    """
    client = sys.modules.get("rewinddb.dump.driver_client")
    if client is None or hasattr(plain := client.ConnectionParams._may_be_driver_port, "__wrapped__"):
        return

    @functools.wraps(plain)
    def with_certificate(params):
        if not params.tls_cert and (file := Path(directory, str(params.port))).exists():
            certificate = json.loads(file.read_text())["ssl"]["ca_certs"]
            params = copy.replace(params, host=_certified(params.host), tls_cert=certificate)
        return plain(params)

    client.ConnectionParams._may_be_driver_port = with_certificate


def _certified(host):
    """Returns the name that the certificate has for this host."""
    return "127.0.0.1" if host == "localhost" else host


if __name__ == "sitecustomize" and "DEPLOYED_LOGINS" in os.environ:
    supply_logins(os.environ["DEPLOYED_LOGINS"])
