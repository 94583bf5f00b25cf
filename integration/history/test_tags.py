"""Tags reach the history through every path of a write, and leave it with an erased row."""

import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.byte_search import files_with
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.readers import BY_READERS, readers_of
from integration.kit.vaults import SYSTEM, add_vault, done, job, moment, shipped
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


def test_request_is_undone_by_the_printed_command(server, conn):
    def cli(*words, expect=0):
        result = run_cli(*words, "-c", f"127.0.0.1:{server.port}", expect=expect)
        return " ".join((result.stdout + result.stderr).split())

    notes, mine = r.table("notes"), {"request": "a b=$c", "user": "ann"}
    r.table_create("notes").run(conn)
    notes.insert([{"id": key, "n": 0} for key in range(4)]).run(conn, tags=mine)
    since = moment(conn)
    for key, tags in enumerate([mine, {"request": "other", "user": "ann"}, None, mine]):
        notes.get(key).update({"n": 1}).run(conn, tags=tags)
    assert cli("writes", "--tag", "request=a b=$c").count('tags: request="a b=$c" user=ann') == 3
    assert "is empty" in cli("undo", "--tag", "request=", "--since", since, expect=(1, 2))
    assert "NAME=VALUE" in cli("undo", "--tag", "request", "--since", since, expect=2)
    assert "requires `--since`" in cli("undo", "--tag", "user=ann", expect=(1, 2))
    assert "No write of that period" in cli("undo", "--tag", "user=bob", "--since", since, expect=1)
    with pytest.raises(r.ReqlError, match="is empty"):
        SYSTEM.table("writes").get(["-1h", "latest", {"tags": {}}]).run(conn)
    preview = cli("undo", "--tag", "user=ann", "--tag", "request=a b=$c", "--since", since, "--dry-run")
    assert "with these tags wrote outside this selection: 4 rows before it" in preview
    run_cli(*shlex.split(re.search(r"To carry this out: rewinddb (.*?--since \S+ --until \S+.* -c \S+)", preview)[1]))
    assert notes.order_by("id")["n"].run(conn) == [0, 1, 1, 0]


def test_user_undoes_only_their_own_tagged_writes(server, conn):
    posts, since = r.table("posts"), moment(conn)
    r.table_create("posts").run(conn)
    SYSTEM.table("users").insert({"id": "app", "password": False}).run(conn)
    posts.grant("app", {"read": True, "write": True}).run(conn)
    with r.connect("127.0.0.1", server.port, user="app") as own:
        for key, writer in enumerate((own, conn)):
            posts.insert({"id": key}).run(writer, tags={"request": "shared"})
        assert "Add `--by app`" in job(own, "undos", tags={"request": "shared"}, since=since)[1]
        done(own, "undos", tags={"request": "shared"}, since=since, user="app")
    assert list(posts.run(conn)) == [{"id": 1}]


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
        since = moment(conn)
        TASKS.insert([{"id": "ann"}, {"id": "bob"}]).run(conn, tags={"request": "both-rows"})
        TASKS.get("ann").update({"n": 1}).run(conn, tags={"user": "ann@example.com"})
        shipped(conn)
        assert files_with(["ann@example.com"], tmp_path / "vault")
        done(conn, "undos", tags={"user": "ann@example.com"}, since=since, dry_run=True)
        done(conn, "erasures", table="test.tasks", key="ann")
        listed = SYSTEM.table("writes").get(["-1h", "latest", {"each": True}]).run(conn)
        assert "ann@example.com" not in str(listed) and tags_of(conn, "bob") == [{"request": "both-rows"}]
        done(conn, "erasures", table="test.tasks", key="ann", purge=True)
        assert files_with(["ann@example.com"], tmp_path / "vault", server.data_dir) == []


def test_large_write_has_its_tags_until_its_rows_are_erased(start, tmp_path):
    def large(conn):
        now = r.now().to_epoch_time().run(conn)
        period = [r.epoch_time(now + offset_s).to_iso8601() for offset_s in (-600, 60)]
        return SYSTEM.table("activity").get([*period, 60])["large"].run(conn)

    with start().connect() as conn:
        r.table_create("tasks").run(conn)
        add_vault(conn, (tmp_path / "vault").as_uri())
        TASKS.insert([{"id": n} for n in range(30)]).run(conn)
        TASKS.update({"n": 1}).run(conn, tags={"user": "ann"})
        assert [one["tags"] for one in large(conn)] == [{"user": "ann"}]
        shipped(conn)
        assert [one["tags"] for one in large(conn)] == [{"user": "ann"}]
        done(conn, "erasures", table="test.tasks", keys=list(range(30)))
        assert not any("tags" in one for one in large(conn))
