"""The report of `assert` statements that never execute."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.assert_coverage import unexecuted

TESTS = """
import pytest

def test_empty_loop():
    for row in []:
        assert row == "never"
    assert "always"

@pytest.mark.skip
def test_skipped():
    assert "unknown"
"""


@pytest.mark.slow
def test_only_unexecuted_asserts_of_passed_tests_are_reported(tmp_path):
    (tmp_path / "test_inner.py").write_text(TESTS)
    variables = {
        "ASSERT_COVERAGE": str(tmp_path / "runs"),
        "PYTHONPATH": str(Path(__file__).parents[1]),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [sys.executable, "-m", "pytest", "-p", "tests.assert_coverage"]
    subprocess.run(command, cwd=tmp_path, env=os.environ | variables, check=True)
    [line] = unexecuted(tmp_path / "runs")
    assert line.endswith("test_inner.py:6: assert row == 'never'")
