"""The options for a retention policy."""

import pytest
from click.testing import CliRunner

from rewinddb.cli.main import main


@pytest.mark.slow
@pytest.mark.parametrize("command", [["update", "main"], ["add", "main", "file:///unused"]], ids=["update", "add"])
@pytest.mark.parametrize("option", ["--keep-days=nan", "--window-days=inf", "--keep-days=-1e999"])
def test_days_must_be_finite(command, option):
    result = CliRunner().invoke(main, ["vault", *command, option])
    assert result.exit_code == 2 and "finite" in result.stderr
