"""Checks that the commands in the manual exist and have the flags that it gives them."""

import re

import click

from rewinddb.cli.dump import restore as restore_archive
from rewinddb.cli.main import main
from rewinddb.cli.restore import restore_point_in_time
from tests.manual.reference import ROOT

# From `rewinddb` or the deployment guide's `rdb` to the end of the code span, line or shell command.
INVOCATION = re.compile(r"(?:`|^ {4}|\$ |-- |\| |/bin/)(?:rewinddb|rdb) ([a-z][^`#|>\n]*)", re.MULTILINE)


def unknown_words(line):
    words = line.partition(" -- ")[0].split()
    command = main
    while isinstance(command, click.Group) and words and not words[0].startswith("-"):
        name = words.pop(0)
        command = command.get_command(click.Context(command), "serve" if name == "rethinkdb" else name)
        if command is None:
            return [name]
    commands = (restore_archive, restore_point_in_time) if command.name == "restore" else (command,)
    known = {name for one in commands for option in one.params for name in (*option.opts, *option.secondary_opts)}
    return [word for word in words if re.match(r"--?[a-z]", word) and word.partition("=")[0] not in known]


def test_unknown_commands_and_flags_are_detected():
    assert unknown_words("vault create main") == ["create"]
    assert unknown_words("restore --to -10m --overwrite") == ["--overwrite"]


def test_documented_commands_and_flags_exist():
    pages = [path for path in (*ROOT.glob("*.md"), *ROOT.glob("docs/*.md")) if path.name != "commands.md"]
    lines = [
        (path.name, line)
        for path in pages
        for line in INVOCATION.findall(path.read_text(encoding="utf-8").replace("\\\n", ""))
    ]
    assert len(lines) > 100
    assert [(name, line, unknown) for name, line in lines if (unknown := unknown_words(line))] == []
