"""Branches on real servers: isolation, lifecycle, commands and disk use."""

import hashlib
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest
from rethinkdb import errors, r

from integration.kit.branches import BRANCHES, enter, make
from integration.kit.clusters import Cluster, free_port_range
from integration.kit.deployed.deployment import PASSWORD
from integration.kit.faults.patches import patched
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.replication import follow, in_sync
from integration.kit.vaults import SYSTEM, moment
from integration.kit.vaults import vault as vault_of
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND
from tests.storage.table_files import traces_of

HTTP_PORT = re.compile("administrative HTTP connections")


@pytest.fixture
def serve(start, tmp_path):
    """Starts the test's server. A restart keeps the port range for branches."""
    first_port = free_port_range()

    def serve(*flags, branches=None, data_dir=tmp_path / "data", command=COMMAND, **sections):
        config = tmp_path / "settings.yaml"
        config.write_text(json.dumps({"branches": {"first_port": first_port, **(branches or {})}, **sections}))
        return start("--config", str(config), *flags, data_dir=data_dir, command=command)

    return serve


@pytest.fixture
def small_disk(tmp_path):
    disk = SmallDisk(tmp_path / "disk", 400)
    yield disk
    disk.close()


def connect_with_password(server, password):
    with server.connect() as conn:
        assert SYSTEM.table("users").get("admin").update({"password": password}).run(conn)["errors"] == 0
    return server.connect(password=password)


def names(conn):
    return list(BRANCHES["name"].run(conn))


def refusal(query, conn):
    answer = query.run(conn)
    assert answer["errors"] == 1, answer
    return answer["first_error"]


def is_running(pid):
    try:
        return "(zombie)" not in Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError, ProcessLookupError:
        return False


def command(server, *arguments, **options):
    """Starts `rewinddb branch ...` and returns the process."""
    own = {**os.environ, "RETHINKDB_DRIVER_PORT": str(server.port)}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    return subprocess.Popen([*COMMAND, "branch", *arguments], env=own, **pipes, **options)


def said(server, *arguments):
    """Runs `rewinddb branch ...` and returns its exit code and output."""
    process = command(server, *arguments)
    output, complaints = process.communicate()
    return process.returncode, output, complaints


def test_branch_has_all_rows_and_is_isolated(serve):
    conn = serve().connect()
    r.table_create("t").run(conn)
    r.table("t").index_create("n").run(conn)
    r.table("t").index_wait().run(conn)
    r.table("t").insert([{"id": n, "n": n % 7} for n in range(1000)]).run(conn)
    row = make(conn, "staging")
    inside = enter(row)
    assert r.table("t").get_all(3, index="n").count().run(inside) == 143
    assert r.table("t").delete().run(inside)["deleted"] == 1000
    assert r.table("t").insert({"id": "new"}).run(conn)["inserted"] == 1
    assert r.table("t").count().run(conn) == 1001
    assert r.table("t").count().run(inside) == 0
    assert names(inside) == []
    assert "branches.limit" in refusal(BRANCHES.insert({"name": "x"}), inside)


def test_reset_takes_current_data_and_keeps_port(serve):
    conn = serve().connect()
    r.table_create("t").run(conn)
    row = make(conn, "staging")
    r.table_create("made_in_the_branch").run(enter(row))
    r.table("t").insert({"id": 1}).run(conn)
    assert BRANCHES.get("staging").update({"reset": True}).run(conn)["replaced"] == 1
    inside = enter(row)
    assert r.table_list().run(inside) == ["t"]
    assert r.table("t").count().run(inside) == 1


@pytest.mark.not_deployed("it uses its server's data directory")
def test_drop_leaves_no_files_or_processes(serve):
    server = serve()
    conn = server.connect()
    row = make(conn, "staging")
    r.table_create("t").run(enter(row))
    pid = BRANCHES.get("staging")["pid"].run(conn)
    assert is_running(pid)
    assert BRANCHES.get("staging").delete().run(conn)["deleted"] == 1
    assert not is_running(pid)
    assert list((server.data_dir / "branches").iterdir()) == []
    with pytest.raises(errors.ReqlDriverError):
        enter(row)


@pytest.mark.not_deployed("it stops its server")
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL])
def test_branches_stop_and_restart_with_server(serve, how):
    server = serve()
    conn = server.connect()
    row = make(conn, "staging")
    inside = enter(row)
    r.table_create("t").run(inside)
    r.table("t").insert([{"id": n} for n in range(100)]).run(inside)
    pid = BRANCHES.get("staging")["pid"].run(conn)
    server.stop(how)
    wait_until(lambda: not is_running(pid))
    conn = serve().connect()
    wait_until(lambda: BRANCHES.get("staging")["state"].run(conn) == "asleep")
    assert r.table("t").count().run(enter(row)) == 100


def test_idle_or_killed_process_restarts_on_connect(serve):
    conn = serve(branches={"idle_ms": 1000}).connect()
    row = make(conn, "staging")
    inside = enter(row)
    r.table_create("t").run(inside)
    pid = BRANCHES.get("staging")["pid"].run(conn)
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not is_running(pid))
    with enter(row) as inside:
        assert r.table_list().run(inside) == ["t"]
        pid = BRANCHES.get("staging")["pid"].run(conn)
    wait_until(lambda: BRANCHES.get("staging")["state"].run(conn) == "asleep")
    wait_until(lambda: not is_running(pid))
    assert r.table_list().run(enter(row)) == ["t"]


@pytest.mark.not_deployed("it uses its server's data directory")
def test_branch_expires(serve):
    server = serve()
    conn = server.connect()
    make(conn, "short", expires=r.now().add(1))
    make(conn, "long")
    wait_until(lambda: names(conn) == ["long"])
    wait_until(lambda: [folder.name for folder in (server.data_dir / "branches").iterdir()] == ["long"])


def test_users_get_new_password_and_keep_permissions(serve):
    conn = connect_with_password(serve(), PASSWORD)
    r.table_create("t").run(conn)
    SYSTEM.table("users").insert({"id": "ann", "password": "anns"}).run(conn)
    r.table("t").grant("ann", {"read": True}).run(conn)
    row = make(conn, "staging")
    with pytest.raises(errors.ReqlAuthError):
        enter(row, password=PASSWORD)
    assert r.table_list().run(enter(row, password=row["password"])) == ["t"]
    ann = enter(row, user="ann", password=row["passwords"]["ann"])
    assert r.table("t").count().run(ann) == 0
    with pytest.raises(errors.ReqlPermissionError):
        r.table("t").insert({}).run(ann)
    with pytest.raises(errors.ReqlPermissionError):
        BRANCHES.run(enter(row, user="ann", password=row["passwords"]["ann"]))
    BRANCHES.get("staging").update({"reset": True}).run(conn)
    assert r.table_list().run(enter(row, password=row["password"])) == ["t"]
    assert "password" not in BRANCHES.get("staging").run(conn)
    kept = make(conn, "kept", keep_passwords=True)
    assert "password" not in kept
    assert r.table("t").count().run(enter(kept, user="ann", password="anns")) == 0


@pytest.mark.own_vaults
def test_branch_has_no_vaults_schedules_or_cluster(serve, tmp_path):
    conn = serve().connect()
    vault = tmp_path / "vault"
    SYSTEM.table("vaults").insert({"name": "main", "url": f"file://{vault}"}).run(conn)
    SYSTEM.table("backup_schedules").insert({"name": "often", "cron": "* * * * *"}).run(conn)
    wait_until(lambda: vault_of(conn)["state"] == "ok")
    inside = enter(make(conn, "staging"))
    for name in ("vaults", "backup_schedules", "backups", "sources", "invitations"):
        assert list(SYSTEM.table(name).run(inside)) == [], name
    again = {"name": "main", "url": f"file://{vault}"}
    assert "accepts neither vaults nor schedules" in refusal(SYSTEM.table("vaults").insert(again), inside)
    assert "cluster.enabled" in refusal(SYSTEM.table("invitations").insert({}), inside)
    assert list(SYSTEM.table("current_issues").run(inside)) == []
    ours, theirs = (SYSTEM.table("members")[0].run(one) for one in (conn, inside))
    assert ours["cluster_id"] != theirs["cluster_id"]
    assert ours["server_id"] != theirs["server_id"]
    assert SYSTEM.table("server_status")[0]["network"]["cluster_port"].run(inside) == 0


@pytest.mark.not_deployed("it needs the web port of a single server")
def test_write_hooks_run_and_http_is_off_unless_allowed(serve):
    server = serve(reql={"http_enabled": True, "http_private_addresses": True})
    url = re.sub(r".* port (\d+)", r"http://127.0.0.1:\1/health/live", next(filter(HTTP_PORT.search, server.lines)))
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").set_write_hook(lambda _, old, new: new.merge({"hooked": True})).run(conn)
    plain, allowed = make(conn, "plain"), make(conn, "allowed", allow=["http"])
    for row, has_http in ((plain, False), (allowed, True)):
        inside = enter(row)
        r.table("t").insert({"id": 1}).run(inside)
        assert r.table("t").get(1).has_fields("hooked").run(inside)
        if has_http:
            assert r.http(url).run(inside)
        else:
            with pytest.raises(errors.ReqlError, match="switched off"):
                r.http(url).run(inside)


def test_branch_of_branch_is_independent(serve):
    conn = serve().connect()
    row = make(conn, "first")
    inside = enter(row)
    r.table_create("t").run(inside)
    r.table("t").insert({"id": 1}, durability="soft").run(inside)
    second = make(conn, "second", **{"from": "first"})
    r.table("t").insert({"id": 2}).run(inside)
    BRANCHES.get("first").delete().run(conn)
    assert list(r.table("t").run(enter(second))) == [{"id": 1}]
    assert "no branch `first`" in refusal(BRANCHES.insert({"name": "x", "from": "first"}), conn)


SUITE = """
import os, sys
from rethinkdb import r
conn = r.connect(os.environ["RETHINKDB_HOSTNAME"], int(os.environ["RETHINKDB_DRIVER_PORT"]),
                 password=os.environ.get("RETHINKDB_PASSWORD", ""))
r.table("t").delete().run(conn)
print(r.table("t").count().run(conn), os.environ.get("PYTHONSAFEPATH"), flush=True)
sys.stdin.read()
sys.exit(7)
"""


@pytest.mark.parametrize("password", ["", PASSWORD], ids=["none", "password"])
def test_run_uses_temporary_branch(serve, tmp_path, password):
    server = serve()
    conn = connect_with_password(server, password) if password else server.connect()
    r.table_create("t").run(conn)
    r.table("t").insert({"id": 1}).run(conn)
    secret = tmp_path / "password"
    secret.write_text(password)
    code, output, complaints = said(server, "run", "--password-file", str(secret), "--", sys.executable, "-c", SUITE)
    assert (code, output) == (7, "0 None\n"), complaints
    assert names(conn) == []
    assert r.table("t").count().run(conn) == 1


WRONG_LOGIN = "import os, rethinkdb; rethinkdb.r.connect(port=os.environ['RETHINKDB_DRIVER_PORT'], password='old')"
PORT_PROBE = "import os, socket; socket.create_connection(('127.0.0.1', os.environ['RETHINKDB_DRIVER_PORT'])).close()"


def test_run_reports_a_refused_login(serve):
    server = serve()
    r.db("rethinkdb").table("users").insert({"id": "app", "password": "old"}).run(server.connect())
    code, _, complaints = said(server, "run", "--", sys.executable, "-c", WRONG_LOGIN)
    assert code == 1 and "--keep-passwords" in complaints and "production" not in complaints


def test_run_reports_a_command_that_never_logs_in(serve):
    server = serve()
    assert said(server, "run", "--require-use", "--", sys.executable, "-c", PORT_PROBE)[0] == 1
    assert said(server, "run", "--require-use", "--", "sh", "-c", "exit 5")[0] == 5
    for flags, fails in (((), True), (("--allow-unused",), False)):
        code, _, complaints = said(server, "run", *flags, "--", "true")
        assert (code, "never connected" in complaints) == (int(fails), fails)
    conn = server.connect()
    row = make(conn, "a")
    assert row["used"] is False
    enter(row).close()
    assert BRANCHES.get("a")["used"].run(conn) is True
    BRANCHES.get("a").update({"reset": True}).run(conn)
    assert BRANCHES.get("a")["used"].run(conn) is False


def test_reset_of_before_drop_branch_ignores_later_drops(serve):
    conn = serve().connect()
    for value in ("first", "second"):
        r.table_create("t").run(conn)
        r.table("t").insert({"id": value}).run(conn)
        r.table_drop("t").run(conn)
        if value == "first":
            row = make(conn, "a", at="before-drop:test.t")
    BRANCHES.get("a").update({"reset": True}).run(conn)
    assert list(r.table("t").run(enter(row))) == [{"id": "first"}]


def test_terminated_run_leaves_no_branch(serve):
    server = serve()
    conn = server.connect()
    r.table_create("t").run(conn)
    process = command(server, "run", "--", sys.executable, "-c", SUITE, stdin=subprocess.PIPE)
    assert process.stdout.readline() == "0 None\n"
    [name] = names(conn)
    assert BRANCHES.get(name)["expires"].sub(r.now()).lt(601).run(conn)  # in case the process is killed
    process.terminate()
    assert process.wait() == 1
    assert names(conn) == []


def test_command_output_and_errors(serve):
    server = serve()
    code, output, _ = said(server, "create", "staging", "--expires", "90m")
    port = int(re.search(r"staging is ready on port (\d+), with the data of ", output)[1])
    [hint] = re.findall(
        rf"    (r.connect\(port={port}.*)\nIt will be dropped in 90 minutes, unless it is used.\n", output
    )
    assert code == 0 and r.table_list().run(eval(hint)) == []
    assert re.search(rf"\nstaging +{port} +awake .* (89|90) minutes\n", said(server, "list")[1])
    assert said(server, "create", "x", "--expires", "soon")[0] == 2
    assert said(server, "run", "no-such-command")[0] == 2
    assert f"staging is ready on port {port}" in said(server, "reset", "staging")[1]
    assert said(server, "drop", "staging") == (0, "branch staging dropped\n", "")
    assert said(server, "list") == (0, "The server has no branches.\n", "")


@pytest.mark.not_deployed("each member has its own names for branches")
def test_name_of_a_branch_is_taken_once(serve):
    server = serve()
    make(server.connect(), "staging")
    assert said(server, "create", "staging")[::2] == (
        1,
        "Error: The branch staging already exists. `rewinddb branch reset staging` recreates it.\n",
    )


MASK = """
users = r.table("users")
users.update({"email": r.row["id"].coerce_to("string") + "@example.org"})
users.update({"n": 1})
r.table("notes").get(1).delete()
"""


@pytest.mark.not_deployed("it uses its server's data directory")
def test_prepare_wipes_old_values_or_creates_nothing(serve, tmp_path):
    server = serve()
    conn = server.connect()
    r.table_create("users").run(conn)
    r.table_create("notes").run(conn)
    r.table("users").index_create("email").run(conn)
    for word in ("older-hush", "hush"):
        rows = [{"id": n, "email": f"{word}-{n}@example.com"} for n in range(3000)]
        r.table("users").insert(rows, conflict="replace").run(conn)
    r.table("notes").insert([{"id": 1, "text": "hush"}, {"id": 2}]).run(conn)
    mask = tmp_path / "mask.py"
    mask.write_text(MASK + "r.table('notes').filter({'text': 'absent'}).delete()")
    code, _, complaints = said(server, "create", "masked", "--prepare", str(mask))
    assert code == 1 and "mask.py:6" in complaints and "test.notes" in complaints
    mask.write_text(MASK)
    code, output, complaints = said(server, "create", "masked", "--prepare", str(mask))
    assert code == 0, complaints
    assert "mask.py:3: 3,000 replaced\n    mask.py:4: 3,000 replaced\n    mask.py:5: 1 deleted\n" in output
    inside = enter(BRANCHES.get("masked").run(conn))
    assert r.table("users").get_all("7@example.org", index="email").count().run(inside) == 1
    assert r.table("notes").count().run(inside) == 1
    folder = server.data_dir / "branches"
    assert traces_of(b"example.org", folder) != []
    assert traces_of(b"hush", folder) == []
    mask.write_text(MASK + "users.update({'email': r.row['fax']})")
    code, output, complaints = said(server, "create", "x", "--prepare", str(mask))
    assert (code, output) == (1, "") and "mask.py:6: No attribute `fax` in object" in complaints
    assert names(conn) == ["masked"]
    assert [path.name for path in folder.iterdir()] == ["masked"]


def test_branch_at_past_target_survives_reset(serve):
    server = serve()
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").index_create("n").run(conn)
    r.table("t").insert([{"id": n, "n": n % 7} for n in range(1000)]).run(conn)
    before = r.iso8601(moment(conn)).run(conn)
    r.table("t").filter(r.row["id"] >= 10).delete().run(conn)
    r.table_create("later").run(conn)
    row = make(conn, "incident", at=before)
    assert row["moment"] == before
    for _ in range(2):
        inside = enter(row)
        assert r.table_list().run(inside) == ["t"]
        assert r.table("t").get_all(3, index="n").count().run(inside) == 143
        assert r.table("t").delete().run(inside)["deleted"] == 1000
        BRANCHES.get("incident").update({"reset": True}).run(conn)
    assert "in the future" in refusal(BRANCHES.insert({"name": "x", "at": r.now() + 60}), conn)
    assert "has no drop" in refusal(BRANCHES.insert({"name": "x", "at": "before-drop:test.t"}), conn)
    assert names(conn) == ["incident"]


def test_python_driver_methods(serve):
    conn = serve().connect()
    r.table_create("t").run(conn)
    r.table("t").insert([{"id": n} for n in range(10)]).run(conn)
    made = r.branch_create("a", prepare=[r.table("t").filter(r.row["id"] > 2).delete()], expires=None).run(conn)
    assert (made["expires"], made["prepared"]) == (None, [{"statement": "query 1", "result": {"deleted": 7}}])
    second = r.branch_create("b", from_="a").run(conn)
    assert r.table("t").count().run(enter(second)) == 3
    r.table("t").delete().run(enter(second))
    assert r.branch_reset("b").run(conn)["port"] == second["port"]
    assert r.table("t").count().run(enter(second)) == 3
    assert r.branch_drop("a").run(conn)["name"] == "a"
    assert list(r.branches()["name"].run(conn)) == ["b"]
    for query in (r.branch_reset("a"), r.branch_drop("a"), r.branch_create("c", from_="a")):
        with pytest.raises(errors.ReqlRuntimeError, match="There is no branch `a`"):
            query.run(conn)


@pytest.mark.not_deployed("its server has a disk of its own")
@pytest.mark.needs("mounts")
def test_missing_hard_links_are_explained(serve, small_disk):
    server = serve(data_dir=small_disk.folder / "data", command=small_disk.server)
    small_disk.run("mkdir", str(server.data_dir / "branches"))
    small_disk.run("mount", "-t", "tmpfs", "none", str(server.data_dir / "branches"))
    error = refusal(BRANCHES.insert({"name": "a"}), server.connect())
    assert "cannot be linked" in error and "one file system" in error


@pytest.mark.not_deployed("it patches its server")
def test_new_branch_lists_itself_as_a_member(serve):
    with serve(command=patched(COMMAND, "late_member_document")).connect() as conn, enter(make(conn, "a")) as inside:
        assert SYSTEM.table("members").count().run(inside) == 1


@pytest.mark.not_deployed("it reads its server's directory")
def test_new_branch_does_not_rewrite_the_files_that_it_shares(serve):
    """Each creation adds a storage file, and the server compacts when it has four."""
    server = serve()
    conn = server.connect()
    r.table_create("t").run(conn)
    for number in range(5):
        r.table("t").insert({"id": number}).run(conn)
        made = make(conn, f"b{number}")
        shared = set((server.data_dir / "branches" / made["name"]).glob("**/rows/*.sst"))
        with enter(made) as inside:
            assert r.table("t").count().run(inside) == number + 1
        assert shared and all(file.exists() for file in shared)


def test_branch_on_follower_has_newest_data(tmp_path):
    cluster = Cluster(tmp_path)
    try:
        cluster.grow(2)
        [follower] = cluster.followers()
        with cluster.leader().connect() as conn, follower.connect() as other:
            r.table_create("t").run(conn)
            r.table("t").insert([{"id": n} for n in range(500)]).run(conn)
            made = r.branch_create("a").run(other)
            inside = enter(made)
            assert r.table("t").count().run(inside) == 500
            assert SYSTEM.table("members").count().run(inside) == 1
            assert r.table("t").insert({}).run(inside)["inserted"] == 1
            assert list(r.branches()["name"].run(other)) == ["a"]
            assert list(r.branches().run(conn)) == []
            assert r.table("t").count().run(conn) == 500
            assert SYSTEM.table("members").count().run(conn) == 2
    finally:
        cluster.close()


def test_replicated_table_is_writable_in_branch(serve, source, there):
    r.db("shop").table_create("orders").run(there)
    r.db("shop").table("orders").insert({"id": 1}).run(there)
    conn = serve().connect()
    follow(conn, source)
    in_sync(conn, "shop.orders")
    inside = enter(make(conn, "staging"))
    assert r.db("shop").table("orders").update({"paid": True}).run(inside)["replaced"] == 1
    r.db("shop").table("orders").insert({"id": 2}).run(there)
    wait_until(lambda: r.db("shop").table("orders").count().run(conn) == 2)
    assert list(r.db("shop").table("orders").run(inside)) == [{"id": 1, "paid": True}]


@pytest.mark.not_deployed("its server is a proxy, so the logins are those of another server")
def test_proxy_only_server_cannot_branch(serve, source):
    conn = serve(driver={"upstream": {"servers": f"127.0.0.1:{source.port}"}}).connect()
    assert "`rewinddb replicate`" in refusal(BRANCHES.insert({"name": "x"}), conn)


def contents(folder):
    """Returns inode -> contents of the row files in a directory, including hard-linked ones."""
    found = {}
    for path in folder.glob("*.sst"):
        with suppress(FileNotFoundError):  # the server may be compacting
            if (status := path.stat()).st_nlink > 1:
                found[status.st_ino] = hashlib.sha256(path.read_bytes()).digest()
    return found


@pytest.mark.not_deployed("it stops its server")
def test_hundred_branches_under_write_load(serve):
    server = serve(branches={"limit": 200})
    conn = server.connect()
    r.table_create("t").run(conn)
    acknowledged, is_over = [], threading.Event()

    def write(first):
        with server.connect() as own:
            for n in itertools.count(first, 4):
                if is_over.wait(0.02):  # a bounded rate, since each round hashes all files
                    return
                assert r.table("t").insert({"id": n, "text": "x" * 200}).run(own)["inserted"] == 1
                acknowledged.append(n)

    writers = [threading.Thread(target=write, args=(first,)) for first in range(4)]
    for writer in writers:
        writer.start()
    shared = changed = 0
    for number in range(100):
        so_far = len(acknowledged)
        row = make(conn, f"b{number}")
        before = contents(server.data_dir / "branches" / f"b{number}" / "data" / "rows")
        if number % 10 == 0:
            with enter(row) as inside:
                assert r.table("t").count().run(inside) >= so_far
                r.table("t").delete().run(inside)
                r.table("t").insert([{"id": n} for n in range(500)]).run(inside)
        after = contents(server.data_dir / "rows")
        shared += len(before.keys() & after.keys())
        changed += sum(before[inode] != after[inode] for inode in before.keys() & after.keys())
        if number % 3:
            BRANCHES.get(f"b{number}").delete().run(conn)
    BRANCHES.delete().run(conn)
    is_over.set()
    for writer in writers:
        writer.join()
    assert shared > 100 and changed == 0
    assert sorted(r.table("t")["id"].run(conn)) == sorted(acknowledged)
    assert list((server.data_dir / "branches").iterdir()) == []
    server.stop()
    assert sorted(r.table("t")["id"].run(serve().connect())) == sorted(acknowledged)


@pytest.mark.not_deployed("its server has a disk of its own")
@pytest.mark.needs("mounts")
def test_full_disk_stops_branches_before_server(serve, small_disk):
    server = serve(data_dir=small_disk.folder / "data", command=small_disk.server)
    conn = server.connect()
    r.table_create("t").run(conn)
    inside = enter(make(conn, "a"))
    small_disk.fill(leave_bytes=70_000_000)

    def refused():
        try:
            r.table("t").insert({}).run(inside)
        except errors.ReqlOpFailedError as error:
            return "The disk space available to branches is full" in error.message

    wait_until(refused)
    assert r.table("t").insert({}).run(conn)["inserted"] == 1
    assert "disk space" in refusal(BRANCHES.insert({"name": "b"}), conn)
    small_disk.free()
    wait_until(lambda: not refused())


def test_at_serves_past_state_until_stopped(serve):
    server = serve()
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").insert([{"id": n} for n in range(100)]).run(conn)
    before = moment(conn)
    r.table("t").delete().run(conn)
    command = [sys.executable, "-m", "rewinddb", "at", before, "-c", f"127.0.0.1:{server.port}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as showing:
        port = int(re.search(r"on port (\d+)", showing.stdout.readline())[1])
        with r.connect(port=port) as past:
            assert r.table("t").count().run(past) == 100
            with pytest.raises(errors.ReqlOpFailedError, match="cannot be written to"):
                r.table("t").delete().run(past)
        showing.terminate()
        assert showing.wait(60) == 0
    assert list(BRANCHES.run(conn)) == []
