"""Each release stores data directories, vaults and a dump, which this build must open whole.

A release uses the features that it has. What its own server answers is the expected result.
"""

import json
import re
import time
from contextlib import closing
from datetime import datetime

import pytest
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.clusters import Cluster, free_port_range
from integration.kit.installation import run
from integration.kit.releases import RELEASES, Release
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

pytestmark = pytest.mark.not_deployed("it opens the data directories of earlier releases")

SYSTEM, SHOP = r.db("rethinkdb"), r.db("shop")
ITEMS, KEYS, SESSIONS = SHOP.table("items"), SHOP.table("keys"), SHOP.table("sessions")
CLERK = {"user": "clerk", "password": "cherry"}
CONTENTS = {
    "tables": SHOP.table_list(),
    "rows": ITEMS.order_by(index="id").coerce_to("array"),
    "keys": KEYS.order_by(index="k").coerce_to("array"),
    "indexes": ITEMS.index_wait().pluck("index", "geo", "multi", "ready", "outdated", "query").order_by("index"),
    "simple index": ITEMS.get_all(3, index="n").order_by("id")["id"],
    "compound index": ITEMS.between([2, "a"], [3, r.maxval], index="both").count(),
    "multi index": ITEMS.get_all("x", index="tags").count(),
    "function index": ITEMS.get_all(8, index="twice").count(),
    "geo index": ITEMS.get_nearest(r.point(3, 3), index="at", max_results=3, max_dist=5_000_000)["doc"]["id"],
    "write hook": KEYS.get_write_hook()["query"],
}
PERMISSIONS = SYSTEM.table("permissions").filter({"user": "clerk"}).without("id").coerce_to("array")


def releases_from(commit):
    selected = RELEASES[RELEASES.index(commit) :]
    return pytest.mark.parametrize("release", [Release(one) for one in selected], ids=selected)


def command_for(server, program=COMMAND):
    return lambda *words: run(*program, *words, "-c", f"127.0.0.1:{server.port}")


def rows(conn, **options):
    return ITEMS.order_by("id").run(conn, **options)


def contents(conn):
    return {name: query.run(conn, time_format="raw") for name, query in CONTENTS.items()}


def recovery_target(conn):
    """A time that is distinct from the writes around it, even if it is rounded to seconds."""
    time.sleep(1.1)
    now = r.now().run(conn).isoformat()
    time.sleep(1.1)
    return now


def wait_until_archived(conn):
    time.sleep(1.2)  # the reported lag can be a second old
    wait_until(lambda: SYSTEM.table("vaults")[0]["gap"].run(conn) == 0, "the archiving of the log")


def create_shop(conn):
    r.db_create("shop").run(conn)
    SHOP.table_create("items").run(conn)
    SYSTEM.table("users").insert({"id": "clerk", "password": "cherry"}).run(conn)
    SHOP.grant("clerk", {"read": True, "write": True}).run(conn)


def store_every_type(conn):
    SHOP.table_create("keys", primary_key="k", durability="soft").run(conn)
    SHOP.table_create("empty").run(conn)
    ITEMS.index_create("n").run(conn)
    ITEMS.index_create("both", [r.row["n"], r.row["name"]]).run(conn)
    ITEMS.index_create("tags", multi=True).run(conn)
    ITEMS.index_create("twice", r.row["n"] * 2).run(conn)
    ITEMS.index_create("at", geo=True).run(conn)
    ITEMS.index_wait().run(conn)
    items = [
        {
            "id": n,
            "n": n % 7,
            "name": "ünï" * (1000 if n == 9 else n % 4),
            "tags": [n % 3, "x"],
            "when": datetime.fromtimestamp(n * 1e6, r.make_timezone("+02:00")),
            "raw": r.binary(bytes([n % 256, 0, 255])),
            "at": r.point(n % 90, n // 5),
            "deep": {"a": [{"b": [None, True, n / 7]}]},
        }
        for n in range(400)
    ]
    assert ITEMS.insert(items).run(conn)["inserted"] == len(items)
    keys = [1, -1, 0.5, "a", "ä", True, [1, "b", [2]], r.binary(b"\0k"), r.epoch_time(5), 2**53, "x" * 100]
    assert KEYS.insert([{"k": key} for key in keys]).run(conn)["inserted"] == len(keys)
    KEYS.set_write_hook(lambda context, old, new: new.merge({"hooked": True})).run(conn)


@pytest.fixture
def vault(tmp_path):
    return (tmp_path / "vault").as_uri()


@pytest.fixture
def restored(start, tmp_path, vault):
    """Restores the vault into a new data directory, and starts this build on it."""

    def restore(target):
        directory = tmp_path / f"restored-{target}"
        run(*COMMAND, "restore", "--to", target, "--vault", vault, "--data-dir", directory)
        return start(data_dir=directory)

    return restore


@releases_from(RELEASES[0])
def test_vault_and_dump(release, start, restored, vault, tmp_path):
    old = start(command=release.install())
    conn, rewinddb = old.connect(), command_for(old, release.install())
    create_shop(conn)
    store_every_type(conn)
    rewinddb("vault", "add", "main", vault)
    rewinddb("backup")
    ITEMS.insert({"id": "only in the archived log", "n": 3}).run(conn)
    ITEMS.get_all(5, 6, 7).delete().run(conn)
    expected, permissions = contents(conn), PERMISSIONS.run(conn)
    assert all(expected.values()) and permissions
    rewinddb("dump", "-f", tmp_path / "dump.tar.gz", "-e", "shop")
    wait_until_archived(conn)
    assert old.stop() == 0

    server = restored("latest")
    conn = server.connect()
    assert (contents(conn), PERMISSIONS.run(conn)) == (expected, permissions)
    assert ITEMS.count().run(server.connect(**CLERK)) == len(expected["rows"])
    r.db_drop("shop").run(conn)
    command_for(server)("restore", tmp_path / "dump.tar.gz")
    assert contents(conn) == expected


@pytest.mark.parametrize("ending", ["stop", "kill"])
@releases_from(RELEASES[0])
def test_data_directory(release, ending, start):
    old = start(command=release.install())
    conn = old.connect()
    create_shop(conn)
    store_every_type(conn)
    ITEMS.get(3).update({"name": "changed"}).run(conn)
    ITEMS.get_all(5, 6, 7).delete().run(conn)
    expected = contents(conn), PERMISSIONS.run(conn)
    getattr(old, ending)()

    server = start()
    conn = server.connect()
    assert (contents(conn), PERMISSIONS.run(conn)) == expected
    KEYS.insert({"k": "new"}).run(server.connect(**CLERK))
    assert KEYS.get("new").run(conn) == {"k": "new", "hooked": True}


@pytest.mark.parametrize("ending", ["stop", "kill"])
@releases_from(RELEASES[0])
def test_cluster_is_stopped_and_started_on_this_build(release, ending, tmp_path):
    """One member has missed the last writes, and catches up from what the release has logged."""
    with closing(Cluster(tmp_path, is_proxied=False, commands=[release.install()])) as cluster:
        cluster.grow(3)
        with cluster.leader().connect() as conn:
            create_shop(conn)
            store_every_type(conn)
            cluster.followers()[0].kill()
            ITEMS.get(3).update({"name": "changed"}).run(conn)
            ITEMS.get_all(5, 6, 7).delete().run(conn)
            expected = contents(conn), PERMISSIONS.run(conn)
        if ending == "kill":
            for member in cluster.members:
                member.kill()

        cluster.restart(command=COMMAND)
        for member in cluster.members:
            cluster.make_leader(member)
            with member.connect() as conn:
                assert (contents(conn), PERMISSIONS.run(conn)) == expected
        with cluster.add(command=COMMAND).connect(**CLERK) as conn:
            KEYS.insert({"k": "new"}).run(conn)
            assert KEYS.get("new").run(conn) == {"k": "new", "hooked": True}
            assert ITEMS.count().run(conn, read_mode="outdated") == len(expected[0]["rows"])


def start_with_trimmed_log(release, start, directory):
    """Starts a release whose log does not reach back to its first rows, so that its history needs a checkpoint."""
    config = directory / "settings.yaml"
    settings = {"log": {"segment_bytes": 1 << 20, "retain_bytes": 0}, "branches": {"first_port": free_port_range()}}
    config.write_text(
        json.dumps(settings | {"checkpoints": {"disk_percent": 0}, "storage": {"flush_interval_ms": 500}})
    )
    old = start("--config", str(config), command=release.install())
    conn = old.connect()
    create_shop(conn)
    ITEMS.insert([{"id": n, "price": 10 + n, "stock": 5} for n in range(50)]).run(conn)
    SHOP.table_create("dropped").run(conn)
    for n in range(30):
        SHOP.table("dropped").insert({"id": 0, "text": str(n % 10) * 100_000}, conflict="replace").run(conn)
    wait_until(lambda: not list(old.data_dir.glob("log/00000001-*")), "the release of the first segment")
    assert old.stop() == 0
    config.write_text(json.dumps(settings))
    old = start("--config", str(config), command=release.install())
    wait_until(lambda: list(old.data_dir.glob("checkpoints/*-*-*")), "a checkpoint")
    return old


@releases_from("827bca5c")
def test_history_branch_and_settings(release, start, tmp_path):
    old = start_with_trimmed_log(release, start, tmp_path)
    conn, rewinddb = old.connect(), command_for(old, release.install())
    SYSTEM.table("users").get("clerk").update({"max_connections": 2}).run(conn)
    SYSTEM.table("alert_targets").insert({"name": "team", "url": "https://alerts.invalid", "enabled": False}).run(conn)
    target = SYSTEM.table("alert_targets").get("team").run(conn)
    original, before = rows(conn), recovery_target(conn)
    ITEMS.between(0, 20).update({"price": 0}).run(old.connect(**CLERK))
    ITEMS.get(1).update({"stock": 4}).run(conn)
    SHOP.table_drop("dropped").run(conn)
    port = json.loads(rewinddb("branch", "create", "staging", "--keep-passwords", "--json"))["port"]
    with r.connect("127.0.0.1", port, timeout=DEADLINE_S) as branch:
        ITEMS.get(49).delete().run(branch)
        in_branch = rows(branch)

    def clerks_query():
        writes = json.loads(rewinddb("writes", "shop", "--each", "--since", before, "--json"))["writes"]
        [write] = [one for one in writes if one["user"] == "clerk"]
        return {name: write[name] for name in ("query", "address", "text", "tables", "changed")}

    write = clerks_query()
    assert old.stop() == 0

    server = start()
    conn, rewinddb = server.connect(), command_for(server)
    assert SYSTEM.table("users").get("clerk")["max_connections"].run(conn) == 2
    assert SYSTEM.table("alert_targets").get("team").run(conn).items() >= target.items()
    assert rows(conn, at=before) == original
    assert rows(wait_until(lambda: r.connect("127.0.0.1", port), "the start of the branch")) == in_branch
    assert clerks_query() == write
    rewinddb("undo", write["query"])
    assert rows(conn) == [row | {"stock": 4} if row["id"] == 1 else row for row in original]
    rewinddb("undrop", "shop.dropped")
    assert list(SHOP.table("dropped").run(conn)) == [{"id": 0, "text": "9" * 100_000}]


@releases_from("1fa7f29b")
def test_incremental_backups_constraints_and_erasure(release, start, restored, vault):
    has_lineage = release.is_at_least("9378c4fd")
    old = start(command=release.install())
    conn, rewinddb = old.connect(), command_for(old, release.install())
    create_shop(conn)
    ITEMS.index_create("code", unique=True).run(conn)
    SHOP.table_create("sessions").run(conn)
    SESSIONS.index_create("expires").run(conn)
    SESSIONS.config().update({"expiry": {"index": "expires"}}).run(conn)
    ITEMS.insert([{"id": n, "code": f"item {n}", "stock": 100} for n in range(200)]).run(conn)
    rewinddb("vault", "add", "main", vault)
    rewinddb("backup")
    ITEMS.get_all(10, 11).delete().run(conn)
    rewinddb("backup")
    earlier, before = [row for row in rows(conn) if row["id"] != 5], recovery_target(conn)
    r.expr([ITEMS.get(1).update({"stock": 90}), ITEMS.get(2).update({"stock": 110})]).run(conn, atomic=True)
    rewinddb("erase", "shop.items", "5")
    rewinddb("backup")
    if has_lineage:
        rewinddb("restore", "--to", before, "-i", "shop.items", "--as", "shop.items=shop.copy")
        SHOP.table("copy").config().update({"name": "renamed"}).run(conn)
    ITEMS.insert({"id": "only in the archived log"}).run(conn)
    wait_until_archived(conn)
    assert SYSTEM.table("vault_contents").get("main")["images"]["kind"].run(conn)[-2:] == ["incremental"] * 2
    latest = rows(conn)
    assert old.stop() == 0

    at_target, at_end, upgraded = restored(before), restored("latest"), start()
    assert rows(upgraded.connect(), at=before) == earlier
    for server, expected in ((at_target, earlier), (at_end, latest), (upgraded, latest)):
        conn = server.connect()
        assert rows(conn) == expected
        assert ITEMS.insert({"id": "duplicate", "code": "item 3"}).run(conn)["errors"] == 1
        assert SESSIONS.config()["expiry"]["index"].run(conn) == "expires"
    if has_lineage:
        command_for(upgraded)("erase", "shop.items", "6")
        assert SHOP.table("renamed").order_by("id").run(conn) == [row for row in earlier if row["id"] != 6]


@releases_from("62cc611e")
def test_declared_vault_undo_by_value_and_stream_position(release, start, vault, tmp_path):
    key, settings, output, position = (tmp_path / name for name in ("key", "settings.yaml", "shop.jsonl", "position"))
    run(*release.install(), "vault", "key", str(key))
    settings.write_text(json.dumps({"backup": {"vaults": [{"name": "main", "url": vault, "key_file": str(key)}]}}))
    mirror = ("changes", "shop", "--initial", "--output", str(output), "--position-file", str(position))
    old = start("--config", str(settings), command=release.install())
    conn, rewinddb = old.connect(), command_for(old, release.install())
    create_shop(conn)
    ITEMS.insert({"id": 1, "price": 5}).run(conn)
    since = recovery_target(conn)
    ITEMS.update({"price": None}).run(conn)
    rewinddb("undo", "--by", "admin", "--since", since, "--field", "price", "--value", "null")
    rewinddb(*mirror)
    wait_until(lambda: SYSTEM.table("backups")["state"].contains("successful").run(conn), "the first backup")
    [undo], mirrored = SYSTEM.table("undos").run(conn), output.read_text()
    assert old.stop() == 0

    upgraded = start("--config", str(settings))
    conn, rewinddb = upgraded.connect(), command_for(upgraded)
    assert SYSTEM.table("undos")[0].pluck(*undo).run(conn) == undo
    assert rows(conn) == [{"id": 1, "price": 5}]
    ITEMS.insert({"id": "after the upgrade"}).run(conn)
    rewinddb(*mirror)
    added = output.read_text().removeprefix(mirrored)
    assert added.count("after the upgrade") and "price" not in added
    rewinddb("drill")


@releases_from("82ac714f")
def test_accident_that_awaits_its_report(release, start, vault):
    old = start(command=release.install())
    conn, rewinddb = old.connect(), command_for(old, release.install())
    create_shop(conn)
    ITEMS.insert([{"id": n, "price": n or None} for n in range(1200)]).run(conn)
    rewinddb("vault", "add", "main", vault)
    rewinddb("backup")
    original = rows(conn)
    ITEMS.delete().run(old.connect(**CLERK))
    assert old.stop() == 0

    upgraded = start()
    rewinddb = command_for(upgraded)
    report = r"clerk from .* deleted all 1,200 rows .*`rewinddb undo (\S+) --dry-run`"
    query = wait_until(lambda: re.search(report, old.output + upgraded.output), "the report")[1]
    writes = json.loads(rewinddb("writes", "shop", "--each", "--json"))["writes"]
    assert [one["deleted"] for one in writes if one["user"] == "clerk"] == [1200]
    rewinddb("undo", query)
    assert rows(upgraded.connect()) == original
