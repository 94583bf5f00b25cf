"""A web server and a mail server on 127.0.0.1 that receive alerts."""

import json
import ssl
import threading
from collections.abc import Callable
from email import message_from_bytes, policy
from email.message import EmailMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from twisted.cred.checkers import InMemoryUsernamePasswordDatabaseDontUse
from twisted.cred.portal import IRealm, Portal
from twisted.internet import defer
from twisted.internet.ssl import CertificateOptions
from twisted.mail import smtp
from twisted.mail.imap4 import PLAINCredentials
from zope.interface import implementer

ANSWER = b"because\n of this"


class Web:
    """Records requests. `answers` are the statuses of the next responses, after which it returns 200.

    A body that `accepts` rejects gets 400.
    """

    def __init__(self, context: ssl.SSLContext | None = None) -> None:
        self.requests: list[tuple[str, dict[str, str], Any]] = []  # path, header, document
        self.answers: list[int] = []
        self.accepts: Callable[[bytes], bool] = lambda body: True
        self.accepted: list[Any] = []
        web = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                web.requests.append((self.path, dict(self.headers), json.loads(body)))
                status = web.answers.pop(0) if web.answers else 200 if web.accepts(body) else 400
                web.accepted += [json.loads(body)] * (status == 200)
                self.send_response(status)
                self.send_header("Content-Length", str(len(ANSWER)))
                self.end_headers()
                self.wfile.write(ANSWER)

            def log_message(self, *arguments: Any) -> None:
                """Suppresses the request log."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if context is not None:
            self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.port = self._server.server_port
        self.url = f"http{'s' * (context is not None)}://127.0.0.1:{self.port}"
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    @property
    def documents(self) -> list[Any]:
        return [document for _, _, document in self.requests]

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


@implementer(smtp.IMessage)
class _Letter:
    def __init__(self, post: Post) -> None:
        self._post = post
        self._lines: list[bytes] = []

    def lineReceived(self, line: bytes) -> None:
        self._lines.append(line)

    def eomReceived(self) -> defer.Deferred[bytes]:
        message = message_from_bytes(b"\r\n".join(self._lines), policy=policy.default)
        assert isinstance(message, EmailMessage)
        if "Spam." in message.get_content():
            return defer.fail(smtp.SMTPServerError(550, "rejected"))
        self._post.mails.append(message)
        return defer.succeed(b"taken")

    def connectionLost(self) -> None:
        """Discards the incomplete message."""


class _Protocol(smtp.ESMTP):
    post: Post

    def ext_AUTH(self, rest: bytes) -> None:
        self.post.were_encrypted.append(self.startedTLS)
        super().ext_AUTH(rest)


@implementer(smtp.IMessageDelivery, IRealm)
class Post:
    """A mail server, started by `listen`. With a password it requires the login `ops`."""

    def __init__(self, password: bytes = b"", certificate: CertificateOptions | None = None) -> None:
        self.mails: list[EmailMessage] = []
        self.were_encrypted: list[bool] = []  # for each login
        self._password = password
        self._certificate = certificate
        self._port: Any = None

    def listen(self, reactor: Any) -> int:
        users = InMemoryUsernamePasswordDatabaseDontUse(ops=self._password)
        factory = smtp.SMTPFactory(Portal(self, [users]) if self._password else None)
        factory.protocol = self._protocol
        self._port = reactor.listenTCP(0, factory, interface="127.0.0.1")
        return int(self._port.getHost().port)

    def close(self) -> Any:
        return self._port.stopListening()

    def _protocol(self) -> _Protocol:
        protocol = _Protocol({b"PLAIN": PLAINCredentials} if self._password else {}, self._certificate)
        protocol.post = self
        protocol.delivery = None if self._password else self
        return protocol

    def requestAvatar(self, user: bytes, mind: Any, *interfaces: Any) -> Any:
        return smtp.IMessageDelivery, self, lambda: None

    def receivedHeader(self, *about: Any) -> bytes:
        return b"Received: by the test"

    def validateFrom(self, helo: Any, origin: Any) -> Any:
        return origin

    def validateTo(self, user: Any) -> Any:
        if user.dest.local == b"nobody":
            raise smtp.SMTPBadRcpt(user)
        if user.dest.local == b"later":
            raise smtp.SMTPBadRcpt(user, code=450)
        return lambda: _Letter(self)
