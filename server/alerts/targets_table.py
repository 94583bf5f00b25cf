"""The system table `alert_targets`, with one row per notification target.

    r.db("rethinkdb").table("alert_targets").insert({name: "team", kind: "slack", url: "https://hooks.slack.com/..."})
    r.db("rethinkdb").table("alert_targets").get("team").update({test: true})

Only `admin` has access, because many services' URLs are secrets, and a row makes the server read files and open
connections.
"""

from __future__ import annotations

from email.utils import parseaddr
from typing import Any, Final
from urllib.parse import SplitResult, urlsplit

from rewinddb.backup.service.untyped_rows import RowParser, refuse
from rewinddb.backup.vaults.access import NAME
from rewinddb.model.errors import ReqlOpFailedError, RewindError
from rewinddb.server.alerts.delivery import NO_PROXY, SMTP_PORTS
from rewinddb.server.alerts.messages import (
    ALERTMANAGER,
    ALERTMANAGER_PATH,
    KINDS,
    MAIL,
    PAGERDUTY,
    PAGERDUTY_URL,
    WEBHOOK,
    Row,
)
from rewinddb.server.alerts.service import AlertService
from rewinddb.server.jobs.documents import delete_effect, put_effect
from rewinddb.server.system_tables import RowChange, SystemTable
from rewinddb.server.system_tables.alert_documents import ALERTS, TARGETS

TEST: Final = "test"
SETTABLE: Final = (
    "name",
    "kind",
    "url",
    "routing_key",
    "from",
    "to",
    "password_file",
    "tls_ca_file",
    "starttls",
    "proxy",
    "critical_only",
    "enabled",
)
LATER_FIELDS: Final[Row] = {"starttls": True, "proxy": ""}
"""Defaults for documents that earlier versions wrote."""
PROXY_SCHEMES: Final = ("http", "https", "socks5", "socks5h")


def targets_table(alerts: AlertService) -> SystemTable:

    def write(change: RowChange) -> Row | None:
        if change.new is None:
            if change.old is not None:
                change.effects.append(delete_effect(TARGETS, change.key))
                change.effects.extend(put_effect(ALERTS, *item) for item in alerts.without_target(change.key).items())
            return None
        given = _settable_fields(change)
        if given.pop(TEST, False) is True:
            if change.old is None:
                raise refuse("Insert the target first: `update({test: true})` sends it a message.")
            change.after = lambda: _send_test(change, alerts)
        document = target_document(change.key, given)
        change.effects.append(put_effect(TARGETS, change.key, document))
        return document

    return SystemTable(
        TARGETS, lambda env, form: alerts.rows(), write=write, key="name", changes_catalog=True, admin_only=True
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
            raise refuse(f"`{name}` cannot be set; what can be set is: {', '.join(SETTABLE)}.")
    return {name: value for name, value in new.items() if name in (*SETTABLE, TEST)}


def target_document(key: Any, row: Row) -> Row:
    """Validates a row and returns the target's system document. Raises ReqlOpFailedError."""
    if not isinstance(key, str) or not NAME.match(key):
        raise refuse(f"{key!r} cannot be a target's name: use up to 64 letters, digits, - and _.")
    fields = RowParser(TARGETS, row)
    fields.any("name")
    url = fields.text("url", "")
    kind = fields.text("kind", MAIL if url.partition(":")[0] in SMTP_PORTS else WEBHOOK, KINDS)
    document = {
        "name": key,
        "kind": kind,
        "url": url or (PAGERDUTY_URL if kind == PAGERDUTY else ""),
        "routing_key": fields.text("routing_key", ""),
        "from": fields.text("from", ""),
        "to": fields.names("to", "to"),
        "password_file": fields.text("password_file", ""),
        "tls_ca_file": fields.text("tls_ca_file", ""),
        "starttls": fields.flag("starttls", True),
        "proxy": fields.text("proxy", ""),
        "critical_only": fields.flag("critical_only", False),
        "enabled": fields.flag("enabled", True),
    }
    fields.end()
    (_check_mail if kind == MAIL else _check_web)(document)
    return document


def _check_web(document: Row) -> None:
    place = _split(document["url"])
    if place.scheme not in ("http", "https") or not place.hostname:
        raise refuse(f"The `url` of a target of kind {document['kind']} begins with https:// or http://.")
    if document["kind"] == ALERTMANAGER and not place.path.endswith(ALERTMANAGER_PATH):
        document["url"] = place._replace(path=place.path.rstrip("/") + ALERTMANAGER_PATH).geturl()
    if (document["kind"] == PAGERDUTY) != bool(document["routing_key"]):
        raise refuse("A target of kind pagerduty needs the `routing_key` of its integration, and no other has one.")
    if document["from"] or document["to"] or document["password_file"] or not document["starttls"]:
        raise refuse("`from`, `to`, `starttls` and `password_file` go with the kind mail.")
    if document["proxy"] not in ("", NO_PROXY):
        proxy = _split(document["proxy"], "proxy")
        if proxy.scheme not in PROXY_SCHEMES or not proxy.hostname:
            raise refuse(f"`proxy` is `{NO_PROXY}`, or a URL such as http://proxy.example.com:3128 or socks5://....")


def _check_mail(document: Row) -> None:
    place = _split(document["url"])
    if place.scheme not in SMTP_PORTS or not place.hostname:
        raise refuse("The `url` of a target of kind mail names a mail server: smtp://user@mail.example.com:587.")
    if place.password is not None:
        raise refuse("The `url` must not hold a password: `password_file` names a file with it on the servers.")
    if (place.username is None) != (not document["password_file"]):
        raise refuse("A login takes a user in the `url`, smtp://user@host, and a `password_file` on the servers.")
    if document["routing_key"]:
        raise refuse("`routing_key` goes with the kind pagerduty.")
    if document["proxy"]:
        raise refuse("`proxy` does not go with the kind mail: name a relay in the `url`.")
    if not document["starttls"] and (place.username is not None or place.scheme != "smtp"):
        raise refuse("`starttls` can be false only for smtp:// without a login: a password is never sent in clear.")
    if not document["to"]:
        raise refuse("A target of kind mail needs `to`: an address, or a list of them.")
    document["from"] = document["from"] or f"rewinddb@{place.hostname}"
    for address in (document["from"], *document["to"]):
        name, plain = parseaddr(address)
        if plain != address or "@" not in plain or name or any(sign.isspace() for sign in address):
            raise refuse(f"{address!r} is no mail address such as ops@example.com.")


def _split(url: str, field: str = "url") -> SplitResult:
    try:
        place = urlsplit(url)
        _ = place.port  # raises for an invalid port
    except ValueError as error:
        raise refuse(f"The `{field}` cannot be read: {error}.") from error
    return place
