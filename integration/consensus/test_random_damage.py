"""Flips a bit in, truncates or removes each kind of file of servers under load, and kills them during their repair.

Each round has a seed of its own. The rounds share their servers, which saves most of the starts, and lets each meet
what earlier repairs have left. `--rounds 50` covers every pair of a kind of file and a kind of damage.

On small volumes, a round fills one to between 40 and 90 %, and damages its member twice.
"""

import itertools
import os
import random
import shutil
import subprocess
import time

import pytest
from rethinkdb import r

from integration.consensus.damage_runs import running_servers
from integration.kit.cli import run_cli
from integration.kit.damage import data_files, flip_bit, largest_file, rows_directory
from integration.kit.vaults import SYSTEM, done
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, StartupFailed

VOLUME_MB = 1000
LOG = "log/0*.wal"
FILES = (
    "{rows}/*.sst",
    "{rows}/MANIFEST-*",
    "{rows}/CURRENT",
    "{rows}/[IOir]*",  # the identity, the options, the marker of a snapshot, and caches
    "rows.current",
    "checkpoints/0*/*.sst",
    "checkpoints/0*/[CM]*",
    "checkpoints/log/*",
    LOG,
    "log/synced",
    "[ds]*.json",
)
CASES = list(itertools.product(FILES, ("flip", "truncate", "remove")))


def damage(member, pattern, how, rng):
    """Returns the file and its contents. A storage file stands in for a kind that the member does not have."""
    rows = rows_directory(member.folder).name
    paths = sorted(member.folder.glob(pattern.format(rows=rows))) or sorted(member.folder.glob(f"{rows}/*.sst"))
    contents = (path := rng.choice(paths)).read_bytes()
    offset = rng.randrange(len(contents.rstrip(b"\0")) or 1)
    if how == "remove" or not contents:
        path.unlink()
    elif how == "truncate":
        os.truncate(path, offset)
    else:
        flip_bit(path, offset, 1 << rng.randrange(8))
    print(f"  {how} {path} at {offset}")  # noqa: T201
    return path, contents


def repair(member, rng):
    words = ("repair", "--data-dir", str(member.folder))
    if rng.random() < 0.3:
        with subprocess.Popen([*COMMAND, *words, "-q"]) as process:
            wait_until(lambda: (member.folder / "rows-repairing").exists() or process.poll() is not None, pause_s=0.01)
            time.sleep(rng.uniform(0, 0.3))
            process.kill()
    run_cli(*words)


def start(servers, member, damaged, rng):
    """Follows the advice of a refusal. Nothing can replace log that is still needed, so that is put back."""
    before = data_files(member.folder)
    try:
        member.start()
    except StartupFailed as refusal:
        assert data_files(member.folder) == before, refusal.message
        path, contents = damaged
        if path.parent == member.folder / "log":
            path.write_bytes(contents)
        else:
            assert len(servers.members) == 1 and "`rewinddb repair --data-dir" in refusal.message, refusal.message
            repair(member, rng)
        member.start()


def run_round(servers, pattern, how, rng):
    member = rng.choice(servers.members)
    stop = rng.choice([member.process.stop, member.kill, *([None, None] if pattern != LOG or how == "flip" else [])])
    if stop:
        stop()
    damaged = wait_until(lambda: damage(member, pattern, how, rng))  # a compaction may delete the chosen file
    if stop:
        start(servers, member, damaged, rng)
    wait_until(lambda: (result := servers.verify()).exit_code == 0 or "damaged:" in result.output, pause_s=0.5)
    if len(servers.members) > 1:
        if pattern != LOG and rng.random() < 0.5:
            time.sleep(rng.uniform(0, 0.3))
            member.kill()
            member.start()
    elif servers.damage_issues():
        rng.choice([member.process.stop, member.kill])()
        repair(member, rng)
        member.start()


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("count", [1, 3], ids=["single", "cluster"])
def test_answers_are_right_and_no_write_is_lost(tmp_path, rng, rounds, count):
    rounds = rounds if rounds <= 3 else max(rounds, len(CASES))  # a run longer than CI's has every case
    with running_servers(tmp_path, count, has_vault=count == 1) as servers:
        identities = [(row["id"], row["server_id"]) for row in servers.rows()]
        for pattern, how in itertools.islice(itertools.cycle(rng.sample(CASES, len(CASES))), rounds):
            print(f"round with the seed {(seed := rng.randrange(1 << 32))}")  # noqa: T201
            with servers.under_load():
                run_round(servers, pattern, how, random.Random(seed))
            servers.wait_until_sound()
            if pattern == LOG and count == 1:  # the vault may lack the entries that were set aside
                with servers.any().connect() as conn:
                    done(conn)
        assert [(row["id"], row["server_id"]) for row in servers.rows()] == identities


def write_through_each(servers):
    """Writes may fail while a damaged leader steps down, but not afterwards."""
    for member in servers.members:
        with member.connect() as conn:
            wait_until(lambda conn=conn: servers.write(conn) is None, f"a write through {member.name}")
            for _ in range(5):
                servers.write(conn)


def lacks_space(servers):
    return any("more disk space" in issue["description"] for issue in servers.damage_issues())


def problems(servers):
    with servers.any().connect() as conn:
        report = SYSTEM.table("storage_checks").get("now").run(conn)
    return [*report["problems"], *(problem for one in report["members"] for problem in one["problems"])]


def fill_volume(disk, used_share):
    """A small disk counts as full from 90 % on. Near that, another file enlarges it to leave 3 MB for writes."""
    with (disk.visible(disk.folder) / "other").open("wb") as file:
        least_bytes = min(int(3e6 * used_share / (0.9 - used_share)), 650 << 20)
        os.posix_fallocate(file.fileno(), 0, max(1, least_bytes - shutil.disk_usage(file.name).used))
    disk.resize(int(shutil.disk_usage(file.name).used / used_share))


def run_on_small_volume(servers, rng):
    member, used_share = rng.choice(servers.members), rng.uniform(0.4, 0.9)
    folder = member.disk.visible(member.folder)
    shutil.rmtree(folder / "damaged", ignore_errors=True)  # or an earlier round's files would always make room
    fill_volume(member.disk, used_share)
    write_through_each(servers)
    for _ in range(2):
        with servers.under_load():
            wait_until(lambda: flip_somewhere(largest_file(rows_directory(folder)), rng))
            wait_until(lambda: problems(servers) is not None)
            if rng.random() < 0.3:
                member.kill()
                member.start()
            wait_until(lambda: servers.leader() is not member or not servers.damage_issues(), pause_s=0.3)
            wait_until(lambda: lacks_space(servers) or not servers.damage_issues(), pause_s=0.3)
        write_through_each(servers)
        print(f"  {used_share:.0%} of {member.name}: {'no room' if lacks_space(servers) else 'refill'}")  # noqa: T201
    assert servers.row_of(member.name)["storage"]["finding"] is not None
    member.disk.resize(VOLUME_MB << 20)
    wait_until(lambda: not servers.damage_issues() and not problems(servers), pause_s=0.5)


def flip_somewhere(path, rng):
    """Damages a page of rows, which lie between the catalog and the file's own index."""
    flip_bit(path, int(path.stat().st_size * rng.uniform(0.4, 0.8)))
    return path


@pytest.mark.needs("mounts")
@pytest.mark.timeout(6000)
def test_cluster_on_a_small_volume_keeps_writing(tmp_path, rng, rounds):
    with running_servers(tmp_path, 2, disk_megabytes=VOLUME_MB) as servers:  # each write needs the damaged member
        with servers.any().connect() as conn:
            r.table_create("cold").run(conn)
            for _ in range(10):
                r.table("cold").insert([{"pad": rng.randbytes(50_000)} for _ in range(15)]).run(conn)
        wait_until(lambda: not problems(servers))  # which flushes the rows
        for _ in range(1 if rounds <= 3 else rounds):
            print(f"round with the seed {(seed := rng.randrange(1 << 32))}")  # noqa: T201
            run_on_small_volume(servers, random.Random(seed))
        servers.wait_until_sound()
