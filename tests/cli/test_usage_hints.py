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
        ("--verison", "`--version`"),
        ("writes --branch dev", "-c HOST:PORT"),
        ("dump shop", "rewinddb dump --table DB"),
        ("restore latest", "--to TARGET"),
        ("restore latest --target x", "--data-dir NEW_DIRECTORY"),
        ("undo --last", "`rewinddb writes`"),
        ("backup ls", "`rewinddb backups`"),
        ("backup verify", "`rewinddb verify`"),
        ("shell -c r.db_list()", "`rewinddb query QUERY`"),
        ("erase --table a.x --table a.y 1", "only once"),
        ("rollback --to 5m", "rewinddb undo"),
    ],
)
def test_guess_is_answered(guess, answer):
    result = CliRunner().invoke(main, guess.split())
    assert result.exit_code == 2 and answer in result.stderr


@pytest.mark.parametrize("guess", ["cluster status", "show 11", "snapshots", "check", "prune", "remote", "vault frob"])
def test_uncertain_command_gets_the_list_of_commands(guess):
    result = CliRunner().invoke(main, guess.split())
    listing = CliRunner().invoke(main, ["vault", "--help"] if "vault" in guess else ["--help"]).output
    commands = re.findall(r"^  [a-z][a-z-]*  ", listing, re.MULTILINE)
    assert result.exit_code == 2 and "Did you mean" not in result.stderr
    assert commands and all(line in result.stderr for line in commands)


@pytest.mark.parametrize(
    ("guess", "listed"),
    [
        ("undo 11 -y", "--dry-run"),
        ("undo --id 11", "--by"),
        ("undo --last", "--since"),
        ("restore --at 1m", "--force"),
        ("restore --to 1m --from x", "--since"),
        ("export -o users.csv", "-d, --directory"),
        ("backup --tag x", "--name"),
        ("branch -d dev", "drop"),
        ("-c r.db_list()", "query"),
    ],
)
def test_uncertain_option_gets_the_list_of_what_is_accepted(guess, listed):
    result = CliRunner().invoke(main, guess.split())
    assert result.exit_code == 2 and "Did you mean" not in result.stderr
    assert f"\n  {listed} " in result.stderr and "--password-file FILE  " not in result.stderr


def parsed(line):
    command, words = main, shlex.split(line)
    while isinstance(command, click.Group) and not words[0].startswith("-"):
        command = command.get_command(None, words.pop(0))
    return command.make_context(line, words)


@pytest.mark.parametrize(
    ("with_option", "earlier"),
    [
        ("history 1 --table a.x", "history a.x 1"),
        ("erase --table=a.x 1 -- --table", "erase a.x 1 -- --table"),
        ("undrop --table a.x --list", "undrop a.x --list"),
        ("writes --table a.x --table b c", "writes a.x b c"),
        ("diff --from index:1 --table a.x", "diff --from index:1 a.x"),
        ("restore --to latest --table a.x -i b", "restore --to latest -i a.x --import b"),
        ("restore - --table a.x", "restore - -i a.x"),
        ("index-rebuild --table a.x", "index-rebuild -r a.x"),
        *(
            (f"{command} --table a.x", f"{command} -e a.x")
            for command in ("dump", "export", "backup", "replicate", "schedule add n c", "backups export --to latest")
        ),
    ],
)
def test_table_option_equals_the_earlier_spelling(with_option, earlier):
    assert parsed(with_option).params == parsed(earlier).params


def test_examples_parse(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("FILE", "ARCHIVE"):
        (tmp_path / name).touch()
    for example in (one for examples in EXAMPLES.values() for one in examples):
        assert parsed(example).args == []


@pytest.mark.parametrize(
    ("typed", "python"),
    [
        ("r.db('a').tableList()", "r.db('a').table_list()"),
        ("t.filter(p => p('n').gt(5).not())", "t.filter(lambda p: p['n'].gt(5).not_())"),
        ("t.get(1)('a')('b')", "t.get(1)['a']['b']"),
        ("t.insert({id: 1, b: 2}, {returnChanges: true})", """t.insert({"id": 1, "b": 2}, return_changes=true)"""),
        ("t.insert({'a': 1}, {'conflict': 'update'})", "t.insert({'a': 1}, conflict='update')"),
        ("t.orderBy({index: r.desc('a')})", "t.order_by(index=r.desc('a'))"),
        ("t.filter(r.row('a') === undefined)", "t.filter(r.row['a'] == None)"),
        ("t.getAll(1, {index: 'a'})", "t.get_all(1, index='a')"),
        ("t.update({n: r.row('x => y')})", """t.update({"n": r.row['x => y']})"""),
    ],
)
def test_hint_turns_javascript_into_python(typed, python):
    for new, old in re.findall(r"`(.*?)` for `(.*?)`", dialect_hint(typed)):
        typed = typed.replace(old, new)
    assert typed == python


@pytest.mark.parametrize(
    "python",
    [
        "t.insert([{'a': 1}, {'b': 2}])",
        "t.filter({'index': 'a'}).update({'durability': 'soft'})",
        "t.map(lambda key: {key: 1})",
        "{key: 1 for key in keys}",
        "t.update({field: 1})",
        "t.reduce(lambda a, b: a + b)",
        "t.filter(r.js('row => row.getAll(1)'))  # await",
    ],
)
def test_python_is_not_taken_for_javascript(python):
    assert dialect_hint(python, ["field"]) == ""
