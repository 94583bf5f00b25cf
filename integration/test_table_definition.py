"""Every way to copy a table keeps its whole definition, says what it lifts, and is predicted by its dry run."""

import pytest
from rethinkdb import r

from integration.backup_kit import moment
from integration.test_constraints import PAUSED, RUNNING, T, cli, constraints, create  # noqa: F401 - a fixture


def rows(conn, table=T):
    return table.order_by("id").run(conn)


@pytest.fixture
def restore_into(server, cli):  # noqa: F811
    url = f"rethinkdb://admin@127.0.0.1:{server.port}"
    return lambda target, *flags, **options: cli(
        "restore", "--to", target, "-i", "test.t", "--into", url, *flags, **options
    )


def test_restore_into_moves_unique_keys_between_rows(conn, restore_into):
    create(conn)
    T.insert(r.range(2100).map(lambda at: {"id": at, "u": at})).run(conn)
    before, target = rows(conn), moment(conn)
    T.get(0).delete().run(conn)
    T.insert({"id": "last", "u": 0}).run(conn)
    T.get_all(1, 2099).update({"u": 2100 - r.row["u"]}).run(conn, atomic=True)
    assert "1 row would be inserted, 2 changed, 1 deleted" in restore_into(target, "--dry-run").stdout
    assert "inserted again" not in restore_into(target, "--replace").stderr
    assert rows(conn) == before


def test_restore_into_exchanges_more_keys_than_an_atomic_query_can(conn, restore_into, monkeypatch):
    monkeypatch.setattr("rewinddb.migration.restore_into.remote_table.MAX_ATOMIC_BYTES", 10)
    create(conn)
    T.insert(r.range(3).map(lambda at: {"id": at, "u": at})).run(conn)
    before, target = rows(conn), moment(conn)
    T.update({"u": (r.row["u"] + 1) % 3}).run(conn, atomic=True)
    assert "inserted again" in restore_into(target, "--replace").stderr
    assert rows(conn) == before


@pytest.mark.parametrize("keys", [(), ("--key", "1")])
def test_restore_into_and_its_dry_run_refuse_duplicates_before_writing(conn, restore_into, keys):
    r.table_create("t").run(conn)
    T.insert([{"id": 0, "u": 0}, {"id": 1, "u": 1}, {"id": 2, "u": 1}]).run(conn)
    target = moment(conn)
    T.get_all(0, 1).delete().run(conn)
    T.index_create("u", unique=True).run(conn)
    for flags in (["--dry-run"], []):
        assert "unique index `u`" in restore_into(target, "--replace", *keys, *flags, expect=1).stderr
    assert rows(conn) == [{"id": 2, "u": 1}]


def test_every_copy_has_the_whole_definition(conn, cli, restore_into, tmp_path):  # noqa: F811
    create(conn)
    T.config().update({"durability": "soft", "write_acks": "single"}).run(conn)
    T.set_write_hook(lambda context, old, new: new).run(conn)
    expected, target = T.config().without("id", "name").run(conn) | PAUSED, moment(conn)
    cli("dump", "-e", "test.t", "-f", tmp_path / "dump.tar.gz")
    copies = {
        "loaded": cli("restore", tmp_path / "dump.tar.gz", "--as", "test.t=test.loaded"),
        "restored": cli("restore", "--to", target, "-i", "test.t", "--as", "test.t=test.restored"),
        "written": restore_into(target, "--as", "test.t=test.written"),
    }
    r.table_drop("t").run(conn)
    copies["t"] = cli("undrop", "test.t")
    for name, result in copies.items():
        assert r.table(name).config().without("id", "name").run(conn) == expected, name
        assert f"Row expiry of test.{name} is paused" in result.output


def test_forced_load_keeps_the_indexes_that_constraints_depend_on(conn, cli, tmp_path):  # noqa: F811
    r.table_create("t").run(conn)
    r.expr([T.index_create(name, lambda row: row["other"]) for name in ("u", "at")]).run(conn)
    cli("dump", "-e", "test.t", "-f", tmp_path / "dump.tar.gz")
    r.table_drop("t").run(conn)
    create(conn)
    warnings = cli("restore", tmp_path / "dump.tar.gz", "--force", expect=2).output
    assert "unique constraint on `u`" in warnings
    assert "row expiry by `at`" in warnings
    assert constraints(conn) == RUNNING
