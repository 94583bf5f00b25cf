"""Sends notifications about issues to Slack, PagerDuty, Alertmanager, webhooks and email.

    documents       targets and alerts as they are stored
    targets_table   the system table `alert_targets`
    state           when a lasting issue becomes an alert, and when that is resolved
    accidents       which destructive queries become an alert
    service         which target is notified of what, and when
    messages        the payload for each kind of target
    delivery        HTTP and SMTP requests

Deliveries are recorded in the log, so that a new leader neither repeats nor omits them.
"""

from typing import Final

TARGETS_TABLE: Final = "alert_targets"
