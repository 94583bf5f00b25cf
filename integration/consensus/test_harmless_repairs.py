"""The response to damage costs less than the damage, and leads out of it without a vault."""

import os
import re
import shlex
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from rethinkdb import r

from integration.consensus.damage_runs import ROWS, SETTINGS, running_servers
from integration.kit.cli import run_cli
from integration.kit.damage import TABLE, data_files, flip_bit, largest_file, make_rows, rows_directory
from integration.kit.faults.patches import patched
from integration.kit.faults.slow_disk import SlowDisk
from integration.kit.standbys import Standby
from integration.kit.vaults import SYSTEM, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, ServerProcess

SERVICE = 65534


def stop_without_checkpoints(servers):
    [member] = servers.members
    member.process.stop()
    servers.configure(checkpoints={"disk_percent": 0})
    shutil.rmtree(member.folder / "checkpoints")
    return member


def test_damaged_index_is_named_and_rebuilt_from_its_table(tmp_path):
    with running_servers(tmp_path, 1) as servers:
        with servers.any().connect() as conn:
            r.table_create("other").run(conn)
            r.table("other").insert(make_rows(200)).run(conn)
            TABLE.index_create("code", r.row["text"].slice(0, 100).upcase()).run(conn)
            TABLE.index_wait().run(conn)
        member = stop_without_checkpoints(servers)
        codes = sorted(row["text"][:100].upper() for row in make_rows(ROWS))
        needle = codes[ROWS // 2][40:52].encode()
        for path in rows_directory(member.folder).glob("*.sst"):
            if (offset := path.read_bytes().find(needle)) > 0:
                flip_bit(path, offset)
        output = run_cli("repair", "--data-dir", member.folder).stdout
        assert "this affects the index code of test.t\n" in output and "from the damaged storage" in output
        with member.start().connect() as conn:
            assert TABLE.get_all(*codes, index="code").count().run(conn) == ROWS
            assert r.table("other").order_by("id").run(conn) == make_rows(200)
        servers.wait_until_sound()


def test_dropping_the_damaged_table_permits_the_repair(tmp_path):
    with running_servers(tmp_path, 1) as servers:
        with servers.any().connect() as conn:
            r.table_create("junk").run(conn)
            r.table("junk").insert([{"pad": os.urandom(50_000)} for _ in range(80)]).run(conn)
        member = stop_without_checkpoints(servers)
        flip_bit(largest_file(rows_directory(member.folder)))
        before = data_files(member.folder)
        assert "Dropping test.junk permits" in run_cli("repair", "--data-dir", member.folder, expect=1).stderr
        assert data_files(member.folder) == before
        with member.start().connect() as conn:
            assert "this affects the table test.junk" in servers.verify(expect=1).stderr
            wait_until(lambda: servers.write(conn) is None)  # a compaction may have met the damage first
            r.table_drop("junk").run(conn)
        member.kill()  # so that only the log has the drop
        run_cli("repair", "--data-dir", member.folder)
        member.start()
        servers.wait_until_sound()


def advised_server(error):
    [data_dir] = shlex.split(re.search("`rewinddb serve --data-dir (.*?)`", error)[1])
    return ServerProcess(Path(data_dir), "--no-http", "--readers", "0")


def test_server_that_cannot_replay_its_log_continues_with_the_complete_tables(tmp_path):
    with running_servers(tmp_path, 1) as servers:
        with servers.any().connect() as conn:
            r.table_create("junk").run(conn)
            r.table("junk").insert([{"pad": os.urandom(50_000)} for _ in range(80)]).run(conn)
            SYSTEM.table("users").insert({"id": "app", "password": "secret"}).run(conn)
            for table in (TABLE, r.table("junk")):
                table.grant("app", {"read": True}).run(conn)
        member = stop_without_checkpoints(servers)
        servers.configure(
            checkpoints={"disk_percent": 0}, storage=SETTINGS["storage"] | {"flush_interval_ms": 3_600_000}
        )
        with member.start().connect() as conn:
            r.table("junk").update({"pad": None}).run(conn)
            servers.write(conn)  # only the log has this row
        member.kill()
        for path in rows_directory(member.folder).glob("*.sst"):  # an interrupted compaction leaves two copies
            if path.stat().st_size > 3 << 20:
                flip_bit(path)
        before = data_files(member.folder)
        command = shlex.split(re.search("`rewinddb (repair .*?)`", member.start_refused())[1])
        error = run_cli(*command, expect=1).stderr
        assert "all tables except test.junk were copied" in error
        with advised_server(error) as server, server.connect() as conn:
            assert r.table_list().run(conn) == ["t"] and servers.check_rows(conn)
            assert TABLE.get_all(1, index="n").count().run(conn) == ROWS // 3
            assert list(SYSTEM.table("permissions").filter({"user": "app"})["table"].run(conn)) == ["t"]
            assert SYSTEM.table("storage_checks").get("now")["members"][0]["problems"].run(conn) == []
            servers.write(conn)
        error = run_cli(*command, expect=1).stderr
        assert "already exists" in error and data_files(member.folder) == before
        with advised_server(error) as server, server.connect() as conn:
            assert servers.check_rows(conn)


def test_lost_list_of_files_is_found_again_or_leads_to_an_empty_server(tmp_path):
    with running_servers(tmp_path, 1) as servers:
        member = stop_without_checkpoints(servers)
        (rows_directory(member.folder) / "CURRENT").unlink()
        assert "from the damaged storage" in run_cli("repair", "--data-dir", member.folder).stdout
        with member.start().connect() as conn:
            assert servers.check_rows(conn)
        member.process.stop()
        [manifest] = rows_directory(member.folder).glob("MANIFEST-*")
        flip_bit(manifest, 10)
        before, error = data_files(member.folder), run_cli("repair", "--data-dir", member.folder, expect=1).stderr
        assert "No table could be proved complete" in error and "rewinddb repair" not in error
        with advised_server(error) as server, server.connect() as conn:
            assert r.table_create("t").run(conn)["tables_created"] == 1
        assert data_files(member.folder) == before


@pytest.mark.extended
def test_repair_withdraws_a_finding_whose_file_was_put_back(tmp_path):
    with running_servers(tmp_path, 1) as servers:
        member = stop_without_checkpoints(servers)
        flip_bit(path := largest_file(rows_directory(member.folder)))
        member.start()
        servers.verify(expect=1)
        member.process.stop()
        flip_bit(rows_directory(member.folder) / path.name)
        assert "no longer there" in run_cli("repair", "--data-dir", member.folder).stderr
        member.start()
        assert not servers.damage_issues() and not (member.folder / "damaged").exists()


@pytest.mark.needs("root")
def test_files_of_roots_commands_belong_to_the_directorys_owner(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True) as servers:
        member = stop_without_checkpoints(servers)
        flip_bit(largest_file(rows_directory(member.folder)))
        (empty := tmp_path / "home/empty").mkdir(parents=True)
        for path in (home := empty.parent, empty, member.folder, *member.folder.rglob("*")):
            os.chown(path, SERVICE, SERVICE)
        (private := member.folder / "root.key").touch()
        run_cli("repair", "--data-dir", member.folder)
        run_cli("vault", "key", home / "vault.key")
        run_cli("create", "-d", home / "created")
        for target in (empty, home / "new/data"):
            run_cli("restore", "--to", "latest", "--vault", (tmp_path / "vault").as_uri(), "--data-dir", target)
        member.start().process.stop()
        paths = (*member.folder.rglob("*"), *home.rglob("*"))
        assert [path for path in paths if (path.stat().st_uid, path.stat().st_gid) != (SERVICE, SERVICE)] == [private]


def restart_on(disk, servers, member, *flags, patches=()):
    member.process.stop()
    servers.configure(storage=SETTINGS["storage"] | {"flush_interval_ms": 100})
    variables = (f"{name}={value}" for name, value in disk.environment.items())
    member.start(*flags, command=["env", *variables, *patched(COMMAND, *patches)])


@pytest.mark.needs("cc")
@pytest.mark.parametrize(
    ("count", "readers"),
    [(1, "0"), pytest.param(1, "1", marks=pytest.mark.extended), pytest.param(3, "0", marks=pytest.mark.extended)],
)
def test_brief_read_error_under_writes_is_no_finding(tmp_path, count, readers):
    with running_servers(tmp_path, count) as servers:
        member, disk = servers.any(), SlowDisk(tmp_path)
        restart_on(disk, servers, member, "--readers", readers)
        for _ in range(2):
            with servers.under_load():
                disk.fail()
                wait_until(lambda: "Input/output error" in servers.verify(expect=1).stderr)
                time.sleep(2)
                disk.set_latency(0)
                with member.connect() as conn:
                    wait_until(lambda conn=conn: servers.write(conn) is None)
            servers.wait_until_sound()
        assert "reopened the rows" in member.process.output
        assert not re.search(r"starting a replacement.*\n.*reopened the rows", member.process.output)
        assert servers.row_of(member.name)["storage"]["finding"] is None and not (member.folder / "damaged").exists()


@pytest.mark.needs("cc")
@pytest.mark.extended
def test_lasting_read_error_is_a_finding_until_it_ends(tmp_path):
    with running_servers(tmp_path, 1) as servers:
        member, disk = servers.any(), SlowDisk(tmp_path)
        restart_on(disk, servers, member, patches=["hasty_findings"])
        with servers.under_load():
            disk.fail()
            assert "not checked" in servers.verify(expect=1).stderr
            wait_until(servers.damage_issues)
            disk.set_latency(0)
            wait_until(lambda: not servers.damage_issues())
        with member.connect() as conn:
            wait_until(lambda: servers.write(conn) is None)
        servers.wait_until_sound()


@pytest.mark.needs("cc")
@pytest.mark.extended
def test_promotion_waits_for_the_disk(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True) as servers:
        with servers.any().connect() as conn:
            servers.write(conn)
            shipped(conn)
            log_index = vault(conn)["shipped_index"]
        servers.any().process.stop()
        disk = SlowDisk(tmp_path)
        command = ["env", *(f"{name}={value}" for name, value in disk.environment.items()), *COMMAND]
        with Standby(tmp_path / "standby", (tmp_path / "vault").as_uri(), command=command) as standby:
            standby.wait_for(log_index)
            disk.fail()
            promotion = subprocess.Popen([*COMMAND, "standby", "promote", "--data-dir", str(standby.directory)])
            wait_until(lambda: "waits for the disk" in standby.process.output, lambda: standby.process.output)
            disk.set_latency(0)
            assert promotion.wait(60) == 0 and "is damaged" not in standby.process.output
            with standby.connect() as conn:
                assert servers.check_rows(conn)
            assert not (standby.directory / "damaged").exists()
