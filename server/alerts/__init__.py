"""Sends notifications about issues to Slack, PagerDuty, Alertmanager, webhooks and email.

    documents       targets and alerts as they are stored
    targets_table   the system table `alert_targets`
    state           when a lasting issue becomes an alert, and when that is resolved
    accidents       which destructive queries become an alert
    routine         which of them are routine work
    service         which target is notified of what, and when
    messages        the payload for each kind of target
    splitting       long texts in parts
    delivery        HTTP and SMTP requests

Deliveries are recorded in the log, so that a new leader neither repeats nor omits them.
"""

from typing import Final

TARGETS_TABLE: Final = "alert_targets"
DESTRUCTIVE_QUERY: Final = "destructive_query"  # the type of the alerts that report an event instead of an issue
ALERT_TEST: Final = "alert_test"
