"""After each log entry of each kind of job, the server is killed or the client leaves. Its report must be true."""

import json
import os
import signal
import sys
from contextlib import ExitStack, suppress
from functools import partial
from hashlib import sha256
from itertools import count

import psutil
import pytest
from rethinkdb import errors, r

from integration import ROOT
from integration.kit.byte_search import files_with
from integration.kit.clusters import free_port
from integration.kit.cutovers import CUT_OVERS, Front, compare, prepared
from integration.kit.replication import SHOP, Rewind
from integration.kit.vaults import SYSTEM, add_vault, done, job, vault
from integration.kit.waiting import wait_until
from rewinddb.backup.images.expire import retire_images
from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.access import VaultAccess, open_vault

pytestmark = pytest.mark.not_deployed("it stops its server")

TABLE = r.table("t")
ROWS = 20
KILL, LEAVE, CANCEL = "kill", "leave", "cancel and leave"


class World:
    """A server that pauses inside jobs. The table `t` has an index."""

    def __init__(self, start, directory):
        self.directory, self._start = directory, start
        self.start()
        self.prepare()

    def prepare(self):
        r.table_create("t").run(self.conn)
        TABLE.index_create("v").run(self.conn)

    def start(self):
        command = (sys.executable, "-m", "integration.kit.faults.pausing_server", str(self.directory / "order"))
        self.server = self._start(command=command, cwd=ROOT)
        self.conn = self.server.connect()

    def fill(self, value, **options):
        """Sets all rows in one query, and returns its log index."""
        TABLE.insert([{"id": n, "v": value} for n in range(ROWS)], conflict="replace").run(self.conn, **options)
        return SYSTEM.table("recovery_targets").get("latest")["log_index"].run(self.conn)

    def count(self, value, table=TABLE):
        return table.filter({"v": value}).count().run(self.conn)

    def interrupt(self, table, request, entry, fault, while_paused=lambda: None):
        """Runs a job and interrupts it after one of its entries. Returns whether that was its last."""
        name, client = request["id"], self.server.connect()
        (self.directory / "next").write_text(json.dumps([table, name, entry]))
        (self.directory / "next").rename(self.directory / "order")
        SYSTEM.table(table).insert({**request, "wait": True}).run(client, noreply=True)
        wait_until(lambda: psutil.Process(self.server.pid).status() == psutil.STATUS_STOPPED)
        while_paused()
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
        wait_until(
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
    wait_until(lambda: sorted(r.db_list().run(world.conn)) == ["rethinkdb", "test"])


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
    world.fill("new", **options)  # it may take several log entries, and the first one gives the query its ID
    query = SYSTEM.table("history").get(["test", "t", 0])["versions"][-1]["query"].run(world.conn)
    is_successful, text = yield "undos", {"queries": [query]}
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
    before = {path.name for path in (world.directory / "vault").glob("images/*")}
    is_successful, text = yield "backups", {}
    added = {image for image, listed in world.images().items() if image not in before and listed["selection"] == []}
    events = SYSTEM.table("backup_log").filter({"name": name}).has_fields("where")
    reported = set(events.concat_map(r.row["where"])["image"].run(world.conn))
    assert reported == added
    assert is_successful == bool(added) or "cancelled" in text


def hold(world, name):
    image = done(world.conn)["images"][0]["image"]
    is_successful, text = yield "backup_tasks", {"task": "hold", "images": [image]}
    assert is_successful or "cancelled" in text, "a task that changes a vault is completed after a crash"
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
    world = World(partial(start, "--readers", "0"), tmp_path)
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


def test_backup_that_is_complete_in_the_vault_is_successful_after_a_kill(start, tmp_path):
    world = World(partial(start, "--readers", "0"), tmp_path)
    add_vault(world.conn, (tmp_path / "vault").as_uri())
    TABLE.insert(r.range(ROWS, 100 * ROWS).map(lambda n: {"id": n})).run(world.conn)
    done(world.conn)
    world.fill("old")

    def remove_hold():  # as if the worker had been killed just before it wrote that
        [hold] = (tmp_path / "vault" / "holds").iterdir()
        hold.unlink()

    world.interrupt("backups", {"id": "b", "name": "b", "hold": True}, "vault", KILL, while_paused=remove_hold)

    assert world.report("backups", "b")[0]
    row = SYSTEM.table("backups").get("b").run(world.conn)
    [stored] = row["images"]
    assert (row["rows"], stored["kind"]) == (100 * ROWS, "incremental")
    manifest = tmp_path / "vault" / "images" / stored["image"] / "manifest"
    assert stored["manifest_sha256"] == sha256(manifest.read_bytes()).hexdigest()
    assert world.images()[stored["image"]]["held"]


def test_backup_that_is_cancelled_after_its_manifest_names_it(start, tmp_path):
    world = World(partial(start, "--readers", "0"), tmp_path)
    add_vault(world.conn, (tmp_path / "vault").as_uri())
    world.fill("old")

    world.interrupt("backups", {"id": "b", "name": "b"}, "unreported", CANCEL)

    _, text = world.report("backups", "b")
    [stored] = SYSTEM.table("backup_log").filter({"name": "b"}).has_fields("where")["where"].nth(0).run(world.conn)
    assert stored["image"] in world.images(), text


def world_with_full_backups(start, tmp_path, number):
    """Returns the world and the names of its base backups, oldest first."""
    world, images = World(partial(start, "--readers", "0"), tmp_path), []
    add_vault(world.conn, (tmp_path / "vault").as_uri())
    for value in range(number):
        world.fill(value)
        images.append(done(world.conn, id=f"b{value}", full=True)["images"][0]["image"])
    return world, images


@pytest.mark.parametrize(("task", "finished"), [("delete", 1), ("delete", 2), ("expire", 1)])
def test_deletion_is_completed_after_a_kill(start, tmp_path, task, finished):
    world, (first, second, last) = world_with_full_backups(start, tmp_path, 3)
    request = {"id": "d", "name": "d", "task": "delete", "images": [first, second]}
    if task == "expire":
        request = {"id": "d", "name": "d", "task": "expire"}
        SYSTEM.table("vaults").update({"retention": {"keep_images": 1}}).run(world.conn)

    def delete_some():  # as if the worker had got that far
        opened = open_vault(VaultAccess(name="main", url=(tmp_path / "vault").as_uri()))
        retire_images(OfflineTool().attach(opened), (first, second)[:finished])

    world.interrupt("backup_tasks", request, 1, KILL, while_paused=delete_some)

    assert world.report("backup_tasks", "d")[0]
    result = SYSTEM.table("backup_tasks").get("d")["result"]["main"].run(world.conn)
    assert {first, second} <= set(result["images"]) and len(result["images"]) == 2 + (task == "expire")  # the first
    assert set(world.images()) & {first, second, last} == {last}
    assert SYSTEM.table("backups").get("b0")["images"][0]["expired"].run(world.conn)


def test_deletion_of_an_unknown_backup_is_rejected_after_a_kill(start, tmp_path):
    world, (first, _) = world_with_full_backups(start, tmp_path, 2)

    world.interrupt("backup_tasks", {"id": "d", "name": "d", "task": "delete", "images": [first, "typo"]}, 1, KILL)

    is_successful, text = world.report("backup_tasks", "d")
    assert not is_successful and "typo" in text, text
    assert first in world.images()


def test_deletion_of_a_damaged_backup_is_completed_after_a_kill(start, tmp_path):
    world, (first, _) = world_with_full_backups(start, tmp_path, 2)
    manifest = tmp_path / "vault" / "images" / first / "manifest"
    manifest.write_bytes(b"damaged")

    world.interrupt("backup_tasks", {"id": "d", "name": "d", "task": "delete", "images": [first]}, 1, KILL)

    assert world.report("backup_tasks", "d")[0]
    assert not manifest.exists()


def test_expiry_after_a_kill_ignores_backups_at_the_previous_url(start, tmp_path):
    world, _ = world_with_full_backups(start, tmp_path, 1)
    SYSTEM.table("vaults").update({"url": (tmp_path / "new").as_uri()}).run(world.conn)
    done(world.conn)
    SYSTEM.table("vaults").update({"retention": {"keep_images": 1}}).run(world.conn)

    world.interrupt("backup_tasks", {"id": "d", "name": "d", "task": "expire"}, 1, KILL)

    assert world.report("backup_tasks", "d")[0]
    assert SYSTEM.table("backup_tasks").get("d")["result"]["main"]["images"].run(world.conn) == []


class CutoverWorld(World):
    """The server proxies and replicates a source that has the table `shop.rows`."""

    def __init__(self, source, directory, stack):
        self.source, self.written, self.is_cut_over, port = source, [], False, free_port()

        def start(**options):
            front = Front(directory / "front", source, port, **options)
            stack.callback(front.kill)
            return front

        super().__init__(start, directory)

    def prepare(self):
        with self.source.connect() as there:
            r.expr([r.db_create("shop"), SHOP.table_create("rows")]).run(there)
        prepared(self.conn, self.source, self.directory, "shop.rows")

    def try_write(self, server):
        with server.connect() as conn, suppress(errors.ReqlError):
            return not SHOP.table("rows").insert({"id": len(self.written)}, conflict="replace").run(conn)["errors"]
        return False

    def settle(self):
        """Writes a row through the server, and returns whether the source is fenced then."""
        wait_until(lambda: self.try_write(self.server))
        self.written.append(len(self.written))
        with self.server.connect() as conn:
            assert sorted(SHOP.table("rows")["id"].run(conn)) == self.written
        self.is_cut_over = SYSTEM.table("sources").get("main")["state"].run(self.conn) == "replaced"
        assert self.try_write(self.source) != self.is_cut_over, "the source is fenced exactly if it was replaced"

    def move(self, action):
        if action == "cut_over":
            compare(self.conn, "shop.rows")
        done(self.conn, "cut_overs", action=action, accept=True)
        self.settle()

    def check(self, action, entry, fault):
        """Interrupts a job and checks its report. Returns whether that entry was its last, and whether it succeeded."""
        if action == "cut_over":
            compare(self.conn, "shop.rows")
        name, log = f"{action} {fault} {entry}", SYSTEM.table("backup_log").filter({"name": action.replace("_", "-")})
        earlier = set(log["id"].run(self.conn))
        is_last = self.interrupt("cut_overs", {"id": name, "action": action, "accept": True}, entry, fault)
        (self.directory / "last").unlink(missing_ok=True)
        job(self.conn, "cut_overs", action="finish" if action != "finish" else "cut_over", dry_run=True)  # a barrier
        wait_until(lambda: CUT_OVERS.filter(r.row["finished"].eq(None)).is_empty().run(self.conn))
        events = [event for event in log.order_by("id").run(self.conn) if event["id"] not in earlier]
        is_successful, row = events[-1]["event"].endswith("successful"), CUT_OVERS.get(name).run(self.conn)
        print(f"{name}: {events[-1]['message']}")  # noqa: T201
        assert len(events) == 1 or (events[0]["event"], len(events), is_successful) == ("cancelled", 2, False), events
        assert row is None or (row["state"] == "successful") == is_successful
        assert is_successful or not (is_last or fault == LEAVE), events
        if action == "finish":
            can_roll_back = SYSTEM.table("sources").get("main").run(self.conn) is not None
            assert can_roll_back != is_successful
        else:
            self.settle()
            assert self.is_cut_over == (is_successful == (action == "cut_over"))
        return is_last, is_successful


@pytest.fixture
def cutovers(tmp_path):
    with ExitStack() as stack:
        source = Rewind(tmp_path / "source")
        stack.callback(source.kill)
        yield CutoverWorld(source, tmp_path, stack)


def test_cutover_and_rollback_are_successful_if_killed_as_they_take_effect(cutovers):
    for action in ("cut_over", "cut_back"):
        assert cutovers.check(action, "effect", KILL) == (False, True)


@pytest.mark.extended
@pytest.mark.parametrize("fault", [LEAVE, CANCEL, KILL])
def test_cutover_report_agrees_with_the_owner_after_every_entry(cutovers, fault):
    """Cutovers and rollbacks alternate, so that a successful one prepares the next."""
    entries = {"cut_over": 0, "cut_back": 0}
    while entries:
        action = "cut_back" if cutovers.is_cut_over else "cut_over"
        if action not in entries:
            cutovers.move(action)
        elif cutovers.check(action, entries[action], fault)[0]:
            assert entries.pop(action) >= 4, "it is queued, runs, holds the clients, takes effect and ends"
        else:
            entries[action] += 1
    if not cutovers.is_cut_over:
        cutovers.move("cut_over")
    for entry in count(1):  # a finish cannot be repeated, and one that is interrupted while queued would succeed
        if cutovers.check("finish", entry, fault)[1]:
            break
