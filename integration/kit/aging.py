"""Gives a cluster, within seconds, the past that one in production has after a month.

The fixture `aged_cluster` is the result of `Aging.age`. Its attribute `aging` has the single steps:

    def test_something(aged_cluster):
        aged_cluster.grow(3)
        with aged_cluster.aging.vault_paused():
            aged_cluster.aging.lead(aged_cluster.add())
"""

import os
import re
from contextlib import contextmanager

import yaml
from rethinkdb import errors, r

from integration.kit.clusters import Cluster, free_port_range
from integration.kit.faults.patches import patched
from integration.kit.server_watch import expect_exit
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

SYSTEM = r.db("rethinkdb")
MEMBERS = SYSTEM.table("members")
VAULT_NAME = "main"
VAULT = SYSTEM.table("vaults").get(VAULT_NAME)
PADDING, PADDING_NAME = r.db("aging").table("padding"), "aging.padding"
OLD_TABLE, OLD_ROWS = r.db("test").table("old"), [{"id": n, "n": n} for n in range(100)]
"""In the fixture, these rows are older than the log, all checkpoints and all base backups."""

SEGMENT_BYTES = 1 << 20
SETTINGS = {
    "log": {"segment_bytes": SEGMENT_BYTES, "retain_bytes": 0, "catch_up_bytes": 0},
    "storage": {"flush_interval_ms": 500, "cache_bytes": 8 << 20},
}
SNAPSHOT_INSTALLED = "installed a snapshot"


class Aging:
    """The steps that age a cluster whose servers have the patch `fast_aging` and the log of `SETTINGS`.

    `until` polls like `wait_until`. An election may interrupt any step, so all queries can be repeated.
    """

    def __init__(self, cluster, until=wait_until):
        self._cluster = cluster
        self._until = until
        self.vault_directory = cluster.folder / "vault"

    def set_up(self):
        """Adds the vault, with the base backup that restores and undos start from."""
        database = r.db("aging")
        self._write(r.branch(r.db_list().contains("aging"), {}, r.db_create("aging")))
        self._write(r.branch(database.table_list().is_empty(), database.table_create("padding"), {}))
        row = {"id": VAULT_NAME, "url": self.vault_directory.as_uri()}
        self._write(r.branch(VAULT.eq(None), SYSTEM.table("vaults").insert(row), {}))
        self._job("backups")

    def age(self, *options):
        """Makes all rows older than the history, and replaces the only member by one that joins by snapshot.

        `options` are passed to the cluster's `add`.
        """
        [founder] = self._cluster.members
        self.expire_history()
        successor = self._cluster.add(*options)
        self.lead(successor)
        assert SNAPSHOT_INSTALLED in successor.process.output, successor.process.output
        self.wait_until_archived()
        self.remove(founder)

    # -- history

    def trim_log(self):
        """Writes until no member's WAL has any of the present entries. Checkpoints and vaults keep theirs."""
        index, members = self._log_index(), self._cluster.members

        def is_trimmed():
            is_open = any(member.first_indexes()[-1] <= index for member in members)
            noise = r.binary(os.urandom(SEGMENT_BYTES // 3 if is_open else 8))  # only a write leads to a flush
            self._write(PADDING.insert({"id": 1, "noise": noise}, conflict="replace"))
            return not is_open and all(member.first_indexes()[0] > index for member in members)

        self._until(is_trimmed, "the release of the log")

    def expire_checkpoints(self):
        """Afterwards, only vaults have the present state and its past."""
        old_index = self._log_index()
        for _ in range(2):  # the checkpoints always keep the segment that was released last
            self.trim_log()
        index = self._log_index()
        (self._cluster.folder / "expired-index").write_text(str(index))

        def has_expired(member):
            indexes, segments = member.checkpoint_indexes(), member.first_indexes("checkpoints/log")
            return indexes and indexes[0] >= index and all(first > old_index for first in segments)

        self._until(lambda: all(map(has_expired, self._cluster.members)), "the expiry of the checkpoints")

    def expire_history(self):
        """Expires the checkpoints, and all base backups but a new one."""
        self.expire_checkpoints()
        self._write(VAULT.update({"retention": {"keep_images": 1}}))
        self._job("backups", full=True)
        self._job("backup_tasks", task="expire")
        self._write(VAULT.update({"retention": None}))

    # -- members

    def lead(self, member):
        row = MEMBERS.get(member.id)
        self._until(lambda: self._run(row["role"]) == "voter", f"the promotion of {member.name}")

        def is_leader():
            self._run(r.branch(row["is_leader"], {}, row.update({"is_leader": True})))
            return self._run(row["is_leader"])

        self._until(is_leader, f"the transfer of leadership to {member.name}")

    def remove(self, member):
        """Removes a follower. It is killed first, like a lost server, if the others have a quorum without it."""
        cluster = self._cluster
        expect_exit(f"(?s){re.escape(str(member.folder))} exited.*removed from its cluster")
        cluster.removed.append(member)
        cluster.members = [other for other in cluster.members if other is not member]
        if len(cluster.members) > 1:
            member.kill()
        self._write(MEMBERS.get(member.id).delete())
        member.kill()

    # -- the vault

    @contextmanager
    def vault_paused(self):
        self.wait_until_archived()
        self._write(VAULT.update({"pause": True}))
        self._until(lambda: self._run(VAULT["state"]) == "paused", "the pause of the vault")
        yield
        self._write(VAULT.update({"pause": False}))
        self.wait_until_archived()

    @contextmanager
    def vault_hanging(self):
        self.wait_until_archived()
        marker = self.vault_directory.with_suffix(".hangs")
        marker.touch()
        try:
            yield
        finally:
            marker.unlink()
        self.wait_until_archived()

    def wait_until_archived(self):
        """Waits until the vault has the present entries. It must neither break nor wait for another writer's lease."""
        index = self._log_index()

        def is_archived():
            row = self._run(VAULT)
            state, error = row["state"], row["error"]
            assert not state.startswith("broken"), f"a required vault keeps a complete log: {row}"
            assert not (error and state in ("starting", "refused")), f"a leader resumes archiving at once: {error}"
            return state == "ok" and (row["shipped_index"] or 0) >= index

        self._until(is_archived, "archiving")

    # -- queries

    def _run(self, query):
        with self._cluster.any().connect() as conn:
            return query.run(conn)

    def _write(self, query):
        def is_written():
            if error := self._run(query).get("first_error"):
                raise errors.ReqlOpFailedError(error)
            return True

        self._until(is_written, "a write that ages the cluster")

    def _job(self, table, **request):
        self._write(SYSTEM.table(table).insert({**request, "wait": True}))

    def _log_index(self):
        applied = MEMBERS.filter({"is_leader": True})[0]["log"]["applied"].default(None)
        return self._until(lambda: self._run(applied), "a leader")


class AgingCluster(Cluster):
    """A cluster with small caches that can be aged. It has no members yet."""

    def __init__(self, folder, command=COMMAND, patches=(), **options):
        folder.mkdir(parents=True, exist_ok=True)
        settings = folder / "aging.yaml"
        settings.write_text(yaml.safe_dump({**SETTINGS, "branches": {"first_port": free_port_range()}}))
        flags = ("--config", str(settings), "--readers", "0")
        commands = [patched(command, "fast_aging", "small_caches", *patches)]
        super().__init__(folder, *flags, commands=commands, **options)
        self.aging = Aging(self)
