"""Sends notifications about issues to Slack, PagerDuty, Alertmanager, webhooks and email.

    startup         what every server has; it loads `sending`, which creates the service
    documents       targets and alerts as they are stored
    targets_table   the system table `alert_targets`
    state           when a lasting issue becomes an alert, and when that is resolved
    accidents       which destructive queries become an alert
    routine         which of them are routine work
    store           the alerts in memory, and their record in the log or the data directory
    watchdog        the alert about a blocked event loop
    service         which target is notified of what, and when
    messages        the payload for each kind of target
    splitting       long texts in parts
    delivery        HTTP and SMTP requests

Alerts are sent from memory and recorded afterwards, so that a new leader omits none, and rarely repeats one.

A long message for `slack` is split between sentences into parts of 2,000 characters, which Discord accepts too.
PagerDuty's summary has the first sentences, and its details have all.

If a target refuses a message (HTTP 400, 413 or 422, or a mail server after receiving it), its alerts are sent one by
one. One that is still refused is logged, and replaced by a short notice.
"""

from typing import Final

TARGETS_TABLE: Final = "alert_targets"
DESTRUCTIVE_QUERY: Final = "destructive_query"  # the type of the alerts that report an event instead of an issue
ALERT_TEST: Final = "alert_test"
