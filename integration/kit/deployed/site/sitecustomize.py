"""Gives the Python driver the certificate and password of a deployment, where a test was written without them.

It also applies to the programs that a test starts. `DEPLOYED_LOGINS` names a directory with a file for each such port.
"""

import functools
import json
import os
from inspect import signature
from pathlib import Path


def supply_logins(directory):
    from rethinkdb import net

    plain = net.Connection.__init__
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

    net.Connection.__init__ = with_login


if __name__ == "sitecustomize" and "DEPLOYED_LOGINS" in os.environ:
    supply_logins(os.environ["DEPLOYED_LOGINS"])
