"""Damaged storage is found, never copied, and repaired."""

import os
import re
import resource
import shlex
import shutil
from pathlib import Path

import psutil
import pytest
from rethinkdb import r

from integration.consensus.damage_runs import ROWS, SETTINGS, running_servers
from integration.kit.cli import run_cli
from integration.kit.damage import TABLE, change_row, data_files, flip_bit, largest_file, make_rows, rows_directory
from integration.kit.server_watch import expect_traceback
from integration.kit.standbys import Standby
from integration.kit.vaults import SYSTEM, ended, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess


def damage_rows(member):
    flip_bit(path := largest_file(rows_directory(member.folder)))
    return path


def damage_rows_and_checkpoints(member):
    """They share their files only until a compaction."""
    directories = (rows_directory(member.folder), *member.folder.glob("checkpoints/0*"))
    for path in {path.stat().st_ino: path for path in map(largest_file, directories)}.values():
        flip_bit(path)


def diverge(member):
    member.process.stop()
    change_row(member.folder, make_rows(7, 8)[0])
    member.start()


def test_cluster_repairs_unreadable_divergent_and_lost_rows(tmp_path):
    with running_servers(tmp_path, 3) as servers:
        leader, (second, third) = servers.leader(), servers.followers()
        first_index, path = leader.first_indexes()[0], damage_rows(leader)
        contents = path.read_bytes()
        with servers.under_load():  # nothing but its queries meets the damage
            wait_until((leader.folder / "damaged/rows" / path.name).exists)
        servers.wait_until_sound()
        assert (leader.folder / "damaged/rows" / path.name).read_bytes() == contents
        assert leader.first_indexes()[0] == first_index and "its storage is damaged" in leader.process.output
        assert f"({leader.name}) found damage in rows/{path.name}" in servers.cli("status", expect=(0, 1)).stdout

        diverge(second)
        wait_until(lambda: f"{second.name}: damaged: " in servers.verify(expect=1).stderr)
        servers.wait_until_sound()
        assert "in test.t differ" in servers.row_of(second.name)["storage"]["finding"]["message"]

        third.kill()
        shutil.rmtree(rows_directory(third.folder))
        third.start()
        servers.wait_until_sound()


def test_repair_joins_the_vault_and_the_log_or_changes_nothing(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True) as servers:
        [member] = servers.members
        with member.connect() as conn:
            SYSTEM.table("vaults").update({"pause": True}).run(conn)
        member.process.stop()
        assert "nothing was changed" in run_cli("repair", "--data-dir", member.folder).stdout
        damage_rows_and_checkpoints(member)
        servers.configure(storage=SETTINGS["storage"] | {"scrub_bytes_per_second": 8 << 20})
        member.start()
        [issue] = wait_until(servers.damage_issues, pause_s=0.5)
        command = shlex.split(re.search("`rewinddb (repair .*)`", issue["description"])[1])
        assert "is in use" in run_cli(*command, expect=1).stderr and "damaged" in servers.cli("status", expect=1).stdout
        member.kill()
        with member.start().connect() as conn:
            assert servers.damage_issues()
            assert "damaged storage" in servers.cli("erase", "test.t", "0", "--purge", "--yes", expect=1).stderr
            servers.write(conn)
        member.kill()
        before, away = data_files(member.folder), (tmp_path / "vault").rename(tmp_path / "moved")
        assert "of the entries 1 to " in run_cli(*command, expect=1).stderr
        assert data_files(member.folder) == before
        assert "from the vault" in run_cli(*command, "--vault", away.as_uri()).stdout
        member.start()
        servers.wait_until_sound()


def test_refused_start_changes_nothing_and_a_checkpoint_repairs_it(tmp_path):
    with running_servers(tmp_path, 1) as servers:
        [member] = servers.members
        with member.connect() as conn:
            servers.write(conn)
        member.process.stop()
        [manifest] = rows_directory(member.folder).glob("MANIFEST-*")
        manifest.write_bytes(manifest.read_bytes()[:60])
        before = data_files(member.folder)
        assert "`rewinddb repair --data-dir" in member.start_refused()
        assert data_files(member.folder) == before
        assert "from the checkpoint" in run_cli("repair", "--data-dir", member.folder).stdout
        member.start()
        servers.wait_until_sound()


def test_start_that_could_not_replay_its_log_changes_nothing(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True) as servers:
        [member] = servers.members
        member.process.stop()
        servers.configure(storage=SETTINGS["storage"] | {"flush_interval_ms": 3_600_000})
        with member.start().connect() as conn:
            TABLE.filter(r.row["id"] % 3 == 1).delete().run(conn)
        member.kill()
        # The kill can interrupt a compaction. That leaves two files with the rows, of which only one is in use.
        paths = [path for path in rows_directory(member.folder).glob("*.sst") if path.stat().st_size > 1 << 20]
        for path in paths:
            flip_bit(path)
        before = data_files(member.folder)
        refusal = member.start_refused()
        assert any(path.name in refusal for path in paths) and "`rewinddb repair --data-dir" in refusal
        assert data_files(member.folder) == before
        run_cli("repair", "--data-dir", member.folder)
        with member.start().connect() as conn:
            assert list(TABLE.order_by("id").run(conn)) == [row for row in make_rows(ROWS) if row["id"] % 3 != 1]


def test_snapshot_with_a_damaged_file_is_rejected(tmp_path):
    with running_servers(tmp_path, 2) as servers:
        damage_rows(sender := servers.leader())
        new = servers.add()
        assert "a received snapshot is unusable" in new.process.output
        servers.wait_until_sound()
        assert (sender.folder / "damaged").exists() and not (new.folder / "damaged").exists()


def test_undrop_passes_over_a_damaged_checkpoint(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True) as servers, servers.any().connect() as conn:
        r.table_drop("t").run(conn)
        [manifest] = servers.any().folder.glob("checkpoints/0*/MANIFEST-*")
        manifest.write_bytes(manifest.read_bytes()[:60])
        servers.cli("undrop", "test.t")
        wait_until((servers.any().folder / "damaged/checkpoints" / manifest.parent.name).exists)
        servers.wait_until_sound()


def test_promotion_takes_damaged_rows_from_the_vault(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True) as servers:
        with servers.any().connect() as conn:
            servers.write(conn)
            shipped(conn)
            log_index = vault(conn)["shipped_index"]
        servers.any().process.stop()
        with Standby(tmp_path / "standby", (tmp_path / "vault").as_uri()) as standby:
            standby.wait_for(log_index)
            flip_bit(largest_file(standby.files.rows))
            run_cli("standby", "promote", "--data-dir", standby.directory)
            with standby.connect() as conn:
                servers.check_rows(conn)
                servers.write(conn)
            assert (standby.directory / "damaged/rows").exists()
        flip_bit(largest_file(rows_directory(standby.directory)))
        assert "from the vault" in run_cli("repair", "--data-dir", standby.directory).stdout
        with ServerProcess(standby.directory, "--no-http") as server, server.connect() as conn:
            servers.check_rows(conn)


@pytest.mark.extended
def test_standby_scrubs_and_restores_its_rows(tmp_path):
    with (
        running_servers(tmp_path, 1, has_vault=True),
        Standby(tmp_path / "b", (tmp_path / "vault").as_uri()) as standby,
    ):
        standby.wait_for(1)
        flip_bit(largest_file(standby.files.rows))
        standby.crash()
        wait_until(lambda: (standby.directory / "damaged/rows").exists() and standby.status().scrubbed)
        assert "storage is damaged" in standby.process.output


@pytest.mark.extended
def test_nothing_is_replaced_without_a_majority_or_a_sound_member(tmp_path):
    with running_servers(tmp_path, 2) as servers:
        diverge(servers.members[1])
        wait_until(lambda: "in doubt" in servers.verify(expect=1).stderr)
        assert [one["info"]["kind"] for one in servers.damage_issues()] == ["undecided"]
        paths = list(map(damage_rows, servers.members))
        servers.verify(expect=1)
        wait_until(lambda: sum("No sound member" in one["description"] for one in servers.damage_issues()) == 2)
        with servers.any().connect() as conn:
            wait_until(lambda: TABLE.insert({"id": -1}, conflict="replace").run(conn))
            assert TABLE.get(0).run(conn) == make_rows(1)[0] and all(path.exists() for path in paths)


@pytest.mark.extended
def test_writes_resume_after_a_failed_compaction_and_a_purge_deletes_the_old_files(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True) as servers:
        [member] = servers.members
        member.process.stop()
        damage_rows(member)
        servers.configure(storage=SETTINGS["storage"] | {"flush_interval_ms": 100})
        with member.start().connect() as conn:
            wait_until(lambda: servers.damage_issues() or servers.write(conn), pause_s=0.05)
            wait_until(lambda: servers.write(conn) or "reopened the rows" in member.process.output, pause_s=0.05)
            for _ in range(20):
                servers.write(conn)
            [issue] = servers.damage_issues()
            assert Path(issue["info"]["file"]).exists()
            assert TABLE.get(0).run(conn) == make_rows(1)[0]
        assert member.process.stop() == 0
        run_cli("repair", "--data-dir", member.folder)
        with member.start().connect() as conn:
            TABLE.insert({"id": -3}).run(conn)
            assert (member.folder / "damaged").exists()
            assert "in damaged/" in servers.cli("erase", "test.t", "--dry-run", "5").stdout
            ended(conn, "erasures", table="test.t", keys=[-3], purge=True)
        assert not (member.folder / "damaged").exists()
        servers.wait_until_sound()


@pytest.mark.extended
def test_lack_of_descriptors_is_not_damage(tmp_path):
    with running_servers(tmp_path, 1) as servers, servers.any().connect() as conn:
        pid, problems = servers.any().process.pid, set()
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        used = psutil.Process(pid).num_fds()
        expect_traceback("Too many open files")
        for limit in range(used - 2, used + 8):
            resource.prlimit(pid, resource.RLIMIT_NOFILE, (limit, limits[1]))
            problems.update(SYSTEM.table("storage_checks").get("now")["members"][0]["problems"].run(conn))
        resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)
        assert problems and all(one.startswith("not checked") for one in problems)
        assert servers.rows()[0]["storage"]["finding"] is None


def test_check_rewrites_the_identity_and_repair_continues_a_truncated_log(tmp_path):
    with running_servers(tmp_path, 1) as servers:
        [member] = servers.members
        identity = (path := member.folder / "identity.json").read_bytes()
        for damage in (flip_bit, os.unlink):
            damage(path)
            servers.verify(expect=0)
            assert path.read_bytes() == identity
        member.process.stop()
        os.truncate(max(member.folder.glob("log/0*.wal")), 20_000)
        assert "delete " in run_cli("repair", "--data-dir", member.folder, expect=1).stderr
        (member.folder / "log/synced").unlink()
        assert "Later writes are lost" in run_cli("repair", "--data-dir", member.folder).stderr
        with member.start().connect() as conn:
            servers.write(conn)
        member.kill()
        member.start()
        servers.wait_until_sound()
        assert "was damaged" not in member.process.output


def test_check_rewrites_the_record_from_which_repair_learns_the_vaults(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True) as servers:
        [member] = servers.members
        servers.verify(expect=0)
        assert "was damaged" not in member.process.output
        record = (path := member.folder / "damage.json").read_bytes()
        for damaged in (record[:20], record.replace(b"file:", b"fild:")):
            path.write_bytes(damaged)
            servers.verify(expect=0)
            assert path.read_bytes() == record
        path.unlink()
        (obstacle := member.folder / "damage.json.new").mkdir()
        assert "damage.json" in servers.verify(expect=1).stderr
        obstacle.rmdir()
        servers.verify(expect=0)
        member.process.stop()
        for manifest in member.folder.rglob("MANIFEST-*"):
            manifest.unlink()
        away = path.rename(tmp_path / "moved")
        assert "No vault was tried" in run_cli("repair", "--data-dir", member.folder, expect=1).stderr
        away.rename(path)
        assert "from the vault" in run_cli("repair", "--data-dir", member.folder).stdout
        member.start()
        servers.wait_until_sound()


def test_repair_of_both_old_log_and_rows(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True) as servers:
        [member] = servers.members
        member.process.stop()
        flip_bit(min(member.folder.glob("log/0*.wal")), 20_000)
        damage_rows_and_checkpoints(member)
        result = run_cli("repair", "--data-dir", member.folder)
        assert "was set aside" in result.stderr and "from the vault" in result.stdout
        member.start()
        servers.wait_until_sound()
