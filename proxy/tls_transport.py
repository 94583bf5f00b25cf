"""TLS between a transport of the event loop and its protocol, for driver connections and the links between members.

    socket ── the loop's transport ── TlsTransport ── protocol

OpenSSL does all of the cryptography, on memory buffers. It gets one whole record at a time, so one read returns all
that it has, and its buffers, which never shrink, stay as small as a record. Nothing else is buffered after the
handshake, so the backpressure of the loop's transport applies unchanged.

asyncio's own TLS would use the system's OpenSSL, whose handshakes can take twice as long, and whose accepted
certificates differ from those of the HTTP port.
"""

import asyncio
from contextlib import suppress
from typing import Any, Protocol

from OpenSSL import SSL

from rewinddb.model.tls_signs import is_tls
from rewinddb.proxy.tls_records import HEADER_BYTES, MAX_PLAIN_BYTES, Records


class Certificate(Protocol):
    """A certificate with its key and trusted authorities. Each connection asks again, so a reload takes effect."""

    def getContext(self) -> SSL.Context: ...


class TlsTransport(asyncio.Protocol):
    """The protocol of the loop's transport, and the transport of `protocol`.

    `protocol` is connected before the handshake, so that its own time limit covers that. If TLS fails, its
    `connection_lost` receives the `SSL.Error`.
    """

    __slots__ = ("_early", "_failure", "_is_closing", "_is_open", "_raw", "_records", "_tls", "_unread", "protocol")

    def __init__(self, protocol: Any, certificate: Certificate, *, is_client: bool = False) -> None:
        self.protocol = protocol
        self._tls = SSL.Connection(certificate.getContext())
        self._records = Records(self._tls)
        self._raw: Any = None
        self._unread = b""  # the start of a record
        self._early: list[bytes] | None = []  # written during the handshake; None after it
        self._is_open = False  # the handshake is done, and neither side has closed
        self._is_closing = False
        self._failure: SSL.Error | None = None
        if is_client:
            self._tls.set_connect_state()
            with suppress(SSL.WantReadError):
                self._tls.do_handshake()
        else:
            self._tls.set_accept_state()

    # -- called by the loop's transport

    def connection_made(self, transport: Any) -> None:
        self._raw = transport
        self._send_output()
        self.protocol.connection_made(self)

    def data_received(self, data: bytes) -> None:
        size = len(data) - HEADER_BYTES
        if self._is_open and not self._unread and size > 0 and size == data[3] << 8 | data[4]:
            try:  # exactly one record, which is what a small query or message takes
                plain = self._records.decrypt(data)
            except SSL.WantReadError:
                self._send_output()
            except SSL.Error as error:
                self._end(error)
            else:
                self.protocol.data_received(plain)
        else:
            self._receive_records(self._unread + data)

    def pause_writing(self) -> None:
        self.protocol.pause_writing()

    def resume_writing(self) -> None:
        self.protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_open, self._is_closing = False, True
        protocol, self.protocol = self.protocol, None  # ends the cycle, so that the session is freed at once
        failure, self._failure = self._failure, None
        protocol.connection_lost(failure or exc)

    # -- called by the protocol

    def write(self, data: bytes) -> None:
        if not self._is_open:
            if self._early is not None and not self._is_closing:
                self._early.append(data)
            return
        try:
            if type(data) is bytes and 0 < len(data) <= MAX_PLAIN_BYTES:
                self._raw.write(self._records.encrypt(data))
            elif data:
                parts = (data[at : at + MAX_PLAIN_BYTES] for at in range(0, len(data), MAX_PLAIN_BYTES))
                self._raw.writelines([self._records.encrypt(bytes(part)) for part in parts])
        except SSL.Error as error:
            self._end(error)

    def close(self) -> None:
        """Closes once everything written is sent. It does not wait for the peer's `close_notify`."""
        was_open, self._is_open, self._is_closing = self._is_open, False, True
        if was_open:
            with suppress(SSL.Error):  # the peer then sees a plain end of the stream
                self._tls.shutdown()
            self._send_output()
        if not self._early:
            self._raw.close()

    def abort(self) -> None:
        self._is_open, self._is_closing = False, True
        self._raw.abort()

    def is_closing(self) -> bool:
        return self._is_closing or bool(self._raw.is_closing())

    def pause_reading(self) -> None:
        if not self.is_closing():
            self._raw.pause_reading()

    def resume_reading(self) -> None:
        if not self.is_closing():
            self._raw.resume_reading()

    def get_write_buffer_size(self) -> int:
        return int(self._raw.get_write_buffer_size())

    def set_write_buffer_limits(self, high: int) -> None:
        self._raw.set_write_buffer_limits(high)

    def get_extra_info(self, name: str) -> Any:
        return self._raw.get_extra_info(name)

    # -- records

    def _receive_records(self, data: bytes) -> None:
        """Passes on the content of all whole records in one piece, even if a later one ends the connection."""
        start, parts, failure = 0, [], None
        try:
            while len(data) - start >= HEADER_BYTES and not self._raw.is_closing():
                header = data[start : start + HEADER_BYTES]
                # Other input goes to OpenSSL at once, which names the reason for refusing it.
                end = start + HEADER_BYTES + (header[3] << 8 | header[4]) if is_tls(header) else len(data)
                if end > len(data):
                    break
                parts.append(self._decrypt(data[start:end]))
                start = end
        except SSL.Error as error:
            failure = error
        self._unread = data[start:]
        if self._is_open and (plain := b"".join(parts)):
            self.protocol.data_received(plain)
        if failure is not None:
            self._end(failure)

    def _decrypt(self, record: bytes) -> bytes:
        """Returns the application data in a record, if any. Raises SSL.Error."""
        try:
            if self._early is None:
                return self._records.decrypt(record)
            self._tls.bio_write(record)
            self._tls.do_handshake()
        except SSL.WantReadError:
            self._send_output()
            return b""
        self._send_output()
        early, self._early, self._is_open = self._early, None, True
        self.write(b"".join(early))
        if self._is_closing:
            self.close()
        return b""

    def _send_output(self) -> None:
        """Sends what OpenSSL has produced by itself: handshake messages and alerts."""
        with suppress(SSL.WantReadError):
            while not self._raw.is_closing():
                self._raw.write(output := self._tls.bio_read(MAX_PLAIN_BYTES))
                if len(output) < MAX_PLAIN_BYTES:
                    break

    def _end(self, error: SSL.Error) -> None:
        """Closes after the peer's `close_notify`, or after a failure, whose alert tells the peer the reason."""
        self._early = None
        if not isinstance(error, SSL.ZeroReturnError):
            self._failure, self._is_open = error.with_traceback(None), False
            self._send_output()
        self.close()
