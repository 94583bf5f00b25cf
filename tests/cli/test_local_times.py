"""Times as people type them, in a zone with daylight saving."""

import json
import time
from datetime import datetime

import click
import pytest
from click.testing import CliRunner

from rewinddb.cli.local_times import TARGET, translate_time
from rewinddb.cli.main import main
from rewinddb.cli.options import output_options
from rewinddb.model.errors import BadSetting

NOW = datetime.fromisoformat("2026-03-29T06:00+02:00")  # three hours after the clocks went forward


@pytest.fixture(autouse=True)
def _central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("typed", "target"),
    [
        ("10m", "-10m"),
        ("1h30m", "-1h30m"),
        ("2 hours ago", "-2h"),
        ("an hour ago", "-1h"),
        ("2 days 5 secs", "-2d5s"),
        ("-10min", "-10m"),
        ("today", "2026-03-29T00:00:00+01:00"),
        ("Yesterday", "2026-03-28T00:00:00+01:00"),
        ("yesterday at 5pm", "2026-03-28T17:00:00+01:00"),
        ("12:30 am", "2026-03-29T00:30:00+01:00"),
        ("5:45", "2026-03-29T05:45:00+02:00"),
        ("06:01", "2026-03-29T06:01:00+02:00"),
        ("23:50", "2026-03-28T23:50:00+01:00"),
        ("02:30 UTC", "2026-03-29T02:30:00+00:00"),
        ("2026-01-02", "2026-01-02T00:00:00+01:00"),
        ("2025-07-02T05:45:10.250", "2025-07-02T05:45:10.250000+02:00"),
    ],
)
def test_translation(typed, target):
    assert translate_time(typed, NOW).target == target


def test_recovery_targets_and_nonsense_are_left_to_the_command():
    targets = ["latest", "now", "-10m", "now-10m", "index:5", "image:10m", "before-drop:today", "2026-03-01Z"]
    targets += ["2026-03-01 12:00 UTC", "2026-07-01 12:00 CET", "2026-03-01+05:00"]
    nonsense = ["", "10", "20260301", "10ms", "1M", "2 months ago", "25:00", "13pm", "2026-02-30", "05:45 PST"]
    assert [text for text in (*targets, *nonsense, "9" * 20 + "w") if translate_time(text, NOW)] == []


@pytest.mark.parametrize(
    ("typed", "reason"),
    [("02:30", "does not exist"), ("2025-10-26 02:30", r"02:30:00.000\+02:00 or 2025-10-26T02:30:00.000\+01:00")],
)
def test_skipped_and_repeated_hours_are_refused(typed, reason):
    with pytest.raises(BadSetting, match=reason):
        translate_time(typed, NOW)


def test_meaning_goes_to_standard_error_and_a_refusal_is_json_too():
    @click.command()
    @click.option("--to", type=TARGET)
    @output_options
    def command(to, **flags):
        click.echo(to)

    result = CliRunner().invoke(command, ["--to", "2025-01-02 05:45"])
    assert result.stdout == "2025-01-02T05:45:00+01:00\n" and "2025-01-02T05:45:00.000+01:00" in result.stderr
    assert CliRunner().invoke(command, ["--to", "10m", "-q"]).output == "-10m\n"
    result = CliRunner().invoke(command, ["--to", "2025-10-26 02:30", "--json"])
    assert result.exit_code == 2 and "twice" in json.loads(result.stdout)["error"]


@pytest.mark.slow
def test_every_time_parameter_has_the_type():
    from rewinddb.cli.restore import restore_point_in_time

    def parameters(command):
        yield from command.params
        for name in command.list_commands(None) if isinstance(command, click.Group) else ():
            yield from parameters(command.get_command(None, name))

    found = [*parameters(main), *restore_point_in_time.params]
    assert {one.type for one in found if one.metavar in ("TARGET", "TIME")} == {TARGET}
