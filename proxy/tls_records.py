"""Has OpenSSL encrypt and decrypt single records of an established TLS session.

pyOpenSSL's methods check their arguments and allocate a buffer for each call. For a request of 200 bytes and its
response they take 5 microseconds, and the same four calls of OpenSSL take 2 through its private attributes.
"""

from typing import Any, Final

from OpenSSL import SSL
from OpenSSL._util import ffi, lib

HEADER_BYTES: Final = 5  # of a record: its type, the version, and the length of its body
MAX_PLAIN_BYTES: Final = 1 << 14
MAX_OUTPUT_BYTES: Final = 4 * MAX_PLAIN_BYTES  # a peer may ask for smaller records, each with its own overhead

_bio_read, _bio_write, _ssl_read, _ssl_write = lib.BIO_read, lib.BIO_write, lib.SSL_read, lib.SSL_write
_buffer = ffi.new("char[]", MAX_OUTPUT_BYTES)
_content: bytes = ffi.buffer(_buffer)


class Records:
    """A call that fails is repeated by pyOpenSSL, which raises its error. All sessions share a buffer and a thread."""

    __slots__ = ("_input", "_output", "_session", "_ssl")

    def __init__(self, session: Any) -> None:
        self._session: SSL.Connection = session
        self._ssl, self._input, self._output = session._ssl, session._into_ssl, session._from_ssl

    def decrypt(self, record: bytes) -> bytes:
        """Returns the application data of one whole record. Raises SSL.WantReadError for a record without any."""
        if _bio_write(self._input, record, len(record)) <= 0:
            self._session.bio_write(record)
        size = _ssl_read(self._ssl, _buffer, MAX_PLAIN_BYTES)
        return _content[:size] if size > 0 else self._session.recv(MAX_PLAIN_BYTES)

    def encrypt(self, data: bytes) -> bytes:
        """Returns what to send for `data`, which has 1 to MAX_PLAIN_BYTES bytes."""
        if (done := _ssl_write(self._ssl, data, len(data))) < len(data):
            self._session.sendall(data[max(done, 0) :])
        size = _bio_read(self._output, _buffer, MAX_OUTPUT_BYTES)
        return _content[:size] if size > 0 else self._session.bio_read(MAX_OUTPUT_BYTES)
