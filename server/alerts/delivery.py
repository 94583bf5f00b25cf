"""Delivers notifications over HTTP or SMTP. All functions block, so the service calls them in a thread."""

import base64
import json
import logging
import re
import smtplib
import ssl
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.text.escaping import escape_line
from rewinddb.model.text.text_files import read_text
from rewinddb.model.text.user_paths import expand_home
from rewinddb.operating_system.tls_client import client_context
from rewinddb.reql.context.http_interface import HttpFailure, HttpRequest
from rewinddb.server.alerts import ALERT_TEST, messages
from rewinddb.server.alerts.documents import AlertTarget, Notification

log = logging.getLogger("rewinddb.server")

TIMEOUT_S: Final = 15.0
SMTP_REPLY_S: Final = 300.0  # twice that for the message itself (RFC 5321, section 4.5.3.2)
MAX_RESPONSE_BYTES: Final = 1 << 20
MAX_ERROR_LENGTH: Final = 200  # characters shown of an error response
OK: Final = range(200, 300)
REFUSED: Final = (HTTPStatus.BAD_REQUEST, HTTPStatus.REQUEST_ENTITY_TOO_LARGE, HTTPStatus.UNPROCESSABLE_ENTITY)
SHORT_CHAT_LENGTH: Final = 400
MAX_WAITS: Final = 5
MAX_WAIT_S: Final = 60.0
SMTP_PORTS: Final = {"smtp": 25, "smtps": 465}
SUBMISSION_PORT: Final = 587
NO_PROXY: Final = "none"
SMTP_AUTHENTICATED: Final = 235
SMTP_CONTINUE: Final = 334
SMTP_PERMANENT: Final = 500  # and above
SMTP_TOO_LARGE: Final = 552


class DeliveryFailed(RewindError):
    """The target did not accept a notification. The error message contains none of the target's secrets.

    Attributes:
        delivered: the IDs of the alerts that need not be sent again.
        retry_to: the email addresses to retry, if only some recipients failed.
    """

    delivered: Collection[str] = ()
    retry_to: Sequence[str] = ()


class MessageRefused(DeliveryFailed):
    """The target objects to the content of a message. It would refuse that again, but may accept another."""


class _RateLimited(DeliveryFailed):
    wait_s = 1.0


class _Smtp(smtplib.SMTP):
    """Its `timeout` applies only to connecting. Spam filters delay the greeting, and the reply to a message."""

    reply_s: float | None = None

    def getreply(self) -> tuple[int, bytes]:
        if self.sock is not None:
            self.sock.settimeout(self.reply_s or SMTP_REPLY_S)
        return super().getreply()


class _SmtpOverTls(_Smtp, smtplib.SMTP_SSL):
    pass


def send(target: AlertTarget, source: messages.AlertSource, alerts: Sequence[Notification]) -> None:
    """Notifies a target of alerts. Blocks. Raises DeliveryFailed.

    After a refusal, the remaining alerts are sent one by one, so that none of them blocks the others.
    """
    delivered: set[str] = set()
    try:
        try:
            _send_together(target, source, alerts, delivered)
        except MessageRefused:
            _send_separately(target, source, [alert for alert in alerts if alert.id not in delivered], delivered)
    except DeliveryFailed as error:
        error.delivered = delivered
        raise


def _send_together(
    target: AlertTarget,
    source: messages.AlertSource,
    alerts: Sequence[Notification],
    delivered: set[str],
    chat_length: int = messages.CHAT_LENGTH,
) -> None:
    """Adds the ID of each alert to `delivered` as soon as the target has it."""
    post = partial(_post, ca_file=expand_home(target.tls_ca_file), proxy=proxy_for(target.url, target.proxy))
    if target.kind == messages.MAIL:
        _send_mail(target, source, alerts, delivered)
    elif target.kind == messages.SLACK:
        for message in messages.chat_messages(source, alerts, chat_length):
            _outlasting_rate_limit(partial(post, target.url, {"text": message.text}))
            delivered.update(message.completes)
    else:  # PagerDuty takes one event per request and limits their rate: a retry continues where this attempt stopped
        for batch in [[alert] for alert in alerts] if target.kind == messages.PAGERDUTY else [alerts]:
            for url, document in messages.web_messages(target, source, batch):
                post(url, document)
            delivered.update(alert.id for alert in batch)


def _send_separately(
    target: AlertTarget, source: messages.AlertSource, alerts: Sequence[Notification], delivered: set[str]
) -> None:
    """Sends each alert whole, or else in shorter parts, or else without its details. Raises the last refusal."""
    refusals: list[MessageRefused] = []
    for alert in alerts:
        attempts = [(alert, messages.CHAT_LENGTH)]
        if target.kind == messages.SLACK:
            attempts.append((alert, SHORT_CHAT_LENGTH))
        if alert.type != ALERT_TEST:
            attempts.append((messages.without_details(alert), messages.CHAT_LENGTH))
        for version, chat_length in attempts:
            try:
                _send_together(target, source, [version], delivered, chat_length)
            except MessageRefused as error:
                refusal = error
                continue
            if version is not alert:
                log.warning(
                    "%s got only a notice of an alert that it refuses (%s): %s", target.name, refusal, alert.description
                )
            break
        else:
            refusals.append(refusal)
    if refusals:
        raise refusals[-1]


def _outlasting_rate_limit(post: Callable[[], None]) -> None:
    """A later attempt would begin with the first part of a long message, and meet the limit at the same place."""
    for _ in range(MAX_WAITS):
        try:
            return post()
        except _RateLimited as error:
            time.sleep(error.wait_s)
    return post()


def proxy_for(url: str, configured: str) -> str:
    """The proxy to reach a URL through; "" for none.

    Without a configured one, `https_proxy`, `http_proxy`, `all_proxy` and `no_proxy` decide. They do not apply to
    private addresses and names without a dot, which a proxy to the internet does not reach.
    """
    if configured:
        return "" if configured == NO_PROXY else configured
    from urllib.request import getproxies, proxy_bypass

    parts = urlsplit(url)
    host, proxies = parts.hostname or "", getproxies()
    address = _ip_address(host)
    is_local = "." not in host if address is None else address.is_private
    if is_local or proxy_bypass(parts.netloc.rpartition("@")[2]):
        return ""
    return proxies.get(parts.scheme) or proxies.get("all", "")


def _ip_address(host: str) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(host)
    except ValueError:
        return None


def _post(url: str, document: Any, ca_file: str, proxy: str) -> None:
    from rewinddb.server.external.http_client import HttpExchange  # slow to import

    request = HttpRequest(
        "POST",
        url,
        header=["Content-Type: application/json"],
        body=json.dumps(document).encode(),
        timeout_ms=int(1000 * TIMEOUT_S),
        attempts=1,
        redirects=0,
    )
    try:
        # Private addresses are allowed: an administrator configured the URL, and Alertmanager usually has one.
        response = HttpExchange(
            request,
            private_addresses=True,
            max_bytes=MAX_RESPONSE_BYTES,
            agent="RewindDB",
            ca_file=ca_file,
            proxy=proxy,
        ).run()
    except HttpFailure as error:
        raise DeliveryFailed(f"The request{' through the proxy' if proxy else ''} failed: {error.message}.") from error
    if response.status not in OK:
        reason = escape_line(" ".join(response.body[:MAX_ERROR_LENGTH].decode("utf-8", "replace").split()))
        message = f"It responded with status {response.status}{f': {reason}' if reason else '.'}"
        if response.status != HTTPStatus.TOO_MANY_REQUESTS:
            raise (MessageRefused if response.status in REFUSED else DeliveryFailed)(message)
        limited = _RateLimited(message)
        for name, value in response.header:
            if name.lower() == "retry-after" and re.fullmatch(r"\d+(\.\d+)?", value.strip()):
                limited.wait_s = min(float(value), MAX_WAIT_S)
        raise limited


def _send_mail(
    target: AlertTarget, source: messages.AlertSource, alerts: Sequence[Notification], delivered: set[str]
) -> None:
    parts = urlsplit(target.url)
    user = unquote(parts.username or "")
    port = parts.port or (SUBMISSION_PORT if user and parts.scheme == "smtp" else SMTP_PORTS[parts.scheme])
    try:
        context = _tls_context(parts.hostname or "", expand_home(target.tls_ca_file), bool(user))
        connect = partial(_SmtpOverTls, context=context) if parts.scheme == "smtps" else _Smtp
        with connect(parts.hostname or "", port, timeout=TIMEOUT_S) as server:
            server.ehlo()
            if parts.scheme == "smtp" and (user or (target.starttls and server.has_extn("starttls"))):
                server.starttls(context=context)  # fails if it is not offered, so no password is sent in clear
            if user:
                _log_in(server, user, _read_password(target.password_file))
            server.reply_s = 2 * SMTP_REPLY_S
            refused = server.send_message(messages.build_email(target, source, alerts))
    except smtplib.SMTPResponseException as error:
        reason = (
            error.smtp_error.decode("utf-8", "replace") if isinstance(error.smtp_error, bytes) else error.smtp_error
        )
        is_too_large = error.smtp_code == SMTP_TOO_LARGE  # a server that knows the size says so before it gets the text
        is_of_content = isinstance(error, smtplib.SMTPDataError) and error.smtp_code >= SMTP_PERMANENT
        raise (MessageRefused if is_too_large or is_of_content else DeliveryFailed)(
            f"The mail server responded with {error.smtp_code}: {escape_line(str(reason))[:MAX_ERROR_LENGTH]}"
        ) from error
    except smtplib.SMTPRecipientsRefused as error:
        raise _refusal(error.recipients) from error
    except (smtplib.SMTPException, OSError, ValueError) as error:
        raise DeliveryFailed(f"The mail was not sent: {escape_line(str(error)) or type(error).__name__}.") from error
    retry_to = [address for address, (code, _) in refused.items() if code < SMTP_PERMANENT]
    delivered.update(() if retry_to else (alert.id for alert in alerts))
    if refused:
        failure = _refusal(refused)
        failure.retry_to = retry_to
        raise failure


def _refusal(refused: Mapping[str, tuple[int, bytes]]) -> DeliveryFailed:
    reasons = (
        f"{address} ({code} {escape_line(text.decode('utf-8', 'replace'))[:MAX_ERROR_LENGTH]})"
        for address, (code, text) in refused.items()
    )
    return DeliveryFailed(f"The mail server refuses the recipients {', '.join(reasons)}.")


def _tls_context(host: str, ca_file: str, has_login: bool) -> ssl.SSLContext:
    """Verifies the server fully, except for a relay on this machine.

    Such a relay has a certificate for the machine's name, mostly self-signed. It is checked against `ca_file` under
    any name; without that file and without a password to protect, it is not checked.
    """
    context = client_context(ca_file)
    address = _ip_address(host)
    is_loopback = host == "localhost" if address is None else address.is_loopback
    if is_loopback and (ca_file or not has_login):
        context.check_hostname = False
        if not ca_file:
            context.verify_mode = ssl.CERT_NONE
    return context


def _log_in(server: smtplib.SMTP, user: str, password: str) -> None:
    """Logs in. smtplib supports only ASCII credentials, so others are sent as UTF-8, as SASL prescribes."""
    if (user + password).isascii():
        server.login(user, password)
        return
    server.ehlo_or_helo_if_needed()
    offered = server.esmtp_features.get("auth", "").upper().split()
    if "PLAIN" in offered:
        mechanism, responses = "PLAIN", [f"\0{user}\0{password}"]
    elif "LOGIN" in offered:
        mechanism, responses = "LOGIN", [user, password]
    else:
        raise smtplib.SMTPNotSupportedError("the server offers neither AUTH PLAIN nor AUTH LOGIN")
    code, text = server.docmd("AUTH", mechanism)
    for response in responses:
        if code == SMTP_CONTINUE:
            code, text = server.docmd(base64.b64encode(response.encode()).decode())
    if code != SMTP_AUTHENTICATED:
        raise smtplib.SMTPAuthenticationError(code, text)


def _read_password(file: str) -> str:
    """The first line of a file on this server."""
    try:
        return "".join(read_text(expand_home(file)).splitlines()[:1])
    except OSError as error:
        raise DeliveryFailed(f"The password file {file} cannot be read: {error.strerror}.") from error
    except BadSetting as error:
        raise DeliveryFailed(f"The password file {error.message}", error.hint) from error
