"""Lone surrogates and a table of a dropped database, in a real RethinkDB, are exported, replicated and cut over."""

import json

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.cutovers import Front, cut_over, prepared
from integration.kit.replication import follow, in_sync, tables
from integration.kit.waiting import wait_until
from integration.migration.rethinkdb_directories import SYSTEM, add_orphan, running, write

pytestmark = pytest.mark.needs("rethinkdb")

POSTS, HALF = r.table("posts"), r.json(r'"\ude00"')


@pytest.fixture
def old(tmp_path):
    with running(tmp_path / "old") as server, server.connect() as conn:
        add_orphan(server)
        r.table_create("posts").run(conn)
        write(POSTS.insert([{"id": 0, "text": HALF}, {"id": 1, "text": "😀"}]), conn)
        yield server


def test_export_reports_changes_and_its_advice_keeps_the_orphan(old, tmp_path):
    def export(name, flag, expect):
        return run_cli("export", "-c", f"127.0.0.1:{old.port}", "-d", tmp_path / name, flag, expect=expect)

    report = json.loads(export("first", "--json", 2).stdout)
    assert "the key 0" in report["notices"][0] and "__deleted_database__.orphan" in report["warnings"][0]
    assert [row["text"] for row in json.loads((tmp_path / "first/test/posts.json").read_text())] == ["\ufffd", "😀"]
    with old.connect() as conn:
        write(SYSTEM.table("table_config").filter({"name": "orphan"}).update({"db": "test"}), conn)
        r.table("orphan").wait().run(conn)
        assert "the key 0" in export("second", "--quiet", 0).stderr and (tmp_path / "second/test/orphan.json").exists()
        write(POSTS.insert({"id": HALF}), conn)
    assert "test.posts" in export("third", "--quiet", 1).stderr and not (tmp_path / "third").exists()


def test_replica_is_in_sync_and_can_take_over(old, tmp_path):
    with old.connect() as there, Front(tmp_path / "front", old) as front, front.connect() as conn:
        prepared(conn, old, tmp_path, "test.posts")
        write(POSTS.insert([{"id": 0, "n": 1}, {"id": 2, "text": HALF}], conflict="update"), there)
        in_sync(conn, "test.posts")
        job = cut_over(conn)
        assert job["state"] == "successful", job
        expected = [{"id": 0, "n": 1, "text": "\ufffd"}, {"id": 1, "text": "😀"}, {"id": 2, "text": "\ufffd"}]
        assert POSTS.order_by("id").run(conn) == expected
        wait_until(lambda: "the key 0" in front.output and "__deleted_database__.orphan" in front.output, "the notices")


def test_replication_refuses_to_change_a_primary_key(old, start):
    with old.connect() as there, start("--readers", "0").connect() as conn:
        follow(conn, old)
        in_sync(conn, "test.posts")
        write(POSTS.insert({"id": HALF}), there)
        wait_until(lambda: "lone surrogate" in str(tables(conn)["test.posts"]), "the table's error")
        assert POSTS.count().run(conn) == 2


@pytest.mark.parametrize("filled", ["", "a", "b", "ab"])
def test_empty_twin_of_a_table_gives_up_the_name(start, tmp_path, filled):
    """Two servers that cannot reach each other each accept the name."""
    with running(tmp_path / "a") as first, running(tmp_path / "b", join=first) as second:
        wait_until(lambda: "test" in r.db_list().run(second.connect()))
    for name in "ab":
        with running(tmp_path / name) as server, server.connect() as conn:
            r.table_create("posts").run(conn)
            write(POSTS.insert([{"id": name}] * (name in filled)), conn)
    new = start()
    result = run_cli(
        "restore", tmp_path / "a", tmp_path / "b", "-c", f"127.0.0.1:{new.port}", expect=int(filled == "ab")
    )
    if filled == "ab":
        assert "rename one of them in RethinkDB" in result.stderr
    else:
        assert "another table is also called test.posts" in result.stderr
        assert list(POSTS["id"].run(new.connect())) == list(filled)
