"""Formats alerts for each kind of target: plain JSON, Slack, PagerDuty Events v2, Alertmanager API v2, and email.

Every message about an alert carries the same key, so that receivers can deduplicate.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from email.message import EmailMessage
from email.utils import format_datetime, make_msgid
from typing import Any, Final

from rewinddb.model.escaping import escape_line

Row = dict[str, Any]

WEBHOOK: Final = "webhook"
SLACK: Final = "slack"
PAGERDUTY: Final = "pagerduty"
ALERTMANAGER: Final = "alertmanager"
MAIL: Final = "mail"
KINDS: Final = (WEBHOOK, SLACK, PAGERDUTY, ALERTMANAGER, MAIL)

PAGERDUTY_URL: Final = "https://events.pagerduty.com/v2/enqueue"
ALERTMANAGER_PATH: Final = "/api/v2/alerts"
ALERTMANAGER_TTL: Final = timedelta(days=1)
"""How long Alertmanager keeps an alert firing without a repeat. A failed server must not resolve its alerts."""
MAX_LISTED: Final = 20  # maximum alerts listed in a Slack message or email
SUBJECT_LENGTH: Final = 150
SUMMARY_LENGTH: Final = 1024  # PagerDuty's limit


@dataclass(frozen=True, slots=True)
class AlertSource:
    """The sending server's name and cluster."""

    server: str
    cluster_id: str


def headline(record: Row) -> str:
    """Returns the first line of an alert's description, marked if it is resolved."""
    text = escape_line(record["description"].partition("\n")[0])
    return text if record["until"] is None else f"Over: {text}"


def _severity(record: Row) -> str:
    return "critical" if record["critical"] else "warning"


def _time(ms: int) -> datetime:
    return datetime.fromtimestamp(ms / 1000, UTC)


def _iso(ms: int) -> str:
    return _time(ms).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _format_utc(ms: int) -> str:
    return f"{_time(ms):%Y-%m-%d %H:%M:%S} UTC"


def web_messages(kind: str, target: Row, sender: AlertSource, records: Sequence[Row]) -> Iterator[tuple[str, Any]]:
    """Yields (URL, JSON body) for each request that notifies a target of these alerts."""
    if kind == SLACK:
        yield target["url"], {"text": slack_text(sender, records)}
    elif kind == PAGERDUTY:
        for record in records:
            for event in pagerduty_events(target["routing_key"], sender, record):
                yield target["url"], event
    elif kind == ALERTMANAGER:
        yield target["url"], [alert for record in records for alert in alertmanager_alerts(sender, record)]
    else:
        alarms = [_webhook_alert(record) for record in records]
        yield target["url"], {"server": sender.server, "cluster_id": sender.cluster_id, "alarms": alarms}


def _webhook_alert(record: Row) -> Row:
    is_open = record["until"] is None
    return {
        **{name: record[name] for name in ("id", "type", "critical", "description", "info")},
        "status": "firing" if is_open else "resolved",
        "since": _iso(record["since"]),
        "until": None if is_open else _iso(record["until"]),
    }


def slack_text(sender: AlertSource, records: Sequence[Row]) -> str:
    """Formats a message for Slack and compatible services, such as Mattermost, Rocket.Chat and Discord."""
    lines = []
    for record in records[:MAX_LISTED]:
        sign = ":red_circle:" if record["critical"] else ":warning:"
        if record["until"] is not None:
            sign = ":white_check_mark:"
        lines.append(f"{sign} *{_escaped(sender.server)}* {_escaped(headline(record))}")
    return "\n".join([*lines, *_overflow_line(records)])


def _escaped(text: str) -> str:
    return text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")


def _overflow_line(records: Sequence[Row]) -> list[str]:
    return (
        [f"and {len(records) - MAX_LISTED} more: `rewinddb status` lists all alarms"]
        if len(records) > MAX_LISTED
        else []
    )


def pagerduty_events(routing_key: str, sender: AlertSource, record: Row) -> Iterator[Row]:
    """Yields trigger and resolve events. An unsent alert is triggered first, or PagerDuty would ignore its resolve.

    A change of severity resolves the alert first, since a trigger for an open alert pages nobody.
    """
    event = {"routing_key": routing_key, "dedup_key": f"{_cluster_of(sender, record)} {record['id']}"}
    payload = {
        "summary": escape_line(record["description"].partition("\n")[0])[:SUMMARY_LENGTH],
        "source": sender.server,
        "severity": _severity(record),
        "timestamp": _iso(record["since"]),
        "class": record["type"],
        "group": sender.cluster_id,
        "custom_details": {"description": record["description"], **record["info"]},
    }
    if record.get("replaces_severity"):
        yield {**event, "event_action": "resolve"}
    if record["until"] is None or record["is_new"]:
        yield {**event, "event_action": "trigger", "client": "RewindDB", "payload": payload}
    if record["until"] is not None:
        yield {**event, "event_action": "resolve"}


def _cluster_of(sender: AlertSource, record: Row) -> str:
    """Returns the cluster ID at the time the alert fired, which is part of its identity at the target."""
    return str(record.get("cluster_id", sender.cluster_id))


def alertmanager_alerts(sender: AlertSource, record: Row) -> Iterator[Row]:
    """Alertmanager identifies an alert by its labels, so a change of severity ends one alert and begins another."""
    if record.get("replaces_severity"):
        now_ms = int(1000 * datetime.now(UTC).timestamp())
        ended = {"critical": not record["critical"], "since": min(record["since"], now_ms), "until": now_ms}
        yield _alertmanager_alert(sender, record | ended)
    yield _alertmanager_alert(sender, record)


def _alertmanager_alert(sender: AlertSource, record: Row) -> Row:
    """Builds one alert. Its labels do not depend on which member leads."""
    stands_until = datetime.now(UTC) + ALERTMANAGER_TTL
    return {
        "labels": {
            "alertname": record["type"],
            "severity": _severity(record),
            "cluster": _cluster_of(sender, record),
            "alarm": record["id"],
        },
        "annotations": {"summary": headline({**record, "until": None}), "description": record["description"]},
        "startsAt": _iso(record["since"]),
        "endsAt": stands_until.isoformat() if record["until"] is None else _iso(record["until"]),
    }


def build_email(target: Row, sender: AlertSource, records: Sequence[Row]) -> EmailMessage:
    """Builds one email about all the records."""
    message = EmailMessage()
    worst = max(records, key=lambda record: (record["until"] is None, record["critical"]))
    others = f" (and {len(records) - 1} more)" if len(records) > 1 else ""
    message["Subject"] = f"[{escape_line(sender.server)}] {headline(worst)[:SUBJECT_LENGTH]}{others}"
    message["From"] = target["from"]
    message["To"] = ", ".join(target["to"])
    message["Date"] = format_datetime(datetime.now(UTC))
    message["Message-ID"] = make_msgid(domain=target["from"].rpartition("@")[2] or None)
    message["Auto-Submitted"] = "auto-generated"
    parts = [_paragraph(record) for record in records[:MAX_LISTED]]
    end = (
        f"Server {sender.server} of the RewindDB cluster {sender.cluster_id}. `rewinddb status` says what is wrong now."
    )
    message.set_content("\n\n".join([*parts, *_overflow_line(records), "-- \n" + end]) + "\n")
    return message


def _paragraph(record: Row) -> str:
    since = f"since {_format_utc(record['since'])}"
    if record["until"] is None:
        return f"{_severity(record).capitalize()}, {since}:\n\n{record['description']}"
    return f"Over, {since} until {_format_utc(record['until'])}:\n\n{record['description']}"
