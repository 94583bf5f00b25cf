"""The system table `alert_targets`, with one row per notification target.

    r.db("rethinkdb").table("alert_targets").insert({name: "team", kind: "slack", url: "https://hooks.slack.com/..."})
    r.db("rethinkdb").table("alert_targets").get("team").update({test: true})

Only `admin` has access, because many services' URLs are secrets, and a row makes the server read files and open
connections.
"""

import re
from email.utils import parseaddr
from typing import Any, Final
from urllib.parse import SplitResult, urlsplit

from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import ReqlOpFailedError, RewindError
from rewinddb.server.alerts import messages
from rewinddb.server.alerts.delivery import NO_PROXY, SMTP_PORTS
from rewinddb.server.alerts.documents import ALERTS, TARGETS, AlertTarget
from rewinddb.server.alerts.service import AlertService
from rewinddb.server.alerts.state import without_target
from rewinddb.server.system_tables import Row, RowChange, SystemTable
from rewinddb.server.system_tables.row_parser import RowParser, refuse

TEST: Final = "test"
SETTABLE: Final = AlertTarget.__struct_encode_fields__
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}\Z")
PROXY_SCHEMES: Final = ("http", "https", "socks5", "socks5h")


def targets_table(alerts: AlertService) -> SystemTable:

    def write(change: RowChange) -> Row | None:
        if change.new is None:
            if change.old is not None:
                change.effects.append(TARGETS.delete(change.key))
                for key, alert in without_target(ALERTS.all(change.catalog), change.key).items():
                    change.effects.append(ALERTS.put(change.catalog, key, alert))
            return None
        given = _settable_fields(change)
        if given.pop(TEST, False) is True:
            if change.old is None:
                raise refuse("Insert the target first: `update({test: true})` sends it a message.")
            change.after = lambda: _send_test(change, alerts)
        target = parse_target(change.key, given)
        change.effects.append(TARGETS.put(change.catalog, change.key, target))
        return dict(to_datum(target))

    return SystemTable(
        TARGETS.name,
        lambda env, identifier_format: alerts.rows(),
        write=write,
        key="name",
        changes_catalog=True,
        admin_only=True,
        is_leader_only=True,
    )


def _send_test(change: RowChange, alerts: AlertService) -> Row | None:
    """Sends a test alert and returns the target's row. Raises ReqlOpFailedError."""
    try:
        change.env.fibers.wait(alerts.test(change.key))
    except RewindError as error:
        raise ReqlOpFailedError(f"The test did not reach {change.key}: {error}") from error
    return next((row for row in alerts.rows() if row["name"] == change.key), None)


def _settable_fields(change: RowChange) -> Row:
    """Returns the settable fields of a write, and rejects changes to read-only ones."""
    new, old = change.new or {}, change.old
    if old is None:
        return dict(new)
    for name in {**new, **old}:
        if name not in (*SETTABLE, TEST) and new.get(name) != old.get(name):
            raise refuse(f"`{name}` cannot be set; the writable fields are: {', '.join(SETTABLE)}.")
    return {name: value for name, value in new.items() if name in (*SETTABLE, TEST)}


def parse_target(key: Any, row: Row) -> AlertTarget:
    """Validates a row and returns the target's system document. Raises ReqlOpFailedError."""
    if not isinstance(key, str) or not _NAME.match(key):
        raise refuse(f"{key!r} is not a valid target name: use up to 64 letters, digits, - and _.")
    fields = RowParser(TARGETS.name, row)
    fields.any("name")
    url = fields.text("url", "")
    kind = fields.text(
        "kind", messages.MAIL if url.partition(":")[0] in SMTP_PORTS else messages.WEBHOOK, messages.KINDS
    )
    target = AlertTarget(
        name=key,
        kind=kind,
        url=url or (messages.PAGERDUTY_URL if kind == messages.PAGERDUTY else ""),
        routing_key=fields.text("routing_key", ""),
        mail_from=fields.text("from", ""),
        mail_to=fields.names("to", "to"),
        password_file=fields.text("password_file", ""),
        tls_ca_file=fields.text("tls_ca_file", ""),
        starttls=fields.flag("starttls", default=True),
        proxy=fields.text("proxy", ""),
        critical_only=fields.flag("critical_only", default=False),
        destructive_queries=fields.flag("destructive_queries", default=True),
        enabled=fields.flag("enabled", default=True),
    )
    fields.end()
    return _check_mail(target) if kind == messages.MAIL else _check_web(target)


def _check_web(target: AlertTarget) -> AlertTarget:
    parts = _split(target.url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise refuse(f"The `url` of a target of kind {target.kind} must start with https:// or http://.")
    if target.kind == messages.ALERTMANAGER and not parts.path.endswith(messages.ALERTMANAGER_PATH):
        url = parts._replace(path=parts.path.rstrip("/") + messages.ALERTMANAGER_PATH).geturl()
        target = replace(target, url=url)
    if (target.kind == messages.PAGERDUTY) != bool(target.routing_key):
        raise refuse("A target of kind pagerduty needs the `routing_key` of its integration, and no other has one.")
    if target.mail_from or target.mail_to or target.password_file or not target.starttls:
        raise refuse("`from`, `to`, `starttls` and `password_file` apply only to the kind mail.")
    if target.proxy not in ("", NO_PROXY):
        proxy = _split(target.proxy, "proxy")
        if proxy.scheme not in PROXY_SCHEMES or not proxy.hostname:
            raise refuse(
                f"`proxy` must be `{NO_PROXY}`, or a URL such as http://proxy.example.com:3128 or socks5://...."
            )
    return target


def _check_mail(target: AlertTarget) -> AlertTarget:
    parts = _split(target.url)
    if parts.scheme not in SMTP_PORTS or not parts.hostname:
        raise refuse("The `url` of a target of kind mail must name a mail server: smtp://user@mail.example.com:587.")
    if parts.password is not None:
        raise refuse("The `url` must not contain a password: put it in a file on the servers, and set `password_file`.")
    if (parts.username is None) != (not target.password_file):
        raise refuse("A login needs a user in the `url`, smtp://user@host, and a `password_file` on the servers.")
    if target.routing_key:
        raise refuse("`routing_key` applies only to the kind pagerduty.")
    if target.proxy:
        raise refuse("`proxy` does not apply to the kind mail: put a relay in the `url`.")
    if not target.starttls and (parts.username is not None or parts.scheme != "smtp"):
        raise refuse("`starttls` can be false only for smtp:// without a login: a password is never sent in clear.")
    if not target.mail_to:
        raise refuse("A target of kind mail needs `to`: an address, or a list of them.")
    target = replace(target, mail_from=target.mail_from or f"rewinddb@{parts.hostname}")
    for address in (target.mail_from, *target.mail_to):
        name, plain = parseaddr(address)
        if plain != address or "@" not in plain or name or any(character.isspace() for character in address):
            raise refuse(f"{address!r} is not a mail address such as ops@example.com.")
    return target


def _split(url: str, field: str = "url") -> SplitResult:
    if any(character.isspace() for character in url):
        raise refuse(f"The `{field}` is not a valid URL: it contains white space.")
    try:
        parts = urlsplit(url)
        _ = parts.port  # raises for an invalid port
    except ValueError as error:
        raise refuse(f"The `{field}` is not a valid URL: {error}.") from error
    return parts
