"""Tables, exit codes, and what --json and --quiet print."""

import io
import json
import re
import sys

import click
import pytest
from click.testing import CliRunner

from rewinddb.cli.options import output_options
from rewinddb.cli.output import Output, format_table, parse_key
from rewinddb.model.errors import BadSetting, ToolFailed


def test_key_that_a_number_would_round_is_a_string():
    rounded = ["9007199254740993", "[1, 9007199254740993]", "9" * 400]
    assert list(map(parse_key, ["9007199254740992", *rounded])) == [1 << 53, *rounded]


def test_columns_are_aligned_by_display_width():
    assert format_table(("NAME", "N"), [("日本語", "1"), ("a", "22"), ("short",)]) == [
        "NAME    N",
        "日本語  1",
        "a       22",
        "short",
    ]


@pytest.mark.parametrize("text", ["[bold]a[/bold] [/x] :smile:", "word " * 5000 + "end"], ids=["markup", "long"])
def test_cell_is_printed_verbatim(text, monkeypatch):
    monkeypatch.setenv("COLUMNS", "20")
    monkeypatch.setenv("FORCE_COLOR", "1")
    assert format_table(("A", "B"), [("a", text)])[1:] == [f"a  {text}"]


def test_control_characters_in_a_cell_are_escaped():
    assert format_table(("A",), [("a\nb\x1b[2J",)])[1:] == ["a\\nb\\u001b[2J"]


def run(error, *arguments):
    @click.command()
    @output_options
    def command(**flags):
        output = Output(flags)
        with output.errors():
            output.notice("notice")
            output.warn("warning")
            if error is not None:
                raise error
            output.done(["result"], {"rows": 1})

    return CliRunner().invoke(command, arguments, catch_exceptions=False)


@pytest.mark.parametrize(
    ("arguments", "stdout", "has_notice"),
    [((), "result\n", True), (("-q",), "", False), (("--json",), '{"rows": 1}\n', False)],
)
def test_only_the_result_goes_to_standard_output(arguments, stdout, has_notice):
    result = run(None, *arguments)
    assert (result.exit_code, result.stdout, "notice" in result.stderr) == (0, stdout, has_notice)
    assert "warning" in result.stderr


@pytest.mark.parametrize(("kind", "code"), [(ToolFailed, 1), (BadSetting, 2)])
def test_error_is_a_document_and_an_exit_code(kind, code):
    result = run(kind("What.", "Remedy."), "--json")
    assert result.exit_code == code
    assert json.loads(result.stdout) == {"error": "What.", "hint": "Remedy.", "warnings": ["warning"]}
    assert "What. Remedy." in result.stderr


@pytest.mark.parametrize(("fields", "code"), [({}, 1), ({"dry_run": True}, 0), ({"state": "planned"}, 0)])
def test_incomplete_job_fails_the_command_even_if_quiet(capsys, fields, code):
    with pytest.raises(SystemExit) as ended:
        Output({"quiet": True, "as_json": False}).done(["5 rows reverted."], {"incomplete": ["A\x1b[2J."], **fields})
    printed = capsys.readouterr().err
    assert ended.value.code == code and "incomplete" in printed and "  - A" in printed and "\x1b" not in printed


def test_message_during_a_progress_bar_has_its_own_unbroken_line(monkeypatch):
    terminal = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
    monkeypatch.setattr(terminal, "isatty", lambda: True)
    monkeypatch.setattr(sys, "stderr", terminal)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "60")
    output, message = Output({"quiet": False, "as_json": False}), "[bold] :smile: " + "long " * 20 + "text"
    with output.progress_bar("restore", 10):
        output.notice(message)
    assert message in re.split(r"[\r\n]", click.unstyle(terminal.buffer.getvalue().decode()))
