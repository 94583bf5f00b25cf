"""Schemas together with undo, restores, import, branches, and servers that ignore them."""

import json
import sys

import pytest
from rethinkdb import errors, r

from integration.kit.branches import enter
from integration.kit.constraints import T, cli, newest_query  # noqa: F401
from integration.kit.vaults import SYSTEM, done, job, moment
from integration.kit.waiting import wait_until

NUMBERS = json.dumps({"properties": {"n": {"type": "number"}}})
IGNORING_SERVER = """
from rewinddb.server.data import constraint_audit, schemas
constraint_audit.ConstraintAudit.tick = schemas.Schemas.row_check = lambda *arguments: None
from rewinddb.cli.main import main
main()"""


def migrate(conn):
    """Makes `n` a number and requires that. Returns the time before it, and the query that changed the rows."""
    r.expr([r.table_create("t"), T.insert([{"id": 1, "n": "one"}, {"id": 2, "n": 2}])]).run(conn)
    before = moment(conn)
    T.update({"n": 0}).run(conn)
    query = newest_query(conn)
    assert T.config().update({"schema": NUMBERS}).run(conn)["replaced"] == 1
    return before, query


def issue_types(conn):
    return set(SYSTEM.table("current_issues")["type"].run(conn)) & {"constraint_lost", "schema_violated"}


def test_undo_treats_a_violation_as_a_conflict(conn, cli):  # noqa: F811
    _, query = migrate(conn)
    preview = cli("undo", query, "--dry-run", expect=(0, 2)).output
    assert ("(schema)" in preview, "--overwrite" in preview) == (True, False)
    assert done(conn, "undos", query=query, atomic=True, dry_run=True)["in_conflict"] == {"(schema)": 1}
    done(conn, "undos", query=query, into="test.old")
    assert r.table("old")["n"].coerce_to("array").run(conn) == ["one", 2]
    assert done(conn, "undos", query=query, overwrite=["*"])["in_conflict"] == {"(schema)": 1}
    assert T["n"].coerce_to("array").run(conn) == [0, 2]


def test_restores_and_imports_write_no_row_that_violates_it(conn, cli, tmp_path):  # noqa: F811
    before, _ = migrate(conn)
    for dry_run in (True, False):
        error = job(conn, "restores", tables=["test.t"], keys=[1, 2], to=before, dry_run=dry_run)[1]
        assert "1 cannot be restored: it violates the table's schema at `/n`" in error
    (tmp_path / "rows.json").write_text('[{"n": "three"}]')
    assert (
        "Schema violation"
        in cli("import", "-f", tmp_path / "rows.json", "--table", "test.t", "--force", expect=1).stderr
    )
    assert T["n"].coerce_to("array").run(conn) == [0, 0]
    assert "test.t loses its schema" in cli("restore", "--to", before, "-i", "test.t", "--replace").stderr
    assert issue_types(conn) == set()


def test_branch_keeps_the_schema_also_when_it_is_masked(conn, cli):  # noqa: F811
    migrate(conn)
    with pytest.raises(errors.ReqlError, match="Schema violation"):
        r.branch_create("masked", prepare=[T.update({"n": "***"})]).run(conn)
    with enter(r.branch_create("b", prepare=[T.update({"n": 7})]).run(conn)) as branch:
        assert T.insert({"n": "one"}).run(branch)["errors"] == 1
        T.config().update({"schema": None}).run(branch)
    assert "number" in cli("branch", "diff", "b").stdout


@pytest.mark.not_deployed("it stops its server")
def test_violated_or_lost_schema_is_an_issue(start):
    with start(command=(sys.executable, "-c", IGNORING_SERVER)) as server:
        r.table_create("t").run(server.connect())
        assert T.config().update({"schema": NUMBERS}).run(server.connect())["replaced"] == 1
        assert T.insert({"id": 3, "n": "three"}).run(server.connect())["inserted"] == 1
    with start().connect() as conn:
        assert wait_until(lambda: issue_types(conn)) == {"schema_violated"}
        T.get(3).delete().run(conn)
        wait_until(lambda: not issue_types(conn))
        r.expr([r.table_drop("t"), r.table_create("t")]).run(conn)
        assert (issue_types(conn), T.config()["lost_constraints"].run(conn)) == ({"constraint_lost"}, ["its schema"])
        T.config().update({"lost_constraints": None}).run(conn)
        assert issue_types(conn) == set()
