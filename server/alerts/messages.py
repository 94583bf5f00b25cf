"""Formats alerts for each kind of target: plain JSON, Slack, PagerDuty Events v2, Alertmanager API v2, and email.

Every message about an alert carries the same key, so that receivers can deduplicate.
"""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from email.message import EmailMessage
from email.utils import format_datetime
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from rewinddb.model.text.escaping import escape_line
from rewinddb.model.text.formatting import format_time
from rewinddb.server.alerts import DESTRUCTIVE_QUERY
from rewinddb.server.alerts.splitting import length_of, split_text

if TYPE_CHECKING:  # the command line imports this module, and does not need Twisted
    from rewinddb.server.alerts.documents import AlertTarget, Notification

Json = dict[str, Any]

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
CHAT_LENGTH: Final = 2000  # Discord's limit. Rocket.Chat's is 5,000 by default, and Slack and Mattermost accept more
MAX_SERVER_LENGTH: Final = 100  # of its name, which begins each line of a chat message


class AlertSource(Struct, frozen=True):
    """The sending server's name and cluster."""

    server: str
    cluster_id: str


def _summary(alert: Notification) -> str:
    return escape_line(alert.description.partition("\n")[0])


def _headline(alert: Notification) -> str:
    return _summary(alert) if alert.is_open else f"Resolved: {_summary(alert)}"


def _severity(alert: Notification) -> str:
    return "critical" if alert.critical else "warning"


def _format_utc(ms: int) -> str:
    return f"{datetime.fromtimestamp(ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"


def web_messages(target: AlertTarget, source: AlertSource, alerts: Sequence[Notification]) -> Iterator[tuple[str, Any]]:
    """Yields (URL, JSON body) for each request about these alerts. For Slack, see `chat_messages`."""
    if target.kind == PAGERDUTY:
        for alert in alerts:
            for event in pagerduty_events(target.routing_key, source, alert):
                yield target.url, event
    elif target.kind == ALERTMANAGER:
        yield target.url, [item for alert in alerts for item in alertmanager_alerts(source, alert)]
    else:
        items = [_webhook_alert(alert) for alert in alerts]
        yield target.url, {"server": source.server, "cluster_id": source.cluster_id, "alarms": items}


def _webhook_alert(alert: Notification) -> Json:
    return {
        **{name: getattr(alert, name) for name in ("id", "type", "critical", "description", "info")},
        "status": "firing" if alert.is_open else "resolved",
        "since": format_time(alert.since_ms),
        "until": None if alert.until_ms is None else format_time(alert.until_ms),
    }


class ChatMessage(NamedTuple):
    """`completes` has the IDs of the alerts of which this is the last part."""

    text: str
    completes: list[str]


def chat_messages(source: AlertSource, alerts: Sequence[Notification], limit: int = CHAT_LENGTH) -> list[ChatMessage]:
    """Formats messages for Slack and compatible services, such as Mattermost, Rocket.Chat and Discord."""
    listed, lines = _listed(alerts), []
    for alert in listed:
        icon = ":red_circle:" if alert.critical else ":warning:"
        if alert.until_ms is not None:
            icon = ":white_check_mark:"
        prefix = f"{icon} *{_escaped(source.server[:MAX_SERVER_LENGTH])}* "
        *parts, last = split_text(_escaped(_headline(alert)), max(limit - length_of(prefix), MAX_SERVER_LENGTH))
        lines += [*(ChatMessage(prefix + part, []) for part in parts), ChatMessage(prefix + last, [alert.id])]
    lines += [ChatMessage(line, [one.id for one in alerts if one not in listed]) for line in _overflow_line(alerts)]
    messages = lines[:1]
    for line in lines[1:]:
        if length_of(text := f"{messages[-1].text}\n{line.text}") <= limit:
            messages[-1] = ChatMessage(text, messages[-1].completes + line.completes)
        else:
            messages.append(line)
    return messages


def _listed(alerts: Sequence[Notification]) -> list[Notification]:
    """Reports of destructive queries are never left out, because `rewinddb status` does not have them."""
    return [alert for at, alert in enumerate(alerts) if at < MAX_LISTED or alert.type == DESTRUCTIVE_QUERY]


def without_details(alert: Notification) -> Notification:
    """Returns a short substitute for an alert whose text a target refuses."""
    where = "The leader's log" if alert.type == DESTRUCTIVE_QUERY else "`rewinddb status`"
    return replace(
        alert, description=f"This target refused an alert of the type {alert.type}. {where} has it.", info={}
    )


def _escaped(text: str) -> str:
    return text.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")


def _overflow_line(alerts: Sequence[Notification]) -> list[str]:
    omitted = len(alerts) - len(_listed(alerts))
    return [f"and {omitted} more: `rewinddb status` lists all issues"] if omitted else []


def pagerduty_events(routing_key: str, source: AlertSource, alert: Notification) -> Iterator[Json]:
    """Yields trigger and resolve events. An unsent alert is triggered first, or PagerDuty would ignore its resolve.

    A change of severity resolves the alert first, since a trigger for an open alert pages nobody.
    """
    event = {"routing_key": routing_key, "dedup_key": f"{_cluster_of(source, alert)} {alert.id}"}
    payload = {
        "summary": next(split_text(_summary(alert), SUMMARY_LENGTH)),
        "source": source.server,
        "severity": _severity(alert),
        "timestamp": format_time(alert.since_ms),
        "class": alert.type,
        "group": source.cluster_id,
        "custom_details": {"description": alert.description, **alert.info},
    }
    if alert.replaces_severity:
        yield {**event, "event_action": "resolve"}
    if alert.until_ms is None or alert.is_new:
        yield {**event, "event_action": "trigger", "client": "RewindDB", "payload": payload}
    if alert.until_ms is not None:
        yield {**event, "event_action": "resolve"}


def _cluster_of(source: AlertSource, alert: Notification) -> str:
    """Returns the cluster ID at the time the alert fired, which is part of its identity at the target."""
    return alert.cluster_id or source.cluster_id


def alertmanager_alerts(source: AlertSource, alert: Notification) -> Iterator[Json]:
    """Alertmanager identifies an alert by its labels, so a change of severity ends one alert and begins another."""
    if alert.replaces_severity:
        yield _alertmanager_alert(source, replace(alert, critical=not alert.critical, until_ms=alert.since_ms))
    yield _alertmanager_alert(source, alert)


def _alertmanager_alert(source: AlertSource, alert: Notification) -> Json:
    """Builds one alert. Its labels do not depend on which member leads.

    A resolution ends at the alert's start. Any later time may still be in the future by Alertmanager's clock, and then
    it keeps the end of the earlier message, which is a day away.
    """
    expires = datetime.now(UTC) + ALERTMANAGER_TTL
    return {
        "labels": {
            "alertname": alert.type,
            "severity": _severity(alert),
            "cluster": _cluster_of(source, alert),
            "alarm": alert.id,
        },
        "annotations": {"summary": _summary(alert), "description": alert.description},
        "startsAt": format_time(alert.since_ms),
        "endsAt": expires.isoformat() if alert.until_ms is None else format_time(alert.since_ms),
    }


def build_email(target: AlertTarget, source: AlertSource, alerts: Sequence[Notification]) -> EmailMessage:
    message = EmailMessage()
    most_urgent = max(alerts, key=lambda alert: (alert.until_ms is None, alert.critical))
    others = f" (and {len(alerts) - 1} more)" if len(alerts) > 1 else ""
    message["Subject"] = f"[{escape_line(source.server)}] {_headline(most_urgent)[:SUBJECT_LENGTH]}{others}"
    message["From"] = target.mail_from
    message["To"] = ", ".join(target.mail_to)
    message["Date"] = format_datetime(datetime.now(UTC))
    message["Message-ID"] = _message_id(target, source, alerts)
    message["Auto-Submitted"] = "auto-generated"
    parts = [_paragraph(alert) for alert in _listed(alerts)]
    end = f"Server {source.server} of the RewindDB cluster {source.cluster_id}. `rewinddb status` lists its issues."
    message.set_content("\n\n".join([*parts, *_overflow_line(alerts), "-- \n" + end]) + "\n")
    return message


def _message_id(target: AlertTarget, source: AlertSource, alerts: Sequence[Notification]) -> str:
    """A repeated attempt has the same ID, so that a mailbox can drop the copy of a message that had arrived."""
    states = [(alert.id, alert.since_ms, alert.until_ms, alert.critical, alert.description) for alert in alerts]
    digest = sha256(repr((source.cluster_id, target.name, states)).encode()).hexdigest()[:32]
    return f"<{digest}@{target.mail_from.rpartition('@')[2].rstrip('>') or 'rewinddb'}>"


def _paragraph(alert: Notification) -> str:
    since = f"since {_format_utc(alert.since_ms)}"
    if alert.until_ms is None:
        return f"{_severity(alert).capitalize()}, {since}:\n\n{alert.description}"
    return f"Resolved, {since} until {_format_utc(alert.until_ms)}:\n\n{alert.description}"
