"""Notes how long each test takes, while its reach is measured.

A test that fails without a mistake has no time: it could notice none.

`-p tests.mutants.timing` loads it; an environment variable names the file that it writes.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

SECONDS = "MUTANTS_SECONDS"

_seconds: dict[str, float] = {}
_failed: set[str] = set()


def pytest_runtest_logreport(report: Any) -> None:
    _seconds[report.nodeid] = _seconds.get(report.nodeid, 0) + report.duration
    if report.failed:
        _failed.add(report.nodeid)


def pytest_sessionfinish(session: Any) -> None:
    if not hasattr(session.config, "workerinput"):
        Path(os.environ[SECONDS]).write_text(
            json.dumps({test: None if test in _failed else took for test, took in _seconds.items()}), "utf-8"
        )
