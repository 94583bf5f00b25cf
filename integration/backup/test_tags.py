"""Tags reach the history through every path of a write, and leave it with an erased row."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.byte_search import files_with
from integration.kit.clusters import Cluster
from integration.kit.readers import BY_READERS, readers_of
from integration.kit.vaults import SYSTEM, add_vault, done, shipped
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

TASKS = r.table("tasks")


def tags_of(conn, key):
    versions = SYSTEM.table("history").get(["test", "tasks", key])["versions"].run(conn)
    return [version.get("tags") for version in versions]


def test_concurrent_requests_keep_their_tags_through_readers_and_followers(tmp_path):
    def count(request):
        with follower.connect() as own:
            for number in range(10):
                tags = {"request": request, "n": str(number)} if number % 3 else None
                change = {"n": r.row["n"] + 1, "by": tags}
                TASKS.get(1).update(change).run(own, tags=tags)

    commands = (COMMAND, BY_READERS, COMMAND)
    with closing(Cluster(tmp_path, "--readers", "1", is_proxied=False, commands=commands)) as cluster:
        leader, follower, _ = cluster.grow(3).members
        conn = follower.connect()
        wait_until(lambda: readers_of(conn), "a reader that takes connections")
        r.table_create("tasks").run(conn)
        TASKS.insert([{"id": 1, "n": 0, "by": None}, {"id": 2}, {"id": 3}]).run(conn)
        with ThreadPoolExecutor() as pool:
            list(pool.map(count, ["a", "b", 'c "quoted"', "dé"]))
        r.expr([2, 3]).for_each(lambda key: TASKS.get(key).delete()).run(conn, atomic=True, tags={"request": "e"})
        assert TASKS.get(1)["n"].run(conn, tags={"request": "read"}) == TASKS.sum("n").run(conn, tags={"a": "b"}) == 40
        leader.kill()
        history = SYSTEM.table("history").get(["test", "tasks", 1])["versions"]
        versions = wait_until(lambda: history.run(conn), "the history under the next leader")
        assert [(one["row"]["n"], one.get("tags")) for one in versions] == [
            (number, one["row"]["by"]) for number, one in enumerate(versions)
        ]
        assert len(versions) == 41 and tags_of(conn, 2) == tags_of(conn, 3) == [None, {"request": "e"}]


def test_running_query_shows_its_label_and_tags(conn):
    info = SYSTEM.table("jobs").filter({"type": "query"})["info"][0].run(conn, query_label="who", tags={"user": "ann"})
    assert (info["label"], info["tags"]) == ("who", {"user": "ann"})


@pytest.mark.not_deployed("it reads its server's files")
def test_tags_are_erased_with_the_rows_that_have_them(start, tmp_path):
    server = start()
    with server.connect() as conn:
        r.table_create("tasks").run(conn)
        add_vault(conn, (tmp_path / "vault").as_uri())
        done(conn)
        TASKS.insert([{"id": "ann"}, {"id": "bob"}]).run(conn, tags={"request": "both-rows"})
        TASKS.get("ann").update({"n": 1}).run(conn, tags={"user": "ann@example.com"})
        shipped(conn)
        assert files_with(["ann@example.com"], tmp_path / "vault")
        done(conn, "erasures", table="test.tasks", key="ann")
        listed = SYSTEM.table("writes").get(["-1h", "latest", {"each": True}]).run(conn)
        assert "ann@example.com" not in str(listed) and tags_of(conn, "bob") == [{"request": "both-rows"}]
        done(conn, "erasures", table="test.tasks", key="ann", purge=True)
        assert files_with(["ann@example.com"], tmp_path / "vault", server.data_dir) == []
