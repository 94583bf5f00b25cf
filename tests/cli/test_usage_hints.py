"""A wrong guess at the command line leads to the right command."""

import re
import shlex

import click
import pytest
from click.testing import CliRunner

from rewinddb.cli.main import main
from rewinddb.cli.querying.error_hints import dialect_hint
from rewinddb.cli.usage_hints import EXAMPLES

pytestmark = pytest.mark.slow  # they import most commands


@pytest.mark.parametrize(
    ("guess", "answer"),
    [
        ("help undo", "`rewinddb undo --help`"),
        ("tables", "r.table_list()"),
        ("blame shop.items 1", "rewinddb history DB.TABLE KEY"),
        ("branch delete dev", "`rewinddb branch drop`"),
        ("branch staging", "rewinddb branch create NAME"),
        ("diff --since 1h", "`--from`"),
        ("writes --sinse 1h", "`--since`"),
        ("writes --branch dev", "-c HOST:PORT"),
        ("dump shop", "rewinddb dump -e DB"),
        ("rollback --to 5m", "rewinddb undo"),
    ],
)
def test_guess_is_answered(guess, answer):
    result = CliRunner().invoke(main, guess.split())
    assert result.exit_code == 2 and answer in result.stderr


def test_examples_parse(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("FILE", "ARCHIVE"):
        (tmp_path / name).touch()
    for example in (one for examples in EXAMPLES.values() for one in examples):
        command, words = main, shlex.split(example)
        while isinstance(command, click.Group):
            command = command.get_command(None, words.pop(0))
        assert command.make_context(example, words).args == []


@pytest.mark.parametrize(
    ("typed", "python"),
    [
        ("r.db('a').tableList()", "r.db('a').table_list()"),
        ("t.filter(p => p('n').gt(5).not())", "t.filter(lambda p: p['n'].gt(5).not_())"),
        ("t.getAll(1, {index: 'a'})", "t.get_all(1, index='a')"),
        ("t.update({n: r.row('x => y')})", """t.update({"n": r.row['x => y']})"""),
    ],
)
def test_hint_turns_javascript_into_python(typed, python):
    for new, old in re.findall(r"`(.*?)` for `(.*?)`", dialect_hint(typed)):
        typed = typed.replace(old, new)
    assert typed == python
