"""Limits the certificate that `branch run` exports to the branch and its server. One that the user sets has no limit.

A private variable lists the exports of nested runs, innermost first, each with the value that it has replaced.
"""

import json
import os
from collections.abc import Mapping
from typing import Final

TLS_CERT_VARIABLE: Final = "REWINDDB_CLIENT_TLS_CERT"
_EXPORTS_VARIABLE: Final = "_REWINDDB_TLS_EXPORTS"


def export_certificate(file: str, hosts: list[str], ports: list[int], environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables to add to `environment`, so that commands use `file` for these hosts and ports."""
    export = [file, hosts, ports, environment.get(TLS_CERT_VARIABLE, "")]
    outer = json.loads(environment.get(_EXPORTS_VARIABLE) or "[]")
    return {TLS_CERT_VARIABLE: file, _EXPORTS_VARIABLE: json.dumps([export, *outer])}


def certificate_for(host: str, port: int) -> str:
    """Returns the file that the environment names for a server, or an empty string."""
    value = os.environ.get(TLS_CERT_VARIABLE, "")
    for file, hosts, ports, replaced in json.loads(os.environ.get(_EXPORTS_VARIABLE) or "[]"):
        if value != file or (port in ports and any(one == host or _addresses(one) & _addresses(host) for one in hosts)):
            break
        value = replaced
    return value


def _addresses(host: str) -> set[object]:
    import socket  # slow to import

    try:
        return {address[0] for *_, address in socket.getaddrinfo(host, None)}
    except OSError, UnicodeError:
        return set()  # the connection reports it
