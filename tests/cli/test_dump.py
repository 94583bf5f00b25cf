"""The options, summaries and progress bars of the dump commands, without a server."""

import json
import re
import socket
import sys
from ast import literal_eval
from collections.abc import Callable
from io import StringIO
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest
from click.testing import CliRunner

from rewinddb.cli.dump import dump, export, import_, index_rebuild, restore
from rewinddb.cli.options import (
    archive_options,
    client_options,
    load_options,
    parse_delimiter,
    parse_field_names,
    parse_table_option,
    pop_connection_params,
    pop_load_options,
    read_options,
)
from rewinddb.dump import progress
from rewinddb.dump.dump import DumpSummary, remove_line_breaks
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.restore_archive import RestoreSummary
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.formatting import plural
from rewinddb.operating_system.control_groups import core_count


def echoing_command(*flags: Callable[[Any], Any]) -> click.Command:
    """Returns a command with these options that prints their values."""

    def show(**flags: Any) -> None:
        click.echo(str(flags))

    for add in reversed(flags):
        show = add(show)
    return click.command()(show)


def loading_command() -> click.Command:
    @click.command()
    @load_options
    @client_options
    def show(quiet: bool, debug: bool, as_json: bool, **flags: Any) -> None:
        target = pop_connection_params(flags)
        click.echo(f"{target.host} {target.port} {target.user} {target.password} {target.tls_cert}")
        click.echo(str(sorted(pop_load_options(flags).items())))
        assert not flags

    return show


def shown(*arguments: str, **environment: str) -> str:
    result = CliRunner().invoke(loading_command(), arguments, env=environment, input="asked\n")
    return result.output.strip().splitlines()[-2 if result.exit_code == 0 else -1]


def test_failure_is_a_json_document() -> None:
    """For scripts, which read the standard output."""
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))  # and does not listen
        place = f"127.0.0.1:{nobody.getsockname()[1]}"
        result = CliRunner().invoke(dump, ["--json", "-c", place, "-f", "never.tar.gz"])
    assert result.exit_code == 1
    assert place in json.loads(result.stdout)["error"]


@pytest.mark.parametrize(
    ("arguments", "environment", "expected"),
    [
        ([], {}, "localhost 28015 admin None None"),
        (["-c", "db.example:29"], {}, "db.example 29 admin None None"),
        (["-c", "db.example"], {}, "db.example 28015 admin None None"),
        (["-c", ":29"], {}, "localhost 29 admin None None"),
        (["-c", "[::1]:29"], {}, "::1 29 admin None None"),
        (["--host-name", "h", "--driver-port", "5", "-u", "me"], {}, "h 5 me None None"),
        ([], {"RETHINKDB_DRIVER_PORT": "77", "RETHINKDB_HOSTNAME": "e", "RETHINKDB_USER": "u"}, "e 77 u None None"),
        (["-p"], {}, "localhost 28015 admin asked None"),
        (["-c", "h:99999"], {}, "Error: Invalid 'host:port' format: h:99999"),
        (["-c", "h:x"], {}, "Error: Invalid 'host:port' format: h:x"),
        (["-c", "h:0"], {}, "Error: Invalid 'host:port' format: h:0"),
        (["-c", "h:65536"], {}, "Error: Invalid 'host:port' format: h:65536"),
        (["-c", " h:65535 "], {}, "h 65535 admin None None"),
        (["-c", "h", "--driver-port", "1"], {}, "h 1 admin None None"),
    ],
)
def test_connection_options(arguments: list[str], environment: dict[str, str], expected: str) -> None:
    assert shown(*arguments, **environment) == expected


def test_password_file(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("pass word\n")
    assert shown("--password-file", str(tmp_path / "secret")) == "localhost 28015 admin pass word None"
    secret = str(tmp_path / "secret")
    assert shown("--password-file", secret, "-p", "--tls-cert", secret) == f"localhost 28015 admin pass word {secret}"
    for flag in ("--password-file", "--tls-cert"):
        assert "does not exist" in shown(flag, str(tmp_path / "none")) and "is a directory" in shown(
            flag, str(tmp_path)
        )


def test_load_options() -> None:
    runner = CliRunner()
    usual = runner.invoke(loading_command(), []).output.splitlines()[1]
    assert usual == str(
        [
            ("clients", 8),
            ("create", {}),
            ("force", False),
            ("keep_partial", False),
            ("with_indexes", True),
        ]
    )
    flags = "--clients 2 --hard-durability --force --no-secondary-indexes --shards 2 --replicas 3 --batch-size 50"
    changed = runner.invoke(loading_command(), [*flags.split(), "--max-document-size", "99"]).output.splitlines()[1]
    assert changed == str(
        [
            ("batch_rows", 50),
            ("clients", 2),
            ("create", {"shards": 2, "replicas": 3}),
            ("force", True),
            ("keep_partial", False),
            ("row_bytes_max", 99),
            ("with_indexes", False),
        ]
    )


def test_option_value_parsers() -> None:
    assert [parse_delimiter(text) for text in (None, ";", "\\t")] == [",", ";", "\t"]
    with pytest.raises(BadSetting):
        parse_delimiter(";;")
    with pytest.raises(BadSetting):
        parse_delimiter('"')
    assert [parse_field_names(text) for text in (None, "id", "id, full name")] == [None, ("id",), ("id", " full name")]
    assert parse_field_names('id,"price, EUR",12"" pipe') == ("id", "price, EUR", '12"" pipe')
    with pytest.raises(BadSetting, match='id,"price'):
        parse_field_names('id,"price')
    assert parse_table_option("a.b") == ("a", "b")
    with pytest.raises(BadSetting):
        parse_table_option("a")


def test_archive_options() -> None:
    command = echoing_command(archive_options, read_options)
    usual = {"file": None, "selected": (), "overwrite_file": False, "compress": None, "level": None}
    usual |= {"threads": core_count(), "clients": 3, "read_outdated": False}
    assert literal_eval(CliRunner().invoke(command, []).output) == usual
    flags = [
        "-f",
        "a.tar",
        "-e",
        "shop",
        "-e",
        "logs.old",
        "--overwrite-file",
        "--compress",
        "zst",
        "--level",
        "22",
        "--threads",
        "1",
        "--clients",
        "1",
    ]
    assert literal_eval(CliRunner().invoke(command, flags).output) == {
        "file": "a.tar",
        "selected": ("shop", "logs.old"),
        "overwrite_file": True,
        "compress": "zst",
        "level": 22,
        "threads": 1,
        "clients": 1,
        "read_outdated": False,
    }


@pytest.mark.parametrize("flag", ["--clients", "--shards", "--replicas", "--batch-size", "--driver-port"])
def test_zero_is_rejected(flag: str) -> None:
    assert CliRunner().invoke(loading_command(), [flag, "1"]).exit_code == 0
    refused = CliRunner().invoke(loading_command(), [flag, "0"])
    assert refused.exit_code == 2 and f"Invalid value for '{flag}'" in refused.output


@pytest.mark.parametrize("command", [dump, restore, export, import_, index_rebuild])
def test_help_lists_exit_codes(command: click.Command) -> None:
    output = CliRunner().invoke(command, ["--help"]).output
    assert "Exit codes: 0" in output


def test_summary_lines_match_rethinkdb() -> None:
    assert DumpSummary().line() == ("0 rows exported from 0 tables, with 0 secondary indexes, and 0 hook functions")
    assert DumpSummary(rows=1, tables=1, indexes=1, hooks=1).line() == (
        "1 row exported from 1 table, with 1 secondary index, and 1 hook function"
    )
    assert RestoreSummary(rows=1, tables=1, seconds=1.234).line() == "1 row imported to 1 table in 1.23 secs"
    assert RestoreSummary(rows=2, tables=3).line() == "2 rows imported to 3 tables in 0.00 secs"
    assert plural(2, "index", "indexes") == "2 indexes"


def test_line_breaks_are_removed_from_rows() -> None:
    row = b'{"a": "x\\ny"}'
    assert remove_line_breaks(row) is row
    assert remove_line_breaks(b'{"a":\r\n1}') == b'{"a":  1}'
    assert remove_line_breaks(b'{"a":\n1}') == remove_line_breaks(b'{"a":\r1}') == b'{"a": 1}'


@pytest.mark.slow
def test_progress_bar_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    class Terminal(StringIO):
        def isatty(self) -> bool:
            return True

    def last_shown(work: Callable[[ProgressBar], None]) -> str:
        terminal = Terminal()
        monkeypatch.setattr(sys, "stderr", terminal)
        with ProgressBar("restore", 200) as bar:
            work(bar)
        lines = [line for line in re.split(r"[\r\n]", click.unstyle(terminal.getvalue())) if "rows" in line]
        return lines[-1]

    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "200")
    parts = last_shown(lambda bar: bar.add(rows=1234, parts=50))
    assert "restore" in parts and " 25% 1,234 rows, " in parts
    rows = last_shown(lambda bar: (bar.measure_by_rows(40), bar.add(rows=30, parts=1)))  # type: ignore[func-returns-value]
    assert " 75% 30 rows, " in rows
    more = last_shown(lambda bar: (bar.add(parts=200), bar.start_phase("indexes", 10), bar.add(parts=1)))  # type: ignore[func-returns-value]
    assert "indexes" in more and " 10% " in more


def test_progress_bar_is_throttled_and_hidden_when_quiet(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, terminal = SimpleNamespace(now_s=0.0), StringIO()
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr(sys, "stderr", terminal)
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    drawn: list[tuple[int, float]] = []
    monkeypatch.setattr(
        "rich.progress.Progress.update", lambda *_, completed, rate, **more: drawn.append((completed, rate))
    )
    for show in (False, True):
        clock.now_s = 100.0
        with ProgressBar("dump", 10, show) as bar:
            for _ in range(3):
                clock.now_s += 0.125
                bar.add(rows=1, parts=2)
        assert (terminal.getvalue() != "", drawn) == (show, [(4, 8.0), (6, 8.0)] if show else [])


def test_progress_is_counted_without_a_terminal() -> None:
    with ProgressBar("work", 10) as bar:
        bar.add(rows=2, parts=3)
        bar.measure_by_rows(4)
        bar.add(rows=2)
        bar.start_phase("more", 5)
        bar.add(parts=1)
    assert (bar.rows, bar.parts) == (4, 1)


@pytest.mark.parametrize(
    ("command", "arguments", "why"),
    [
        (dump, ["-f", "new.tar.gz", "--level", "12"], "--level"),
        (dump, ["-f", "rows.csv"], "Output file already exists"),
        (dump, ["-f", "folder"], "Output file already exists"),
        (dump, ["-f", "folder", "--overwrite-file"], "Output file already exists"),
        (restore, ["folder"], "`rewinddb import -d folder -c 127.0.0.1:"),
        (restore, ["none.tar"], "Archive file does not exist: none.tar"),
        (export, ["-d", "."], "already exists"),
        (export, ["-d", "new", "--fields", "a"], "--fields option can only be used when exporting a single table"),
        (export, ["-d", "new", "--fields", "a", "-e", "db"], "--fields option can only be used when exporting a singl"),
        (export, ["-d", "new", "--format", "csv"], "CSV files require the '--fields' option"),
        (export, ["-d", "new", "--delimiter", ";"], "--delimiter option is only valid for CSV"),
        (export, ["-d", "new", "--spreadsheet"], "--spreadsheet option is only valid for CSV"),
        (import_, [], "Either -f/--file or -d/--directory is required"),
        (import_, ["-d", "folder", "-f", "rows.csv"], "Either -f/--file or -d/--directory is required"),
        (import_, ["-d", "folder", "--pkey", "a"], "--pkey option is not valid when importing a directory"),
        (import_, ["-f", "rows.csv", "--table", "a.b", "-i", "a"], "-i/--import can only be used when importing a dir"),
        (import_, ["-f", "rows.csv"], "A value is required for --table"),
        (import_, ["-f", "rows.csv", "--table", "a.b", "--no-header"], "--custom-header is required if --no-header"),
    ],
)
def test_invalid_options_are_rejected_before_connecting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: click.Command, arguments: list[str], why: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "folder").mkdir()
    (tmp_path / "rows.csv").write_text("mine")
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))  # and does not listen
        result = CliRunner().invoke(command, [*arguments, "-c", f"127.0.0.1:{nobody.getsockname()[1]}"])
    assert result.exit_code == 2 and why in " ".join(result.output.split())
    assert sorted(path.name for path in tmp_path.iterdir()) == ["folder", "rows.csv"]
    assert (tmp_path / "rows.csv").read_text() == "mine"
