"""The names of the system collections in which alerts store their documents. Imports nothing from the project."""

from __future__ import annotations

from typing import Final

TARGETS: Final = "alert_targets"
ALERTS: Final = "alerts"  # documents as described in `alarms`
