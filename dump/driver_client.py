"""Client connections through the official driver, with reconnects and with rows passed as raw JSON text.

The driver accepts a custom JSON encoder and decoder per query. The decoder here keeps the rows of a response as the
bytes that the server sent, and the encoder splices row texts into a query unchanged.

Invariant: only texts verified to be one JSON object each (`dump/formats/json_splitter`) are spliced into a query.
"""

import json
import logging
import re
import secrets
import socket
import ssl
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgspec
import orjson
from rethinkdb import RethinkDB, net
from rethinkdb.ast import ReQLEncoder
from rethinkdb.errors import ReqlAuthError, ReqlDriverError, ReqlError, ReqlPermissionError, ReqlTimeoutError
from rethinkdb.ql2_pb2 import VersionDummy

from rewinddb.dump.invalid_text import InvalidText
from rewinddb.model.errors import ToolFailed
from rewinddb.model.exact_bytes import compact_copy
from rewinddb.model.selection import SYSTEM_DATABASE, TableName
from rewinddb.operating_system.keepalive import enable_keepalive
from rewinddb.operating_system.tls_client import client_context

log = logging.getLogger("rewinddb.dump")
r = RethinkDB()
logging.getLogger("rethinkdb.logger").addHandler(logging.NullHandler())  # or it also prints what it raises
RAW_FORMATS = {"time_format": "raw", "binary_format": "raw"}
MAX_ATTEMPTS = 5
RECONNECT_TIMEOUT_S = 30.0
_RECONNECT_INTERVAL_S = 0.2
PLACEHOLDER = f"put-in-{secrets.token_hex(16)}"
_PARTIAL, _SEQUENCE, _ATOM = 3, 2, 1
CONNECT_TIMEOUT_S = 2.5  # for connecting and logging in; the longer timeout applies if the server is only busy
BUSY_CONNECT_TIMEOUT_S = 20.0
HANDSHAKE_PROBE_TIMEOUT_S = 1.0
HANDSHAKE_MAGIC = VersionDummy.Version.V1_0.to_bytes(4, "little")
HANDSHAKE_PROBE = HANDSHAKE_MAGIC + b" / HTTP/1.1\r\n\r\n"  # a web port responds only to a complete request
# What the driver raises when the peer does not speak the driver protocol.
PROTOCOL_ERRORS = (json.JSONDecodeError, UnicodeDecodeError, AttributeError, KeyError)
CONNECTION_ERRORS = (ReqlDriverError, ReqlTimeoutError)


@dataclass(frozen=True)
class ConnectionParams:
    """Connection parameters of a server. `tls_cert` is a file of trusted certificates and enables TLS.

    `password_source` and `tls_source` name the flag or variable that supplied each, for errors.
    """

    host: str = "localhost"
    port: int = 28015
    user: str = "admin"
    password: str | None = None
    tls_cert: str | None = None
    password_source: str = field(default="", compare=False)
    tls_source: str = field(default="", compare=False)

    def connect(self) -> Any:
        """Opens a connection with the official driver, which fails if the server's host vanishes. Raises ToolFailed."""
        connection = self._log_in()
        enable_keepalive(get_socket(connection))
        return connection

    def _log_in(self) -> Any:
        tls = {"ca_certs": self.tls_cert} if self.tls_cert else None
        if not self.user.isascii():
            raise ToolFailed(
                f"The Python driver cannot log in as {self.user!r}: it supports only ASCII user names.",
                "Use another user.",
            )
        # The driver encodes passwords as Latin-1 but the server expects UTF-8, so pass the UTF-8 bytes as Latin-1.
        password = None if self.password is None else self.password.encode("utf-8").decode("latin-1")
        connect = partial(r.connect, host=self.host, port=self.port, user=self.user, password=password, ssl=tls)
        try:
            try:
                return connect(timeout=CONNECT_TIMEOUT_S)
            except ReqlDriverError as error:
                if not _is_timeout(error) or not self._may_be_driver_port():
                    raise
                return connect(timeout=BUSY_CONNECT_TIMEOUT_S)
        except ReqlError as error:
            hint = ""
            cause = error.__cause__ or error.__context__
            if isinstance(error, ReqlAuthError):
                hint = "Check --user, and give the password with --password or --password-file."
                if self.password is not None and self.password != self.password.strip():  # as `echo` writes on Windows
                    hint = "The password that was given begins or ends with white space. " + hint
                if self.password_source:
                    hint = f"The password came from {self.password_source}. {hint}"
            elif isinstance(cause, ConnectionRefusedError):
                hint = "No server is listening there; check --connect HOST:PORT. If one is starting, see its log."
            elif isinstance(error, ReqlTimeoutError) or type(cause) in PROTOCOL_ERRORS:
                raise ServerUnreachable(
                    f"Unable to connect to server: {self.host}:{self.port} does not respond like a driver port.",
                    "A server prints its ports when it starts; the driver port is 28015 by default." + self._tls_origin,
                ) from error
            elif tls is None and "closed" in error.message:
                hint = "It may not be the driver port. If the server uses TLS, give --tls-cert."
            elif "WRONG_VERSION_NUMBER" in error.message:
                remedy = f"unset {self.tls_source[1:]}" if self.tls_source.startswith("$") else "leave out --tls-cert"
                hint = f"The server does not use TLS on that port: {remedy}.{self._tls_origin}"
            elif self.tls_cert:
                problem = "" if _has_certificates(self.tls_cert) else " It has no certificate in the PEM format."
                hint = (self._tls_origin + problem).strip()
            failed = ToolFailed if isinstance(error, ReqlAuthError) else ServerUnreachable
            raise failed(f"Unable to connect to server: {error.message.rstrip('.')}.", hint) from error

    @property
    def _tls_origin(self) -> str:
        source = self.tls_source and f", from {self.tls_source}"
        return f" The file of trusted certificates was {self.tls_cert}{source}." if self.tls_cert else ""

    def _may_be_driver_port(self) -> bool:
        """Whether the port answers the driver handshake, as a busy server does before it checks the password.

        Silence does not rule the port out: the server may be stalled, or a branch may still be starting.
        """
        try:
            with socket.create_connection((self.host, self.port), HANDSHAKE_PROBE_TIMEOUT_S) as plain:
                context = client_context(self.tls_cert) if self.tls_cert else None
                try:
                    with context.wrap_socket(plain, server_hostname=self.host) if context else plain as stream:
                        stream.sendall(HANDSHAKE_PROBE)
                        return stream.recv(1) == b"{"
                except TimeoutError:
                    text = "%s:%d does not respond and may not be a driver port. Waiting up to %.0f seconds."
                    log.warning(text, self.host, self.port, BUSY_CONNECT_TIMEOUT_S)
                    return True
        except OSError:
            return False


def _has_certificates(file: str) -> bool:
    try:
        client_context(file)
    except OSError:
        return False
    return True


def _is_timeout(error: ReqlError) -> bool:
    """The driver reports a timeout of the TLS handshake, or between two reads over TLS, as a general failure."""
    cause = error.__context__
    while cause is not None:
        if isinstance(cause, ssl.SSLWantReadError):
            return True
        cause = cause.__context__
    return isinstance(error, ReqlTimeoutError) or "handshake operation timed out" in error.message


class ServerUnreachable(ToolFailed):
    """The server is unreachable. A retry may succeed."""


class PermissionDenied(ToolFailed):
    """The user lacks a permission that a query needs."""


class DriverSession:
    """A connection for one thread that reconnects when it is lost.

    A server that goes away while in use has RECONNECT_TIMEOUT_S to return, which allows for a restart.

    Args:
        options: run options for every query.
        retry_first_connect: another session has already reached the server, so the first connection is retried too.
    """

    def __init__(
        self, target: ConnectionParams, options: dict[str, Any] | None = None, *, retry_first_connect: bool = False
    ) -> None:
        self.target = target
        self.options = options or {}
        self._connection: Any = None
        self._was_connected = retry_first_connect

    @property
    def connection(self) -> Any:
        if self._connection is None or not self._connection.is_open():
            self._connection = self._reconnect() if self._was_connected else self.target.connect()
            self._was_connected = True
        return self._connection

    def _reconnect(self) -> Any:
        deadline_s = time.monotonic() + RECONNECT_TIMEOUT_S
        while True:
            try:
                return self.target.connect()
            except ServerUnreachable:
                if time.monotonic() > deadline_s:
                    raise
            time.sleep(_RECONNECT_INTERVAL_S)

    def run(self, action: str, query: Any, **options: Any) -> Any:
        """Runs an idempotent query and returns its result, with a stream as a list.

        After a lost connection the query is retried. Raises ToolFailed, whose message names `action`.
        """
        for attempt in range(MAX_ATTEMPTS):
            try:
                result = query.run(self.connection, **self.options, **options)
                return result if isinstance(result, list | dict | str | int | float | None) else list(result)
            except CONNECTION_ERRORS as error:
                self.close()
                if attempt == MAX_ATTEMPTS - 1:
                    raise ToolFailed(f"Connection error during '{action or 'the query'}': {error.message}") from error
            except UnicodeDecodeError as error:
                self.close()
                raise InvalidText(f"{action or 'The query'}: the response has text that is not UTF-8.") from error
            except ReqlError as error:
                failed = PermissionDenied if isinstance(error, ReqlPermissionError) else ToolFailed
                raise failed(f"{action}: {error.message}" if action else error.message) from error
        raise AssertionError("unreachable")

    def close(self) -> None:
        if self._connection is not None:
            connection, self._connection = self._connection, None
            connection.close(noreply_wait=False)


def abort_connection(connection: Any) -> None:
    """Shuts down a connection that another thread is reading, which then gets an error."""
    with suppress(OSError, AttributeError):  # already closed
        get_socket(connection).shutdown(socket.SHUT_RDWR)


def get_socket(connection: Any) -> Any:
    return connection._instance._socket._socket


class _Envelope(msgspec.Struct):
    t: int
    r: list[msgspec.Raw]


class _InvalidResponse(str):
    """A response that is not UTF-8, with one character for each byte."""

    __slots__ = ()


class _ResponseBody:
    """Replaces the bytes of a response, which the driver would decode strictly before any decoder sees them."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def decode(self, encoding: str) -> str:
        try:
            return self._data.decode(encoding)
        except UnicodeDecodeError:
            return _InvalidResponse(self._data, "latin-1")


@contextmanager
def _passing_invalid_text(connection: Any) -> Iterator[None]:
    """Afterwards the connection decodes strictly again, except for late responses to cursors that were closed."""
    is_reading = True

    def receive(length: int, deadline: float | None) -> Any:
        data = net.SocketWrapper.recvall(instance._socket, length, deadline)
        if (header := instance._header_in_progress) is None:
            return data
        cursor = instance._cursor_cache.get(int.from_bytes(header[:8], "little"))
        return _ResponseBody(data) if is_reading or (cursor is not None and cursor.error is not None) else data

    with suppress(AttributeError):  # it is closed, which the query reports
        instance = connection._instance
        instance._socket.recvall = receive
    try:
        yield
    finally:
        is_reading = False


def _refuse_invalid_text(rows: list[bytes]) -> list[bytes]:
    raise InvalidText("The server sent a row with text that is not UTF-8.", "`rewinddb export` names such rows.")


class _RawRowDecoder:
    """A decoder for the driver that leaves the rows of a stream as bytes."""

    _decoder = msgspec.json.Decoder(_Envelope)

    def __init__(self, repair: Callable[[list[bytes]], list[bytes]], options: Any = None) -> None:
        """The driver passes the query's options to every decoder."""
        self._repair = repair

    def decode(self, text: str) -> dict[str, Any]:
        response = self._decoder.decode(str(text))
        if response.t in (_PARTIAL, _SEQUENCE):
            rows = [bytes(row) for row in response.r]
            if isinstance(text, _InvalidResponse):
                rows = self._repair([row.decode().encode("latin-1") for row in rows])
            return {"t": response.t, "r": rows}
        if response.t == _ATOM and isinstance(text, _InvalidResponse):
            raise InvalidText("The server sent a value with text that is not UTF-8.")
        whole: dict[str, Any] = orjson.loads(str(text))
        return whole


def read_rows(
    connection: Any,
    query: Any,
    options: dict[str, Any],
    repair: Callable[[list[bytes]], list[bytes]] = _refuse_invalid_text,
) -> Generator[list[bytes]]:
    """Yields the rows of a stream as JSON texts, in the server's batches. Raises the driver's errors.

    A batch that is not UTF-8 goes through `repair`, which may raise InvalidText.
    """
    with _passing_invalid_text(connection):
        cursor = query.run(connection, json_decoder=partial(_RawRowDecoder, repair), **RAW_FORMATS, **options)
        yield from _batches(cursor)


def _batches(cursor: Any) -> Iterator[list[bytes]]:
    if isinstance(cursor, list):
        yield [compact_copy(orjson.dumps(row)) for row in cursor]
        return
    try:
        while True:
            try:
                batch = [next(cursor), *cursor.items]
            except StopIteration:
                return
            cursor.items.clear()
            yield batch
    finally:
        with suppress(*CONNECTION_ERRORS):  # the cursor has ended with its connection
            cursor.close()


def run_with_rows(connection: Any, make_query: Callable[[str], Any], rows: Sequence[bytes], **options: Any) -> Any:
    """Runs `make_query(placeholder)` with `placeholder` replaced by an array of the rows. Raises the driver's errors.

    Each row is sent as a literal, `[1, row]`, which RethinkDB accepts unchanged, nested arrays included. The driver
    would wrap each of those in a term.
    """
    literals = (b"[2,[[1,%b]]]" % b"],[1,".join(rows)).decode() if rows else "[2,[]]"
    return make_query(PLACEHOLDER).run(connection, **substitute_placeholder(literals), **options)


def substitute_placeholder(term: str) -> dict[str, Any]:
    """Returns the run option that replaces PLACEHOLDER in a query with the JSON text `term`."""

    class Splice(ReQLEncoder):  # type: ignore[misc]
        def encode(self, message: Any) -> str:
            text: str = super().encode(message)
            return text.replace(f'"{PLACEHOLDER}"', term, 1)

    return {"json_encoder": Splice}


def table_configs(session: DriverSession, *fields: str) -> dict[TableName, dict[str, Any]]:
    """Lists the server's tables, each with those of these fields of `table_config` that it has, in raw format."""
    query = r.db(SYSTEM_DATABASE).table("table_config").pluck("db", "name", *fields)
    return {TableName(row["db"], row["name"]): row for row in session.run("list tables", query, **RAW_FORMATS)}


def server_version(session: DriverSession) -> tuple[str, tuple[int, ...]]:
    """Returns the server's version as text and as numbers. Raises ToolFailed if it is not recognized."""
    query = r.db("rethinkdb").table("server_status")[0]["process"]["version"]
    try:
        text = session.run("get server version", query)
    except PermissionDenied as error:
        error.hint = "This command needs `read` on `rethinkdb.server_status` and `rethinkdb.table_config`."
        raise
    found = re.match(r"(rethinkdb|rebirthdb|rewinddb) (\d+)\.(\d+)\.(\d+)", str(text))
    if found is None:
        raise ToolFailed(f"invalid version string format: {text}")
    return str(text), tuple(int(number) for number in found.groups()[1:])


def is_rewinddb(session: DriverSession) -> bool:
    return "RewindDB" in server_version(session)[0]
