"""After each log entry of each kind of job, the server is killed or the client leaves. The report must match the data.

Cutovers need a source, so `test_cutover_crashes.py` covers them.
"""

import json
import os
import signal
import sys
from hashlib import sha256
from itertools import count

import psutil
import pytest
from rethinkdb import r

from integration import ROOT
from integration.backup_kit import SYSTEM, add_vault, done, job, until, vault
from integration.erasure_kit import files_with

TABLE = r.table("t")
ROWS = 20
KILL, LEAVE, CANCEL = "kill", "leave", "cancel and leave"


class World:
    """A server that pauses inside jobs. The table `t` has an index."""

    def __init__(self, start, directory):
        self.directory, self._start = directory, start
        self.start()
        r.table_create("t").run(self.conn)
        TABLE.index_create("v").run(self.conn)

    def start(self):
        command = (sys.executable, "-m", "integration.pausing_server", str(self.directory / "order"))
        self.server = self._start("--readers", "0", command=command, cwd=ROOT)
        self.conn = self.server.connect()

    def fill(self, value, **options):
        """Sets all rows in one query, and returns its log index."""
        TABLE.insert([{"id": n, "v": value} for n in range(ROWS)], conflict="replace").run(self.conn, **options)
        return SYSTEM.table("recovery_targets").get("latest")["log_index"].run(self.conn)

    def count(self, value, table=TABLE):
        return table.filter({"v": value}).count().run(self.conn)

    def interrupt(self, table, request, entry, fault):
        """Runs a job and interrupts it after one of its entries. Returns whether that was its last."""
        name, client = request["id"], self.server.connect()
        (self.directory / "next").write_text(json.dumps([table, name, entry]))
        (self.directory / "next").rename(self.directory / "order")
        SYSTEM.table(table).insert({**request, "wait": True}).run(client, noreply=True)
        until(lambda: psutil.Process(self.server.pid).status() == psutil.STATUS_STOPPED)
        if fault == CANCEL:
            SYSTEM.table(table).get(name).delete().run(client, noreply=True)
        client.close(noreply_wait=False)
        if fault == KILL:
            self.server.kill()
            self.start()
        else:
            os.kill(self.server.pid, signal.SIGCONT)
        return (self.directory / "last").exists()

    def report(self, table, name):
        """Waits until a job has ended. Returns whether it is reported as successful, and the report's text."""
        until(
            lambda: (
                SYSTEM.table(table).get(name)["finished"].default(None).ne(None).run(self.conn)
                or self.is_gone(table, name)
            )
        )
        job(self.conn, table, **BARRIERS[table])  # a job whose row is gone may still be running
        row = SYSTEM.table(table).get(name).run(self.conn)
        events = list(SYSTEM.table("backup_log").filter({"name": name}).order_by("id").run(self.conn))
        outcomes = [event for event in events if event["event"] != "cancelled"]
        is_successful = any(event["event"].endswith("successful") for event in outcomes)
        assert len(outcomes) <= 1, events
        if row is not None:
            assert (len(events), row["state"] == "successful") == (1, is_successful), (row, events)
        assert not is_successful or len(events) == 1, f"it was cancelled, and succeeded: {events}"
        return is_successful, events[-1]["message"]

    def is_gone(self, table, name):
        return SYSTEM.table(table).get(name).run(self.conn) is None

    def images(self):
        """The base backups that the vault has now."""
        done(self.conn, "backup_tasks", task="verify")
        return {image["image"]: image for image in vault(self.conn)["inventory"]["images"]}


BARRIERS = {
    "restores": {"to": "latest", "table": "test.missing", "dry_run": True},
    "undos": {"queries": ["1"], "dry_run": True},
    "erasures": {"table": "test.t", "keys": ["missing"], "dry_run": True},
    "backups": {"table": "test.t"},
    "backup_tasks": {"task": "verify"},
}
"""For each queue, a job that changes nothing that is checked."""


# Each kind prepares the data, yields (table, request), and then receives the report and checks the data against it.


def replacing_restore(world, name, **scope):
    index = world.fill("old")
    world.fill("new")
    is_successful, _ = yield "restores", {"to": f"index:{index}", "table": "test.t", **(scope or {"replace": True})}
    assert world.count("old" if is_successful else "new") == ROWS
    until(lambda: sorted(r.db_list().run(world.conn)) == ["rethinkdb", "test"])


def restore_of_keys(world, name):
    yield from replacing_restore(world, name, keys=list(range(ROWS)))


def restore_of_a_copy(world, name, **scope):
    world.fill("old")
    is_successful, _ = yield "restores", {"to": "latest", "table": "test.t", "as": {"test.t": f"test.{name}"}, **scope}
    has_rows = r.branch(r.table_list().contains(name), r.table(name).count(), 0).run(world.conn)
    assert has_rows == (ROWS if is_successful else 0)
    erased = done(world.conn, "erasures", table="test.t", keys=[0], dry_run=True)["tables"]
    assert (f"test.{name}" in [table["table"] for table in erased]) == is_successful


def restore_of_keys_into_another_table(world, name):
    r.table_create(name).run(world.conn)
    yield from restore_of_a_copy(world, name, keys=list(range(ROWS)))


def undo(world, name, **options):
    world.fill("old")
    is_successful, text = yield "undos", {"queries": [str(world.fill("new", **options))]}
    reverted = world.count("old")
    assert reverted == ROWS if is_successful else (f"already reverted: {reverted}." in text) == (reverted > 0)
    assert is_successful or "cancelled" in text, "an undo resumes after a crash"


def atomic_undo(world, name):
    yield from undo(world, name, atomic=True)


def erasure(world, name):
    world.fill("old")
    is_successful, text = yield "erasures", {"table": "test.t", "keys": [0]}
    assert world.count("old") == ROWS - (is_successful or "The rows are erased" in text)


def purge(world, name):
    secret, places = sha256(name.encode()).hexdigest(), (world.directory / "data", world.directory / "vault")
    world.fill("old")
    TABLE.get(0).update({"secret": secret}).run(world.conn)
    assert files_with([secret], *places)
    is_successful, text = yield "erasures", {"table": "test.t", "keys": [0], "purge": True}
    assert world.count("old") == ROWS - (is_successful or "The rows are erased" in text)
    assert not (is_successful and files_with([secret], *places))
    assert world.images(), "the vault passes verification, and has a base backup"


def backup(world, name):
    world.fill("old")
    is_successful, _ = yield "backups", {}
    if is_successful:
        [event] = SYSTEM.table("backup_log").filter({"name": name}).run(world.conn)
        assert event["where"][0]["image"] in world.images()


def hold(world, name):
    image = done(world.conn)["images"][0]["image"]
    is_successful, _ = yield "backup_tasks", {"task": "hold", "images": [image]}
    assert world.images()[image]["held"] or not is_successful


KINDS = [
    replacing_restore,
    pytest.param(restore_of_keys, marks=pytest.mark.extended),
    pytest.param(restore_of_a_copy, marks=pytest.mark.extended),
    restore_of_keys_into_another_table,
    undo,
    pytest.param(atomic_undo, marks=pytest.mark.extended),
    erasure,
    pytest.param(purge, marks=pytest.mark.extended),
    backup,
    hold,
]


@pytest.mark.parametrize("kind", KINDS)
def test_report_agrees_with_the_data_after_every_entry(start, tmp_path, kind):
    world = World(start, tmp_path)
    if kind in (purge, backup, hold):
        add_vault(world.conn, (tmp_path / "vault").as_uri())
    if kind is purge:
        done(world.conn)
    for fault in (LEAVE, CANCEL, KILL):
        for entry in count():
            name = f"{fault.split()[0]}_{entry}"
            steps = kind(world, name)
            table, request = next(steps)
            is_last = world.interrupt(table, {**request, "id": name, "name": name}, entry, fault)
            is_successful, text = report = world.report(table, name)
            print(f"{name}: {text}")  # noqa: T201
            assert is_successful or not (is_last or fault == LEAVE), text
            with pytest.raises(StopIteration):
                steps.send(report)
            if is_last:
                (tmp_path / "last").unlink()
                break
        assert entry >= 2, "a job is queued, runs and ends"
