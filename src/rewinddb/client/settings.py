"""Reads a client's URL and arguments. What they leave out comes from the variables that `rewinddb branch run` sets."""

import os
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypedDict, Unpack
from urllib.parse import unquote

from rethinkdb.errors import ReqlDriverError

DEFAULT_PORT: Final = "28015"
DEFAULT_DEADLINE_S: Final = 30.0

# The login ends at the last @, so that no part of a password with @ or / is ever reported as a host.
_URL: Final = re.compile(
    r"rethinkdb://(?:(?P<user>[^:]*)(?::(?P<password>.*))?@)?(?P<hosts>[^/?#@]*)(?:/(?P<db>[\w-]*))?", re.DOTALL
)
_ADDRESS: Final = re.compile(r"(?:\[(?P<ipv6>[\w:.%]+)\]|(?P<name>(?:[\w-]{1,63}\.?)++))(?::(?P<port>[0-9]+))?")
_BAD_URL: Final = "The URL must have the form rethinkdb://[USER[:PASSWORD]@][HOST[:PORT],...][/DATABASE]."


class ClientOptions(TypedDict, total=False):
    """The keyword arguments of `Client` and `AsyncClient`. They take precedence over the URL."""

    user: str | None
    password: str | None
    db: str | None
    ca_file: str | os.PathLike[str] | None
    tls: ssl.SSLContext | None
    deadline: float


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True, slots=True)
class Settings:
    addresses: tuple[Address, ...]
    user: str
    password: str = field(repr=False)
    db: str | None
    tls: ssl.SSLContext | None
    deadline_s: float

    def __str__(self) -> str:
        """The URL, without the password."""
        return f"rethinkdb://{self.user}@{','.join(map(str, self.addresses))}/{self.db or ''}"


def read_settings(url: str | None, environment: Mapping[str, str], **options: Unpack[ClientOptions]) -> Settings:
    """Raises ReqlDriverError, whose text never quotes the URL."""
    if unknown := options.keys() - ClientOptions.__optional_keys__:
        raise TypeError(f"A client has no option {min(unknown)!r}.")
    parts = _URL.fullmatch("rethinkdb://" if url is None else url)
    if parts is None:
        raise ReqlDriverError(_BAD_URL)
    host = environment.get("RETHINKDB_HOSTNAME") or "localhost"
    port = environment.get("RETHINKDB_DRIVER_PORT") or DEFAULT_PORT
    addresses = tuple(map(_parse_address, parts["hosts"].split(","))) if parts["hosts"] else (_address(host, port),)
    if [(one.host, str(one.port)) for one in addresses] != [(host, port)]:
        environment = {}  # its password and certificate are those of another server

    user = options.get("user") or unquote(parts["user"] or "") or environment.get("RETHINKDB_USER") or "admin"
    if not user.isascii():
        raise ReqlDriverError("The Python client supports only ASCII user names.")
    password = options.get("password")
    if password is None and parts["password"] is not None:
        password = unquote(parts["password"])
    if password is None:
        password = environment.get(f"RETHINKDB_PASSWORD_{user}", environment.get("RETHINKDB_PASSWORD", ""))

    tls, ca_file = options.get("tls"), options.get("ca_file")
    if tls is not None and (ca_file is not None or not isinstance(tls, ssl.SSLContext)):
        raise ReqlDriverError("Give either `ca_file`, or an ssl.SSLContext as `tls`.")
    if ca_file is None and tls is None:
        ca_file = environment.get("REWINDDB_CLIENT_TLS_CERT") or None
    if ca_file is not None:
        tls = _trusting(ca_file)
    deadline_s = checked_deadline(options.get("deadline", DEFAULT_DEADLINE_S))
    return Settings(addresses, user, password, options.get("db") or parts["db"] or None, tls, deadline_s)


def checked_deadline(seconds: object) -> float:
    if not isinstance(seconds, int | float) or not seconds > 0:
        raise ReqlDriverError(f"`deadline` must be a positive number of seconds, not {seconds!r}.")
    return seconds


def _parse_address(text: str) -> Address:
    parts = _ADDRESS.fullmatch(text.strip())
    if parts is None:
        raise ReqlDriverError(_BAD_URL)
    return _address(parts["ipv6"] or parts["name"], parts["port"] or DEFAULT_PORT)


def _address(host: str, port: str) -> Address:
    if not (port.isdecimal() and 0 < int(port) < 1 << 16):
        raise ReqlDriverError("A port in the URL or in RETHINKDB_DRIVER_PORT must be a number from 1 to 65535.")
    return Address(host, int(port))


def _trusting(ca_file: str | os.PathLike[str]) -> ssl.SSLContext:
    """Unlike Python's default context, this accepts the many private certificates that lack a key identifier."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    try:
        context.load_verify_locations(ca_file)
    except OSError as error:
        raise ReqlDriverError(f"Cannot read trusted certificates from {os.fspath(ca_file)!r}: {error}") from None
    return context
