"""Checks the examples of the manual without running them; `integration/manual/test_guides.py` runs them."""

import re

import click
import pytest

from rewinddb.cli.dump import restore as restore_archive
from rewinddb.cli.main import main
from rewinddb.cli.restore import restore_point_in_time
from rewinddb.conf.settings import load
from tests.manual.code_blocks import BLOCK, EXECUTABLE, SHOWN_ONLY, parse, read_blocks
from tests.manual.outputs import matches
from tests.manual.pages import written_pages
from tests.manual.reference import ROOT
from tests.manual.steps import STEPS, Step, merge, read_with_steps, steps_file

# From `rewinddb` to the end of the code span, line or shell command.
INVOCATION = re.compile(r"(?:`|^|^ {4}|\$ |-- |\| |/bin/)rewinddb ([a-z][^`#|>\n]*)", re.MULTILINE)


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


@pytest.mark.parametrize("page", written_pages())
def test_no_example_escapes_its_test(page):
    """A block without a known language would not be run, and a misplaced comment would have no effect."""
    assert {block.language for block in read_blocks(page)} <= {*EXECUTABLE, *SHOWN_ONLY}
    prose = BLOCK.sub("", (ROOT / page).read_text(encoding="utf-8"))
    assert re.findall(r"(?<=\n\n) {4,}\S.*|^ *```.*|^<!-- (?:test|file|not run).*", prose, re.MULTILINE) == []


def test_every_step_has_its_place_on_a_page():
    pages = [page for page in written_pages() if any(isinstance(one, Step) for one in read_with_steps(page))]
    assert set(map(steps_file, pages)) == set(STEPS.glob("*.py"))


def test_steps_are_keyed_by_heading_and_block():
    page = "# A\n```sh\n# one\n```\n```sh\ntwo\n```\n## B\n"
    merged = merge(page, "# %% B: start\nlast\n# %% A: after block 1\nbetween\n")
    assert [one.code.strip() for one in merged] == ["# one", "between", "two", "last"]
    with pytest.raises(LookupError, match="A: after block 3"):
        merge(page, "# %% A: after block 3\nlost\n")


def test_documented_settings_are_valid(tmp_path):
    examples = [block.code for page in written_pages() for block in read_blocks(page) if block.language == "yaml"]
    assert examples
    file = tmp_path / "settings.yaml"
    for example in examples:
        file.write_text(re.sub(r"(?<=_file: )[^\s,}]+", str(file), example))  # named files must exist
        load(file)


def test_commands_span_lines_and_omit_output():
    [block] = parse("```console\n$ one \\\n  two\nit's output\nb$ jq '.\n.' # it's a comment\n```")
    assert list(block.commands()) == [("", "one \\\n  two"), ("b", "jq '.\n.' # it's a comment")]


def test_shown_output_may_differ_only_in_what_varies():
    real = "test.menu as of log index 17 (2026-12-29T02:46:23.185Z)\n4 rows, 93 B in 1.06 seconds\nrestore successful\n"
    assert matches("test.menu as of log index 9 (2026-03-01T12:00:00.000Z)\n4 rows, 1.2 KB in 1 second\n...", real)
    assert matches("...\n4 rows, ...\nrestore successful", real)
    assert not matches("...\n3 rows, ...\nrestore successful", real)
    assert not matches("restore successful", real)
