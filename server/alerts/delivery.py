"""Delivers notifications over HTTP or SMTP. All functions block, so the service calls them in a thread."""

from __future__ import annotations

import base64
import json
import logging
import smtplib
import ssl
from collections.abc import Mapping, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.escaping import escape_line
from rewinddb.model.text_files import read_text
from rewinddb.model.user_paths import expand_home
from rewinddb.reql.context.http_interface import HttpFailure, HttpRequest
from rewinddb.server.alerts.documents import AlertTarget, Notification
from rewinddb.server.alerts.messages import MAIL, PAGERDUTY, AlertSource, build_email, web_messages

log = logging.getLogger("rewinddb.server")

TIMEOUT_S: Final = 15.0
MAX_RESPONSE_BYTES: Final = 1 << 20
MAX_ERROR_LENGTH: Final = 200  # characters shown of an error response
OK: Final = range(200, 300)
SMTP_PORTS: Final = {"smtp": 25, "smtps": 465}
SUBMISSION_PORT: Final = 587
NO_PROXY: Final = "none"
SMTP_AUTHENTICATED: Final = 235
SMTP_CONTINUE: Final = 334
SMTP_PERMANENT: Final = 500  # and above


class DeliveryFailed(RewindError):
    """The target did not accept a notification. The error message contains none of the target's secrets.

    Attributes:
        delivered: number of leading alerts that need not be sent again.
        retry_to: the email addresses to retry, if only some recipients failed.
    """

    delivered = 0
    retry_to: Sequence[str] = ()


def send(target: AlertTarget, source: AlertSource, alerts: Sequence[Notification]) -> None:
    """Notifies a target of alerts. Blocks. Raises DeliveryFailed."""
    if target.kind == MAIL:
        _send_mail(target, source, alerts)
        return
    # PagerDuty takes one event per request and limits their rate: a retry continues where this attempt stopped.
    batches = [[alert] for alert in alerts] if target.kind == PAGERDUTY else [alerts]
    for delivered, batch in enumerate(batches):
        try:
            for url, document in web_messages(target, source, batch):
                _post(url, document, expand_home(target.tls_ca_file), proxy_for(url, target.proxy))
        except DeliveryFailed as error:
            error.delivered = delivered
            raise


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
        raise DeliveryFailed(f"It responded with status {response.status}{f': {reason}' if reason else '.'}")


def _send_mail(target: AlertTarget, source: AlertSource, alerts: Sequence[Notification]) -> None:
    parts = urlsplit(target.url)
    user = unquote(parts.username or "")
    port = parts.port or (SUBMISSION_PORT if user and parts.scheme == "smtp" else SMTP_PORTS[parts.scheme])
    try:
        context = _tls_context(parts.hostname or "", expand_home(target.tls_ca_file), bool(user))
        connect = partial(smtplib.SMTP_SSL, context=context) if parts.scheme == "smtps" else smtplib.SMTP
        with connect(parts.hostname or "", port, timeout=TIMEOUT_S) as server:
            server.ehlo()
            if parts.scheme == "smtp" and (user or (target.starttls and server.has_extn("starttls"))):
                server.starttls(context=context)  # fails if it is not offered, so no password is sent in clear
            if user:
                _log_in(server, user, _read_password(target.password_file))
            refused = server.send_message(build_email(target, source, alerts))
    except smtplib.SMTPResponseException as error:
        reason = (
            error.smtp_error.decode("utf-8", "replace") if isinstance(error.smtp_error, bytes) else error.smtp_error
        )
        raise DeliveryFailed(
            f"The mail server responded with {error.smtp_code}: {escape_line(str(reason))[:MAX_ERROR_LENGTH]}"
        ) from error
    except smtplib.SMTPRecipientsRefused as error:
        raise _refusal(error.recipients) from error
    except (smtplib.SMTPException, OSError, ValueError) as error:
        raise DeliveryFailed(f"The mail was not sent: {escape_line(str(error)) or type(error).__name__}.") from error
    if refused:
        failure = _refusal(refused)
        failure.retry_to = [address for address, (code, _) in refused.items() if code < SMTP_PERMANENT]
        failure.delivered = 0 if failure.retry_to else len(alerts)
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
    context = ssl.create_default_context(cafile=ca_file or None)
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
