"""A `FakeServer` with erasures and checkpoints whose workers run under a `Scheduler`, and the jobs that it can race."""

import threading
from functools import partial
from types import SimpleNamespace

from rethinkdb import r
from twisted.internet.defer import ensureDeferred, succeed

from rewinddb.backup.service.documents import BACKUPS, TASKS, VAULTS
from rewinddb.backup.vault_requests import ExpireImages, VerifyVault
from rewinddb.backup.vaults.archiving import compaction, compaction_plan
from rewinddb.backup.vaults.archiving.writers import OfflineTool
from rewinddb.backup.vaults.format.access import VaultRef, access_for_url
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy
from rewinddb.conf.settings import Settings
from rewinddb.history.erasure.local_purge import PurgePorts
from rewinddb.history.erasure.service import ErasureService
from rewinddb.model.errors import RewindError
from rewinddb.server.data.log_retention import LogRetention
from rewinddb.server.jobs.queue import ACTIVE
from tests.backup.races.scheduler import ScheduledLauncher, Scheduler
from tests.backup.service.fake_server import SYSTEM, FakeServer
from tests.reql.conftest import SmallWorld

TABLE = r.table("t")
ROWS = 6
STEP_S = 0.25
NO_BRANCHES = SimpleNamespace(names=list, sizes=list, erase=lambda _: succeed(None), purge=lambda: succeed(None))


class RacingServer(FakeServer):
    """Starts with the vault `main`, which has a full and two incremental backups, and with rows older than the log.

    Attributes:
        model: the rows that the table must have, by key. The row 0 never changes.
        alarms: all critical issues and lost backups that were ever shown during the race.
    """

    def __init__(self, path, monkeypatch, seed):
        self.scheduler = Scheduler(seed, monkeypatch)
        monkeypatch.setattr(compaction_plan, "MIN_MERGE_SEGMENTS", 4)
        monkeypatch.setattr(compaction, "REMOVAL_DELAY_S", 10)
        super().__init__(path, monkeypatch, disk_percent=50, make_launcher=partial(ScheduledLauncher, self.scheduler))
        self.fibers.seconds = self.clock.seconds  # no time slice ends by chance
        roll = self.log.store.roll
        self.log.store.roll = lambda: (roll(), self._wait_for_log_writer())
        self.alarms = set()
        self.model = {key: {"id": key, "n": 0} for key in range(ROWS)}
        self._add_erasures()
        self.ask(r.table_create("t"))
        self.ask(TABLE.insert(list(self.model.values())))
        self.add_vault()
        self.images = []
        for _ in range(3):
            self.wait(self.write())
            self.images.append(self.do("backups")["images"][0]["image"])
        self.settle()
        self.log.store.roll()
        self.wait(self.write())
        self._release_log()
        self.wait(self.checkpoints.restart_history(self.sleep))

    def _add_erasures(self):
        self._retention = LogRetention(self.log.store, 0)
        self._retention.needs.append(self.service.keep_from)
        self.log.flush = self._release_log
        vars(self.server_context).update(
            settings=Settings(),
            cluster=SimpleNamespace(member_id=1, name="a", members={}, status_of=lambda member_id: None),
            shared_status=SimpleNamespace(publish=lambda subject, state: None),
            system_tables=self.system,
        )
        ports = PurgePorts(checkpoints=self.checkpoints, retention=self._retention, unlink_copies=lambda: None)
        self.erasures = ErasureService(
            self.server_context,
            self.service,
            self.history_service,
            branches=NO_BRANCHES,
            ports=ports,
            close_snapshots=lambda: None,
        )

    def _release_log(self):
        self.log.store.release_before(self._retention.first_index())
        self._wait_for_log_writer()
        return succeed(None)

    def _wait_for_log_writer(self):
        """It is the only real thread."""
        idle = threading.Event()
        self.log.store._writer.append([], idle.set)
        assert idle.wait(20)

    def turn(self):
        self.scheduler.advance(STEP_S)
        super().turn(0, STEP_S)
        self.erasures.member.list_changed()
        self.erasures.tick()
        if self.scheduler.is_racing:
            self.alarms.update(one.description for one in self.service.backup_issues.issues() if one.is_critical)
            for vault in self.documents.all(VAULTS).values():
                self.alarms.update(f"{image.image} is lost" for _, image in self.service.inventory.lost(vault))

    def sleep(self, seconds):
        return self.service.context.sleeper.sleep(seconds)

    def wait(self, work):
        """Runs the server until a coroutine has ended, and returns its result."""
        results, failures = [], []
        ensureDeferred(work).addCallbacks(results.append, failures.append)
        self.until(lambda: results or failures)
        return results[0] if results else failures[0].raiseException()

    def settle(self):
        """Waits until all jobs have ended and all vaults have the log."""

        def is_idle():
            self.turn()
            jobs = [*self.documents.all(BACKUPS).values(), *self.documents.all(TASKS).values()]
            return (
                all(job.state not in ACTIVE for job in jobs)
                and all(worker.is_over or worker.job["job"] == "ship" for worker in self.launcher.started)
                and all(one.shipped_index == self.log.applied_index for one in self.service.archiver.statuses.values())
            )

        self.until(is_idle)

    # -- what clients do

    async def query(self, query):
        return await self.fibers.run_task(lambda: SmallWorld.run(self, query))

    async def change(self, query):
        if (result := await self.query(query))["errors"]:
            raise RewindError(result["first_error"])
        return result

    async def job(self, jobs, /, **row):
        result = await self.change(SYSTEM.table(jobs).insert({**row, "wait": True}, return_changes="always"))
        return result["changes"][0]["new_val"]

    async def task(self, task, **row):
        return await self.job("backup_tasks", task=task, vaults=["main"], **row)

    async def set_vault(self, **fields):
        await self.change(SYSTEM.table("vaults").filter({"name": "main"}).update(fields))

    async def tool(self, request, **fields):
        """Runs a command that was given the vault's URL, and of which the server knows nothing."""
        vault = VaultRef(access_for_url(self.url("main")))
        return await self.launcher.start(request(vault=vault, writer=OfflineTool(), **fields)).done

    def new_name(self):
        return f"n{self.scheduler.rng.getrandbits(32):x}"

    async def write(self):
        self.model[1] = {"id": 1, "n": self.model[1]["n"] + 1}
        await self.change(TABLE.get(1).replace(self.model[1]))


async def add_vault(server):
    name = server.new_name()
    await server.change(SYSTEM.table("vaults").insert({"name": name, "url": server.url(name)}))
    return name


async def new_vault(server):
    await server.job("backups", vaults=[await add_vault(server)])


async def sync(server):
    await server.task("sync", to=await add_vault(server))


async def change_vault(server):
    for level in (4, 5, 6):  # each restarts the archiver
        await server.set_vault(level=level)
        await server.sleep(server.scheduler.rng.uniform(0, 4))


async def expire(server):
    await server.set_vault(retention={"keep_images": 1})
    await server.job("backups", vaults=["main"], full=True)
    await server.task("expire")


async def expire_by_url(server):
    await server.task("consolidate")
    await server.tool(ExpireImages, retention=RetentionPolicy(keep_images=1), now_ms=server.now_ms, dry_run=False)


async def verify_by_url(server):
    summary = await server.tool(VerifyVault, depth="files", scratch=server.path / server.new_name())
    assert not summary.problems, summary.problems


async def hold(server):
    await server.task("hold", images=[image := server.images[1]])
    await server.sleep(5)
    assert (server.path / "main/images" / image / "manifest").exists(), "a held backup was deleted"
    await server.task("release", images=[image])


async def erase(server, purge=False):
    row = server.model.pop(max(server.model))
    try:
        await server.job("erasures", table="test.t", keys=[row["id"]], purge=purge)
    except RewindError as error:
        if "Nothing was erased" in str(error):
            server.model[row["id"]] = row
        raise
    assert not (purge and [one for one in server.images if list(server.path.glob(f"*/images/{one}/manifest"))])


async def restore(server, **source):
    name = server.new_name()
    row = await server.job("restores", to="latest", table="test.t", **{"as": {"test.t": f"test.{name}"}}, **source)
    assert not [warning for warning in row["warnings"] if "could not be used" in warning or "damaged" in warning], row[
        "warnings"
    ]
    assert await server.query(r.table(name).get(0)) == server.model[0]


async def history(server):
    versions = await server.query(SYSTEM.table("history").get(["test", "t", 0])["versions"])
    assert versions[-1]["row"] == server.model[0]


READERS = {
    "restore": restore,
    "restore_from_vault": partial(restore, vault="main"),
    "history": history,
    "verify_by_url": verify_by_url,
    "look": lambda server: server.task("look"),
}
"""These are repeated for as long as the other job runs."""

JOBS = {
    "backup": lambda server: server.job("backups", vaults=["main"]),
    "new_vault": new_vault,
    "change_vault": change_vault,
    "sync": sync,
    "expire": expire,
    "expire_by_url": expire_by_url,
    "delete": lambda server: server.task("delete", images=server.images[:1]),
    "hold": hold,
    "consolidate": lambda server: server.task("consolidate"),
    "synthesise": lambda server: server.task("synthesise"),
    "verify": lambda server: server.task("verify"),
    "drill": lambda server: server.task("drill"),
    "erase": erase,
    "purge": partial(erase, purge=True),
    **READERS,
}
