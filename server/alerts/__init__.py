"""Sends notifications about issues to Slack, PagerDuty, Alertmanager, webhooks and email.

    table          the system table `alert_targets`
    alarms         when a lasting issue becomes an alert ("alarm"), and when that is resolved
    service        which target is notified of what, and when
    messages       the payload for each kind of target
    sending        HTTP and SMTP delivery
    alert_wiring   assembly into a server

Deliveries are recorded in the log, so that a new leader neither repeats nor omits them.
"""
