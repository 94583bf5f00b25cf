"""PagerDuty's events go to the URL in LOCAL_PAGERDUTY."""

import os

CONSTANTS = {"rewinddb.server.alerts.messages": {"PAGERDUTY_URL": os.environ["LOCAL_PAGERDUTY"]}}
