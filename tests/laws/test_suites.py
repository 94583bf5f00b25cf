"""A pattern in integration/suites.py that matches no test, as after a rename, silently changes what CI runs."""

import re
from fnmatch import fnmatchcase

from integration import ROOT
from integration.suites import EXTENDED, LONGEST, REAL_STARTS, SLOW_RESTARTS


def test_every_pattern_matches_an_integration_test():
    tests = [
        f"{path.name}::{name}"
        for path in (ROOT / "integration").rglob("test_*.py")
        for name in re.findall(r"^(?:async )?def (test_\w+)", path.read_text(encoding="utf-8"), re.MULTILINE)
    ]
    patterns = [*EXTENDED, *LONGEST, *REAL_STARTS, *SLOW_RESTARTS]
    by_name = [pattern for pattern in patterns if not pattern.endswith("]")]  # the others select a parameter
    assert [pattern for pattern in by_name if not any(fnmatchcase(test, pattern) for test in tests)] == []
