"""A cluster without a vault whose members are all damaged continues by the commands that `repair` prints."""

import os
import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest
from rethinkdb import r

from integration.consensus.damage_runs import SETTINGS, Servers
from integration.kit.cli import run_cli
from integration.kit.clusters import Member
from integration.kit.damage import flip_bit, rows_directory
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

JUNK = r.table("junk")


def start_without_rows(member):
    """Such a member votes, but is not ready before its refill."""
    with patch.object(ServerProcess, "_wait_until_ready"):
        member.start()


@pytest.fixture
def servers(tmp_path, request):
    """Three stopped members without checkpoints, which have flushed the table `junk`."""
    with closing(Servers(tmp_path, election_timeout_ms=None)) as servers:
        [first] = servers.found(1).members
        with servers.any().connect() as conn:
            r.table_create("junk").run(conn)
            JUNK.insert([{"pad": os.urandom(50_000)} for _ in range(80)]).run(conn)
        servers.configure(
            checkpoints={"disk_percent": 0}, storage=SETTINGS["storage"] | {"flush_interval_ms": 3_600_000}
        )
        first.process.stop()
        first.start()
        for member in reversed(servers.grow(3).members):
            member.process.stop()
        if getattr(request, "param", "") == "peers":
            (secret := tmp_path / "secret").write_text("a secret that all servers know")
            peers = ",".join(f"127.0.0.1:{one.cluster_port}" for one in servers.members)
            servers.flags += ("--peers", peers, "--secret-file", str(secret))
        yield servers


def damage_junk(member):
    for path in rows_directory(member.folder).glob("*.sst"):
        if path.stat().st_size > 3 << 20:
            flip_bit(path)


def damage_manifest(member):
    [manifest] = rows_directory(member.folder).glob("MANIFEST-*")
    flip_bit(manifest, 10)


def failed_repair(member):
    return run_cli("repair", "--data-dir", member.folder, expect=1).stderr


def form_new_cluster(servers, advice, chosen):
    for member in sorted(servers.members, key=lambda one: one is not chosen):
        case = "this member" if member is chosen else "another"
        steps = re.search(f"If you choose {case},.*", advice[member])[0]
        *invitation, serve = re.findall("`rewinddb (.*?)`", steps)
        for command in invitation:
            said = run_cli(*command.split(), "-c", f"127.0.0.1:{chosen.driver_port}").stdout
            serve = serve.replace("TOKEN", re.search(r"rdb1\.\S+", said)[0])
        folder, *flags = shlex.split(serve.removeprefix("serve --data-dir "))
        member.folder = Path(folder)
        member.start(*flags)
    servers.wait_for_voters(3)


@pytest.mark.parametrize("servers", ["peers", pytest.param("tokens", marks=pytest.mark.extended)], indirect=True)
def test_complete_tables_continue_with_every_acknowledged_write(servers):
    with ThreadPoolExecutor() as pool:
        list(pool.map(Member.start, servers.members))
    with servers.leader().connect() as conn:
        JUNK.update({"pad": None}).run(conn)  # whose replay needs the old rows
        wait_until(lambda: len({row["log"]["applied"] for row in servers.rows()}) == 1)
        (behind := servers.followers()[0]).kill()
        servers.write(conn)
    for member in servers.members:
        member.kill()
        damage_junk(member)
    advice = {member: failed_repair(member) for member in servers.members}

    def position(member):
        return [int(re.search(rf"{words} (\d+)", advice[member])[1]) for words in ("of term", "up to entry")]

    chosen = max(advice, key=position)
    assert position(behind) < position(chosen)
    form_new_cluster(servers, advice, chosen)
    with behind.connect() as conn:
        assert r.table_list().run(conn) == ["t"]
        servers.write(conn)
    servers.wait_until_sound()


@pytest.mark.extended
def test_members_without_any_table_form_an_empty_cluster(servers):
    for member in servers.members:
        damage_manifest(member)
        start_without_rows(member)
    advice = {}
    for member in servers.members:
        command = wait_until(lambda member=member: re.search("`rewinddb (repair .*?)`", member.process.output))[1]
        member.process.stop()
        advice[member] = run_cli(*shlex.split(command), expect=1).stderr
    form_new_cluster(servers, advice, servers.members[1])
    with servers.any().connect() as conn:
        assert r.table_create("t").run(conn)["tables_created"] == 1


@pytest.mark.extended
def test_only_member_that_starts_drops_the_table_and_supplies_the_others(servers):
    first, *others = servers.members
    damage_junk(first)
    assert "Dropping test.junk permits" in failed_repair(first)
    for member in others:
        damage_manifest(member)
        start_without_rows(member)
    with first.start().connect() as conn:
        wait_until(lambda: "affects the table test.junk" in servers.verify().output, pause_s=0.5)
        wait_until(lambda: r.table_drop("junk").run(conn))
    first.process.stop()
    run_cli("repair", "--data-dir", first.folder)
    first.start()
    for member in others:
        wait_until(lambda member=member: "Server ready" in member.process.output)
    servers.wait_until_sound()
