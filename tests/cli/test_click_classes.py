"""The help pages of all commands: nothing is truncated, and every option is described."""

import re

import click
import pytest
from click.testing import CliRunner

from rewinddb.cli.click_classes import GENERAL, SERVER, PathArgument, SectionedGroup, SectionOption, fields_to_options
from rewinddb.cli.main import SECTIONS, SUBCOMMANDS, main


def commands(command, path=()):
    """Each command below `command`, with the arguments that select it."""
    yield path, command
    if isinstance(command, click.Group):
        with click.Context(command) as ctx:
            for name in command.list_commands(ctx):
                yield from commands(command.get_command(ctx, name), (*path, name))


ALL = dict(commands(main))


@pytest.mark.parametrize("width", [80, 120])
@pytest.mark.parametrize("words", ALL, ids=" ".join)
def test_help_is_neither_truncated_nor_too_wide(words, width):
    page = CliRunner().invoke(main, [*words, "--help"], terminal_width=width).output
    assert page.startswith("Usage: ")
    assert max(map(len, page.splitlines())) <= width
    assert not re.search(r"\w\.\.\.", page)
    assert "RANGE" not in page


@pytest.mark.parametrize("words", ALL, ids=" ".join)
def test_every_option_has_help(words):
    flags = [flag for flag in ALL[words].params if isinstance(flag, click.Option) and not flag.hidden]
    assert [flag.opts for flag in flags if not re.match(r"[A-Za-z].{5}", flag.help or "")] == []


def test_server_errors_name_options():
    """A table that has the name of an option is not rewritten."""
    command = ALL["restore",]
    with command.make_context("restore", ["--to", "latest", "-c", "localhost", "-i", "shop.key"]):
        assert fields_to_options("Use `as`, `dry_run` or `replace`.") == "Use `--as`, `--dry-run` or `--replace`."
        assert fields_to_options("Table `key` has no `orders`.") == "Table `key` has no `orders`."


def test_path_options_expand_tilde_and_reject_empty_names(monkeypatch, tmp_path):
    """`--key-file=~/key` and `-f '~/dump'`, which the shell does not expand; and `--key-file "$NOT_SET"`."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "file").touch()
    (tmp_path / "folder").mkdir()
    count = 0
    for words, command in ALL.items():
        for flag in command.params:
            is_named_so = re.search(r"(^|_)(file|dir|directory)$", flag.name) and not getattr(flag, "is_flag", False)
            if isinstance(flag.type, click.Path) or flag.metavar == "FILE" or is_named_so:
                count += 1
                name = "file" if getattr(flag.type, "file_okay", False) else "folder"
                with click.Context(command) as ctx:
                    assert str(flag.type.convert(f"~/{name}", flag, ctx)) == f"{tmp_path}/{name}", (words, flag.name)
                    with pytest.raises(click.BadParameter, match="empty"):
                        flag.type.convert("", flag, ctx)
    assert count > 40


def test_main_help_lists_every_subcommand():
    lines = CliRunner().invoke(main, ["--help"], terminal_width=80).output.splitlines()
    assert {line.split()[0]: line.split(maxsplit=1)[1] for line in lines if re.match(r"  [a-z][a-z-]*  ", line)} == {
        name: place.summary for name, place in SUBCOMMANDS.items()
    }
    sections = [line for line in lines if re.match("[A-Z].*:$", line)]
    assert sections[1:] == [f"{title}:" for title in SECTIONS]


@click.group("tool", cls=SectionedGroup)
def tool():
    pass


@tool.command()
@click.argument("what")
@click.option("-c", cls=SectionOption, section=SERVER, required=True, help="Where to.")
@click.option("-q", cls=SectionOption, section=GENERAL, is_flag=True, help="Quiet.")
@click.option("--count", type=click.IntRange(1), help="How many.")
@click.option("--a-name-that-is-much-too-long", type=PathArgument(), help="Below it.")
@click.option("--secret", hidden=True)
def copy(**flags):
    """Copy something to some other place, and do not cut this sentence. More."""


def test_options_are_grouped_and_aligned():
    assert CliRunner().invoke(tool, ["copy", "--help"]).output.partition("Options:\n")[2].splitlines() == [
        "  --count N  How many.",
        "  --a-name-that-is-much-too-long PATH",
        "             Below it.",
        "",
        "Server to connect to:",
        "  -c TEXT    Where to. [required]",
        "",
        "General:",
        "  -q         Quiet.",
        "  --help     Show this message and exit.",
    ]
    assert CliRunner().invoke(tool, ["--help"]).output.splitlines()[2:] == [
        "Options:",
        "  --help  Show this message and exit.",
        "",
        "Commands:",
        "  copy  Copy something to some other place, and do not cut this sentence.",
    ]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["cpoy"], "No such command 'cpoy'. Did you mean `copy`?"),
        (["other"], "No such command 'other'."),
        (["copy", "a", "-c", "b", "--a-name-that-is-much-too-long", "~/a"], "home"),
    ],
)
def test_typo_is_a_usage_error(monkeypatch, words, said):
    monkeypatch.setattr("os.path.expanduser", lambda name: name)  # as if there were no home directory
    done = CliRunner().invoke(tool, words)
    assert done.exit_code == 2 and said in done.stderr


def test_error_is_unchanged_outside_a_command():
    assert fields_to_options("Use `dry_run`.") == "Use `dry_run`."
