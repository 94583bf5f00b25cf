"""A server starts in RethinkDB's data directory, and `restore` loads such directories."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import urllib.error
import urllib.request
from contextlib import closing, contextmanager, suppress

import psutil
import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlAuthError, ReqlDriverError, ReqlPermissionError

from integration.kit.cli import run_cli
from integration.kit.faults import small_disk
from integration.kit.waiting import wait_until
from integration.migration import rethinkdb_directories
from rewinddb.app.conversion.startup import JOB_MODULE
from rewinddb.app.server_process import COMMAND, FREE_PORTS
from tests.migration.directories.kit import PASSWORDS, Recording, answers_of, blocks_of, digests, overwritten

pytestmark = pytest.mark.not_deployed("a conversion starts a single server")

SHOP = r.db("shop")
ALONE = ("--readers", "0")


def admin(server):
    return server.connect(password=PASSWORDS["admin"])


def check_logins(server, names):
    for name in names:
        server.connect(user=name, password=PASSWORDS[name]).close()
        with pytest.raises(ReqlAuthError):
            server.connect(user=name, password="wrong" if name == "guest" else "")
    with server.connect(user="app", password=PASSWORDS["app"]) as conn:
        assert SHOP.table("orders").get(1)["total"].run(conn) == 1
        with pytest.raises(ReqlPermissionError):
            SHOP.table("orders").insert({}).run(conn)


def refusal(directory, *flags, command=COMMAND):
    arguments = [*command, "serve", "--data-dir", directory, *FREE_PORTS, *flags]
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 1 and "Traceback" not in done.stderr, done.stdout + done.stderr
    return done.stderr


@pytest.mark.no_recovery_check("the cluster has no quorum once the converted server has stopped")
def test_converted_server_answers_as_rethinkdb_did_and_has_every_feature(start, tmp_path):
    recording = Recording("clean", tmp_path / "volume")
    before = digests(recording.path)
    flags = (*ALONE, "--expect-data", "--require-password")
    run_cli("serve", "--data-dir", recording.path, *FREE_PORTS, *flags, "--check-config")
    server = start(*flags, data_dir=recording.path)
    check_logins(server, PASSWORDS)
    (tmp_path / "password").write_text(PASSWORDS["admin"])
    login = ("-c", f"127.0.0.1:{server.port}", "--password-file", tmp_path / "password")
    with admin(server) as conn:
        assert answers_of(conn) == recording.answers
        SHOP.table("orders").delete().run(conn)  # the first write, whose old rows are in no log
        writes = json.loads(run_cli("writes", *login, "--json").stdout)
        run_cli("undo", writes["writes"][0]["query"], *login)
        run_cli("vault", "add", "main", f"file://{tmp_path}/vault", *login)
        run_cli("backup", *login)
        SHOP.table_drop("values").run(conn)
        run_cli("undrop", "shop.values", "--vault", "main", *login)
        tables = answers_of(conn)["tables"]
        assert all(tables[name]["rows"] == table["rows"] for name, table in recording.answers["tables"].items())
        SHOP.table("people").insert({"email": "later"}).run(conn)
    token = json.loads(run_cli("member", "invite", *login, "--json").stdout)["token"]
    member = start(*ALONE, "--join", token, data_dir=tmp_path / "member")
    with admin(member) as conn:
        orders = SHOP.table("orders", read_mode="outdated").count()
        wait_until(lambda: orders.run(conn) == len(tables["shop.orders"]["rows"]), "the new member's rows")
    assert server.stop() == 0
    run_cli("log", "verify", "--data-dir", recording.path)
    assert digests(recording.path) == before


STOP_BEFORE_RENAME = """
import os, signal, sys
def stop(event, arguments):
    if event == "os.rename" and str(arguments[0]).endswith("rewinddb.converting"):
        os.kill(os.getpid(), signal.SIGSTOP)
sys.addaudithook(stop)
"""


@contextmanager
def paused_conversion(directory, scratch):
    """Yields a server, its job and its ports, when the job has stopped just before it would publish its result."""
    (scratch / "sitecustomize.py").write_text(STOP_BEFORE_RENAME)
    arguments = [*COMMAND, "serve", "--data-dir", directory, *FREE_PORTS]
    environment = {**os.environ, "PYTHONPATH": str(scratch)}
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True, env=environment) as server:
        jobs = []
        try:
            line = next(line for line in server.stdout if "drivers are refused" in line)
            jobs = [one for one in psutil.Process(server.pid).children() if JOB_MODULE in one.cmdline()]
            wait_until(lambda: jobs[0].status() == psutil.STATUS_STOPPED, "the end of the conversion")
            yield server, jobs[0], *map(int, re.findall(r"port (\d+)", line))
        finally:
            server.kill()
            for job in jobs:
                with suppress(psutil.NoSuchProcess):
                    job.kill()


def http_status(port, path):
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=60) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_probes_pass_during_a_conversion_and_the_next_start_completes_it(start, tmp_path):
    recording = Recording("killed", tmp_path)
    with paused_conversion(recording.path, tmp_path) as (server, job, driver_port, http_port):
        assert [http_status(http_port, path) for path in ("/health/live", "/", "/health/ready")] == [200, 200, 503]
        with pytest.raises(ReqlDriverError, match="converting"):
            r.connect("127.0.0.1", driver_port)
        server.send_signal(signal.SIGTERM)
        assert server.wait(60) == 0 and not job.is_running()
    assert (recording.path / "rewinddb.converting/identity.json").exists()  # the job was killed
    restarted = start(*ALONE, data_dir=recording.path)
    with admin(restarted) as conn:
        assert answers_of(conn) == recording.answers
        r.table("rows").insert({"id": "later"}).run(conn)
    restarted.kill()
    restarted = start(*ALONE, data_dir=recording.path)
    with admin(restarted) as conn:
        assert r.table("rows").get("later").run(conn) and "Converting" not in restarted.output
    assert sorted(path.name for path in recording.path.glob("rewinddb*")) == ["rewinddb"]


@pytest.mark.needs("mounts")
@pytest.mark.extended
def test_conversion_succeeds_once_a_full_disk_has_space(start, tmp_path):
    recording = Recording("clean", tmp_path)
    with closing(small_disk.SmallDisk(tmp_path / "disk", 40)) as disk:
        disk.run("cp", "-r", "--sparse=always", recording.path, disk.folder / "a")
        disk.fill(leave_bytes=1_000_000)
        assert "needs about" in refusal(disk.folder / "a", command=disk.server)
        disk.fill()
        assert "space" in refusal(disk.folder / "a", command=disk.server)
        disk.free()
        server = start(*ALONE, data_dir=disk.folder / "a", command=disk.server)
        with admin(server) as conn:
            assert answers_of(conn) == recording.answers
        server.kill()


def without_ids(tables):
    return {name: {**table, "id": None, "shards": None} for name, table in tables.items()}


def test_restore_loads_directories_and_refuses_loss_without_salvage(start, tmp_path):
    clean, cluster = Recording("clean", tmp_path / "clean"), Recording("cluster", tmp_path / "cluster")
    server = start(*ALONE)
    at = ("-c", f"127.0.0.1:{server.port}")
    a, b, c = (cluster.folder / name for name in "abc")
    leaf = next(offset for offset, block in blocks_of(clean.file("shop.orders")) if block.startswith(b"rdbl"))
    with server.connect() as conn:
        assert "the server b" in run_cli("restore", a, c, *at, expect=1).stderr
        with overwritten(clean.file("shop.orders"), leaf, bytes(512)):
            assert "shop.orders" in run_cli("restore", clean.path, *at, expect=1).stderr
            preview = json.loads(run_cli("restore", clean.path, "--dry-run", "--json", expect=1).stdout)
            run_cli("restore", clean.path, "--dry-run", "-i", "shop.people")
            assert answers_of(conn)["tables"] == {}
            part = ("-i", "shop.orders", "--as", "shop=saved")
            report = json.loads(run_cli("restore", clean.path, *part, "--salvage", "--json", *at, expect=1).stdout)
        (finding,) = report["findings"]
        kept = r.db("saved").table("orders").count().run(conn)
        assert kept == preview["rows_by_table"]["shop.orders"] and preview["findings"] == [finding]
        assert kept + finding["lost_rows"] == len(clean.rows("shop.orders"))
        r.db_drop("saved").run(conn)

        run_cli("restore", clean.path, *at)
        (password := tmp_path / "password").write_text(PASSWORDS["admin"])
        at += ("--password-file", password)
        run_cli("restore", clean.path, "-i", "shop.people", *at, expect=1)
        run_cli("restore", clean.path, "-i", "shop.people", "--force", *at)
        run_cli("restore", a, b, c, cluster.folder / "b_old", *at)
        answers = answers_of(conn)
    assert without_ids(answers["tables"]) == without_ids(clean.answers["tables"] | cluster.answers["tables"])
    assert answers["databases"].keys() == clean.answers["databases"].keys()
    assert answers["permissions"] == clean.answers["permissions"]
    check_logins(server, PASSWORDS.keys())


@pytest.mark.needs("rethinkdb")
@pytest.mark.parametrize("kind", ["clean", "killed", "rewritten"])
def test_new_directory_goes_there_and_back(start, tmp_path, kind):
    answers, directory = rethinkdb_directories.generate(kind, tmp_path), tmp_path / "a"
    server = start(*ALONE, data_dir=directory)
    with admin(server) as conn:
        assert answers_of(conn) == answers
        r.db_create("by_rewinddb").run(conn)
    with pytest.raises(AssertionError, match="RethinkDB ended"), rethinkdb_directories.running(directory):
        pass
    server.stop()
    with rethinkdb_directories.running(directory) as old, admin(old) as conn:
        assert answers_of(conn) == answers
        r.db_create("by_rethinkdb").run(conn)
        assert "RethinkDB is running" in refusal(directory)
    take_rethinkdb, take_rewinddb = re.findall(r"run `(.*?)`", refusal(directory))
    for command, database in ((take_rewinddb, "by_rewinddb"), (take_rethinkdb, "by_rethinkdb")):
        subprocess.run(shlex.split(command), check=True)
        server = start(*ALONE, data_dir=directory)
        with admin(server) as conn:
            assert [name for name in r.db_list().run(conn) if name.startswith("by_")] == [database]
        server.stop()


@pytest.mark.needs("rethinkdb")
def test_new_cluster_is_restored(start, tmp_path):
    (tmp_path / "old").mkdir()
    answers, server = rethinkdb_directories.generate("cluster", tmp_path / "old"), start(*ALONE)
    assert "RethinkDB cluster" in refusal(tmp_path / "old/a")
    run_cli("restore", *(tmp_path / "old" / name for name in "abc"), "-c", f"127.0.0.1:{server.port}")
    with server.connect() as conn:
        assert without_ids(answers_of(conn)["tables"]) == without_ids(answers["tables"])


@pytest.mark.extended
def test_vault_wins_over_rethinkdb_files_unless_it_is_empty(start, tmp_path):
    recording, vault = Recording("killed", tmp_path), tmp_path / "vault"
    before, flags = digests(recording.path), (*ALONE, "--bootstrap-vault", str(vault))
    arguments = [*COMMAND, "serve", "--data-dir", recording.path, *FREE_PORTS, *flags]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as waiting:
        line = next(line for line in waiting.stdout if "ready" in line)
        waiting.terminate()
    assert line.startswith("Not ready") and not list(recording.path.glob("rewinddb*"))
    vault.mkdir()
    server = start(*flags, data_dir=recording.path)
    (tmp_path / "password").write_text(PASSWORDS["admin"])
    login = ("-c", f"127.0.0.1:{server.port}", "--password-file", tmp_path / "password")
    run_cli("vault", "add", "main", f"file://{vault}", *login)
    run_cli("backup", *login)
    with admin(server) as conn:
        r.table("rows").insert({"id": "later"}).run(conn)
    server.stop()
    shutil.rmtree(recording.path / "rewinddb")
    server = start(*flags, data_dir=recording.path)
    with admin(server) as conn:
        assert r.table("rows").count().run(conn) == len(recording.rows("test.rows")) + 1
    assert "were not used" in server.output and digests(recording.path) == before


def test_empty_server_beside_rethinkdb_has_an_issue_until_it_has_a_table(start, tmp_path):
    start(*ALONE, data_dir=tmp_path / "rewinddb_data").stop()
    old = Recording("killed", tmp_path).path.rename(tmp_path / "rethinkdb_data")
    server = start(*ALONE, data_dir=tmp_path / "rewinddb_data")
    assert f"`rewinddb serve --data-dir {old}`" in server.output
    issues = r.db("rethinkdb").table("current_issues").filter({"type": "unused_rethinkdb_data"})["info"]["directory"]
    with server.connect() as conn:
        wait_until(lambda: list(issues.run(conn)) == [str(old)], "the issue")
        r.table_create("first").run(conn)
        wait_until(lambda: not list(issues.run(conn)), "the end of the issue")
