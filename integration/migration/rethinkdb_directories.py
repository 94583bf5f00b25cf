"""Generates data directories with a real RethinkDB, together with what it answered from them.

    RETHINKDB=BINARY python -m integration.migration.rethinkdb_directories [KIND...]

records them in tests/migration/directories/recorded/, which needs GNU tar. Each kind has `answers.json` and a
directory per server.
"""

import json
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from rethinkdb import r
from rethinkdb.errors import ReqlError

from integration.kit.rethinkdb_process import RethinkDB
from rewinddb.model.selection import DELETED_DATABASE
from tests.migration.directories.kit import PASSWORDS, RECORDED, answers_of

SYSTEM = r.db("rethinkdb")
SHOP = r.db("shop")


def write(query, conn):
    result = query.run(conn)
    assert not result.get("errors"), result


@contextmanager
def running(folder, **options):
    server = RethinkDB(folder, **options)
    try:
        yield server
    finally:
        server.stop()


def connect(server):
    return server.connect(password=PASSWORDS["admin"])


def protect(server):
    with server.connect() as conn:
        write(SYSTEM.table("users").get("admin").update({"password": PASSWORDS["admin"]}), conn)
    return connect(server)


def every_value():
    """Sizes lie on both sides of the limits of a leaf entry, of a block, and of one level of block IDs."""
    time = r.iso8601("2024-02-29T12:00:00.250+05:45")
    values = [None, True, False, 0, -0.0, -1, 127, 128, 2**53, -(2**53), 2**53 + 2, 0.1, 5e-324, -1.5e308]
    values += ["", "nul\0", "Zoë 東京 🙂", '"\\\r\n', [], {}, [[{}], []], {"": None, "f" * 130: 1}, time]
    values += [r.point(13.4, 52.5), r.line([0, 0], [1, 1]), r.circle([0, 0], 10, num_vertices=4)]
    values += [r.binary(b""), r.binary(bytes(range(256))), list(range(300)), {f"f{n}": n for n in range(200)}]
    values += ["v" * size for size in (*range(230, 242), *range(4060, 4072), 9000, 122_000, 123_000)]
    values.append(r.range(300).fold(0, lambda inner, _: [inner]))
    keys = ["", "a", "a\1", "a\2", "é", "k" * 127, -2.5, 1e21, True, False, time, r.binary(b""), r.binary(b"\0\1\2")]
    keys += [
        [],
        [[]],
        [[], 1],
        ["a"],
        ["a", 1],
        ["a\1"],
        [["a"], "b"],
        [["a", "b"]],
        [1, time],
        [r.binary(b"\0"), True],
    ]
    rows = [{"id": number, "value": value} for number, value in enumerate(values)]
    return [*rows, {"id": "zeros", "value": r.binary(bytes(2000))}, *({"id": key} for key in keys)]


def fill(conn):
    """Most objects are changed after their creation, which only the tables' Raft logs record."""
    for name in ("store", "empty", "dropped"):
        r.db_create(name).run(conn)
    write(r.db("store").config().update({"name": "shop"}), conn)
    for name in ("values", "orders", "dropped"):
        SHOP.table_create(name).run(conn)
    SHOP.table_create("customers", primary_key="email").run(conn)
    r.db("test").table_create("unused", shards=2).run(conn)
    write(
        SHOP.table("customers").config().update({"name": "people", "durability": "soft", "write_acks": "single"}), conn
    )
    people, orders = SHOP.table("people"), SHOP.table("orders")
    people.wait().run(conn)
    write(SHOP.table("values").insert(every_value()), conn)
    notes = ["", "", "", "n" * 300]
    write(orders.insert([{"id": n, "total": n % 7, "note": notes[n % 4] + "o" * 60} for n in range(800)]), conn)
    write(orders.filter(r.row["total"].eq(0)).delete(), conn)
    rows = [{"email": f"p{n:03}@example.com", "age": n % 50, "tags": [n % 2], "bio": "b" * 90} for n in range(400)]
    write(people.insert([*rows, {"email": "here", "age": None, "home": r.point(1, 2)}]), conn)
    people.index_create("age").run(conn)
    people.index_create("tags", multi=True).run(conn)
    people.index_create("home", geo=True).run(conn)
    people.index_create("dropped").run(conn)
    r.expr(12).do(lambda months: people.index_create("first_name", lambda row: row["age"] * months)).run(conn)
    people.index_wait().run(conn)
    people.index_rename("first_name", "months").run(conn)
    people.index_drop("dropped").run(conn)
    people.set_write_hook(lambda _, old, new: r.branch(new.eq(None), None, new.merge({"hooked": True}))).run(conn)

    users = [{"id": name, "password": password or False} for name, password in PASSWORDS.items() if name != "admin"]
    write(SYSTEM.table("users").insert([*users, {"id": "former", "password": "former"}]), conn)
    slow = {"password": PASSWORDS["auditor"], "iterations": 5000}
    write(SYSTEM.table("users").get("auditor").update({"password": slow}), conn)
    write(SYSTEM.table("users").get("former").delete(), conn)
    r.grant("app", {"read": True, "connect": False}).run(conn)
    SHOP.grant("app", {"write": True, "config": False}).run(conn)
    orders.grant("app", {"write": False}).run(conn)
    r.db("empty").grant("guest", {"config": True}).run(conn)
    SYSTEM.grant("auditor", {"read": True}).run(conn)
    SYSTEM.table("users").grant("auditor", {"read": False}).run(conn)
    SHOP.table("dropped").grant("guest", {"read": True}).run(conn)
    SHOP.table_drop("dropped").run(conn)
    r.db_drop("dropped").run(conn)
    write(SYSTEM.table("server_config").update({"tags": ["default", "east"]}), conn)


def clean(folder):
    with running(folder / "a") as server, protect(server) as conn:
        fill(conn)
        return answers_of(conn)


def rewritten(folder):
    """Rows are replaced and deleted across restarts, so that the file reuses its space."""
    rng, table = random.Random(0), r.table("rows")
    with running(folder / "a") as server, protect(server) as conn:
        r.table_create("rows").run(conn)
    for generation in range(2):
        with running(folder / "a") as server, connect(server) as conn:
            table.wait().run(conn)
            for step in range(6):
                sizes = {key: rng.choice((3, 400, 30_000)) for key in sorted(rng.sample(range(300), 150))}
                rows = [{"id": f"k{key:03}", "step": [generation, step], "pad": "p" * n} for key, n in sizes.items()]
                write(table.insert(rows, conflict="replace"), conn)
                write(table.get_all(*(f"k{key:03}" for key in rng.sample(range(300), 60))).delete(), conn)
            answers = answers_of(conn)
    return answers


def killed(folder):
    """The server is killed during hard and soft writes. The answers are those of a restarted copy."""
    has_written = threading.Semaphore(0)

    def insert_until_killed(server, durability):
        with suppress(ReqlError), connect(server) as conn:
            for batch in range(10**6):
                rows = [{"id": [durability, batch, n], "pad": "w" * 100 * n} for n in range(5)]
                r.table("rows").insert(rows, durability=durability).run(conn)
                if batch == 10:
                    has_written.release()

    with running(folder / "a") as server:
        with protect(server) as conn:
            r.table_create("rows").run(conn)
        writers = [threading.Thread(target=insert_until_killed, args=(server, one)) for one in ("hard", "soft")]
        for writer in writers:
            writer.start()
        assert all(has_written.acquire(timeout=60) for _ in writers)
        server.kill()
        for writer in writers:
            writer.join()
    shutil.copytree(folder / "a", folder / "restarted")
    with running(folder / "restarted") as server, connect(server) as conn:
        answers = answers_of(conn)
    shutil.rmtree(folder / "restarted")
    return answers


def cluster(folder):
    """Three servers. `b_old` is a copy of `b` from before the last writes."""
    layouts = {"sharded": ["a", "b"], "replicated": ["abc"], "moved": ["b"], "on_b": ["b"]}

    def place(name, conn):
        shards = [{"primary_replica": servers[0], "replicas": list(servers)} for servers in layouts[name]]
        write(r.table(name).config().update({"shards": shards}), conn)
        r.table(name).wait().run(conn)

    with ExitStack() as stack:
        a = stack.enter_context(running(folder / "a"))
        conn = stack.enter_context(a.connect())
        for name in layouts:
            r.table_create(name).run(conn)
            write(r.table(name).insert([{"id": n, "version": 1} for n in range(60)]), conn)
        stack.enter_context(running(folder / "c", join=a))
        with running(folder / "b", join=a):
            for name in layouts:
                place(name, conn)
        shutil.copytree(folder / "b", folder / "b_old")
        stack.enter_context(running(folder / "b", join=a))
        r.db("test").wait().run(conn)
        layouts["moved"] = ["c"]
        place("moved", conn)
        for name in layouts:
            write(r.table(name).filter(r.row["id"].mod(4).eq(0)).delete(), conn)
            write(r.table(name).update({"version": 2}), conn)
        return answers_of(conn)


def add_orphan(server):
    """Creates a table while its database is being dropped, until one outlives it. Returns its ID."""
    orphans = SYSTEM.table("table_config").filter({"db": DELETED_DATABASE})["id"].coerce_to("array")
    with server.connect() as conn:
        for _ in range(50):
            r.db_create("doomed").run(conn)
            r.db("doomed").table_create("first").run(conn)
            r.db_drop("doomed").run(conn, noreply=True)
            r.db("doomed").table_create("orphan").run(conn, noreply=True)
            conn.noreply_wait()
            if found := orphans.run(conn):
                return found[0]
    raise AssertionError("no table has outlived its database")


def interrupted(folder):
    """Has an orphan, a lone surrogate, and the table `test.new`, whose file the server was creating at its kill."""
    with running(folder / "a") as server:
        add_orphan(server)
        conn = server.connect()
        r.table_create("posts").run(conn)
        write(r.table("posts").insert([{"id": "whole"}, r.json(r'{"id": "cut", "text": "\ude00 rest"}')]), conn)
        r.table_create("new").run(conn, noreply=True)
        while not any((folder / "a/tmp").iterdir()):
            assert len(list(folder.glob("a/*-*"))) == 2, "the kill came too late; try again"
        server.kill()
    return {}


KINDS = {kind.__name__: kind for kind in (clean, rewritten, killed, cluster, interrupted)}


def generate(kind, folder):
    """Fills the empty directory `folder`, and returns the answers."""
    answers = KINDS[kind](folder)
    (folder / "answers.json").write_text(json.dumps(answers))
    return answers


def record(kind):
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        generate(kind, folder)
        for log in folder.glob("*/log_file"):
            log.unlink()
        for file in filter(Path.is_file, folder.rglob("*")):  # noqa: TID251
            content = file.read_bytes()
            assert name.encode() not in content, f"{file} names its path"
            assert len(host := socket.gethostname()) < 6 or host.encode() not in content, f"{file} names its host"
        options = ["--sparse", "--hole-detection=raw", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]
        archive = RECORDED / f"{kind}.tar.xz"
        subprocess.run(["tar", *options, "--mtime=@0", "-I", "xz -9e", "-cf", archive, "-C", folder, "."], check=True)


if __name__ == "__main__":
    for chosen in sys.argv[1:] or KINDS:
        record(chosen)
