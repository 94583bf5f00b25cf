"""Options that take a number of days or hours."""

import pytest
from click.testing import CliRunner

from rewinddb.cli.main import main


@pytest.mark.slow
@pytest.mark.parametrize("command", [["update", "main"], ["add", "main", "file:///unused"]], ids=["update", "add"])
@pytest.mark.parametrize("option", ["--keep-days=nan", "--window-days=inf", "--keep-days=-1e999"])
def test_days_must_be_finite(command, option):
    result = CliRunner().invoke(main, ["vault", *command, option])
    assert result.exit_code == 2 and "finite" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("hours", "reason"), [("nan", "finite"), ("0", "range")])
def test_hours_of_an_invitation_must_be_finite_and_positive(hours, reason):
    result = CliRunner().invoke(main, ["member", "invite", "--hours", hours])
    assert result.exit_code == 2 and reason in result.stderr
