"""Has OpenSSL encrypt and decrypt single records of an established TLS session.

pyOpenSSL's methods check their arguments and allocate a buffer for each call, which costs more than the encryption, and
as much as a whole point get. `DirectRecords` makes the same four calls of OpenSSL without them. It needs private
attributes for that, so it is used only while they exist: a library for security should need no upper bound.
"""

from __future__ import annotations

from typing import Any, Final

from OpenSSL import SSL

HEADER_BYTES: Final = 5  # of a record: its type, the version, and the length of its body
MAX_PLAIN_BYTES: Final = 1 << 14
MAX_OUTPUT_BYTES: Final = 4 * MAX_PLAIN_BYTES  # a peer may ask for smaller records, each with its own overhead


class Records:
    """Uses pyOpenSSL's documented methods. Both methods raise its errors."""

    __slots__ = ("_session",)

    def __init__(self, session: SSL.Connection) -> None:
        self._session = session

    def decrypt(self, record: bytes) -> bytes:
        """Returns the application data of one whole record. Raises SSL.WantReadError for a record without any."""
        self._session.bio_write(record)
        return self._session.recv(MAX_PLAIN_BYTES)

    def encrypt(self, data: bytes) -> bytes:
        """Returns what to send for `data`, which has 1 to MAX_PLAIN_BYTES bytes."""
        self._session.sendall(data)
        return self._session.bio_read(MAX_OUTPUT_BYTES)


class DirectRecords(Records):
    """Leaves every unusual outcome to the documented methods. All sessions share a buffer, and so one thread."""

    __slots__ = ("_input", "_output", "_ssl")

    def __init__(self, session: Any) -> None:
        super().__init__(session)
        self._ssl, self._input, self._output = session._ssl, session._into_ssl, session._from_ssl

    def decrypt(self, record: bytes) -> bytes:
        if _bio_write(self._input, record, len(record)) <= 0:
            return super().decrypt(record)
        size = _ssl_read(self._ssl, _buffer, MAX_PLAIN_BYTES)
        return _content[:size] if size > 0 else self._session.recv(MAX_PLAIN_BYTES)

    def encrypt(self, data: bytes) -> bytes:
        if (done := _ssl_write(self._ssl, data, len(data))) < len(data):
            return super().encrypt(data[max(done, 0) :])
        size = _bio_read(self._output, _buffer, MAX_OUTPUT_BYTES)
        return _content[:size] if size > 0 else self._session.bio_read(MAX_OUTPUT_BYTES)


try:
    from OpenSSL._util import ffi, lib

    _bio_read, _bio_write, _ssl_read, _ssl_write = lib.BIO_read, lib.BIO_write, lib.SSL_read, lib.SSL_write
    _buffer = ffi.new("char[]", MAX_OUTPUT_BYTES)
    _content: bytes = ffi.buffer(_buffer)
except (ImportError, AttributeError):
    _HAS_BINDINGS = False
else:
    _HAS_BINDINGS = True


def records_of(session: SSL.Connection) -> Records:
    """Returns the fastest implementation that the installed pyOpenSSL allows."""
    is_direct = _HAS_BINDINGS and all(hasattr(session, name) for name in ("_ssl", "_into_ssl", "_from_ssl"))
    return DirectRecords(session) if is_direct else Records(session)
