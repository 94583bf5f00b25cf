"""Whatever a command prints for the user to run works when it is pasted, and a mistyped name is an error."""

import json
import shlex

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from integration.kit.cli import run_cli
from integration.kit.constraints import cli, newest_query  # noqa: F401 - a fixture
from integration.kit.index_hints import T, check_index_hints, dropped_indexes
from integration.kit.vaults import moment


def test_hints_for_dropped_indexes_work_in_python(conn):
    check_index_hints(conn, lambda changes: [eval(one["bring_back_python"]).run(conn) for one in changes])


def test_index_that_cannot_be_created_again_has_no_hint(conn):
    r.table_create("hinted").run(conn)
    since = moment(conn)
    T.insert([{"n": 1}, {"n": 1}]).run(conn)
    with pytest.raises(ReqlOpFailedError):
        T.index_create("n", unique=True).run(conn)
    r.expr([T.index_create("old"), T.index_create("new"), T.index_rename("new", "old", overwrite=True)]).run(conn)
    assert [one["bring_back"] for one in dropped_indexes(conn, since)] == [None, None]


def paste(output, marker):
    """Runs the command that follows `marker` in a line of the output."""
    [line] = [line for line in output.splitlines() if marker in line]
    program, *words = shlex.split(line.partition(marker)[2])
    assert program == "rewinddb"
    return run_cli(*words)


def test_printed_commands_reach_the_same_server(conn, cli):  # noqa: F811
    r.table_create("hinted").run(conn)
    r.expr([T.insert({"id": 1, "n": 1}), T.update({"n": 2})]).run(conn)
    paste(cli("undo", newest_query(conn)).stdout, "To reverse this:")
    since = moment(conn)
    r.table_drop("hinted").run(conn)
    paste(cli("writes", "test.hinted", "--since", since).stdout, "restore with:")
    assert T.get(1)["n"].run(conn) == 2


def test_undo_names_the_counters_and_the_rest_of_the_query_that_it_leaves(conn, cli):  # noqa: F811
    r.expr([r.table_create("hinted"), T.insert([{"id": 1, "n": 10}, {"id": 2, "n": 10}])]).run(conn)
    T.update({"n": r.row["n"] - 3}).run(conn)
    whole = newest_query(conn)
    [line] = json.loads(cli("writes", "test.hinted", "--key", "2", "--json", "--limit", "1").stdout)["writes"]
    assert f"only a part of query {whole}." in cli("undo", line["query"], "--dry-run").stderr
    T.get(1).update({"n": r.row["n"] + 3}).run(conn)
    result = cli("undo", whole)
    assert "only a part" not in result.stderr
    assert "1 row not reverted in `n`" in result.stdout and "`--delta n`" in result.stdout
    assert "not reverted" not in cli("undo", whole, "--delta", "n").stdout
    assert T.order_by("id")["n"].run(conn) == [13, 10]


@pytest.mark.parametrize(
    "words",
    [
        "writes test.typo",
        "writes typo",
        "writes test.hinted test.typo",
        "writes --by typo",
        "undrop test.typo --list",
        "undo --by typo --since -1h",
    ],
)
def test_name_that_does_not_exist_is_an_error(conn, cli, words):  # noqa: F811
    r.table_create("hinted").run(conn)
    assert "typo" in cli(*words.split(), expect=1).stderr


def test_undrop_without_a_drop_claims_none(cli):  # noqa: F811
    assert "newest drop" not in cli("undrop", "test.typo", expect=1).stderr
