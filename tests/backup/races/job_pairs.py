"""Runs two vault jobs against each other under a seeded schedule."""

import json
import re

import pytest
from twisted.internet.defer import ensureDeferred

from rewinddb.backup.recovery.checks.verify import verify
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.restore.rebuild import rebuild
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.errors import RewindError
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.backup.races.racing_server import JOBS, READERS, RacingServer
from tests.backup.vault_kit import OfflineVault, no_progress

DELETING = {"expire", "expire_by_url", "delete", "purge"}
REFUSALS = [  # (job, other jobs, error)
    ("delete", DELETING, "There is no base backup"),
    ("hold", DELETING, "There is no base backup|is being deleted"),
    ("expire_by_url", {"hold"}, "is held"),
    ("purge", {"hold"}, "is held"),
]


async def run_pair(server, first, second):
    running, rng = {0, 1}, server.scheduler.rng

    async def run(side, name, other):
        try:
            await server.sleep(rng.choice((0, rng.uniform(0, 2), rng.uniform(0, 15))))
            await JOBS[name](server)
            while name in READERS and len(running) > 1:
                await JOBS[name](server)
        except RewindError as error:
            if not any(
                name == job and other in others and re.search(text, str(error)) for job, others, text in REFUSALS
            ):
                errors.append(error)
        except Exception as error:
            errors.append(error)
        running.remove(side)

    errors = []
    ensureDeferred(run(0, first, second))
    ensureDeferred(run(1, second, first))
    while running and not errors:
        await server.write()
        await server.sleep(rng.uniform(0, 8))
    for error in errors:
        raise error


def restored_rows(vault, directory):
    rebuild(plan_from_vault(vault, parse_recovery_target("latest", 0)).source, directory, no_progress)
    with CheckpointReader(directory) as reader:
        [table] = (table for table in reader.catalog.tables.values() if table.name == "t")
        return {row["id"]: row for block in reader.blocks(table.table_id) for row in map(json.loads, block.rows)}


def race(path, first, second, seed):
    """Returns the trace, and leaves it in `path` as trace.txt."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        # A backup races with the archiver for a new vault only once it has given up waiting for it.
        monkeypatch.setattr("rewinddb.backup.service.images.backup_runner.LABEL_TIMEOUT_S", 0)
        server = RacingServer(path, monkeypatch, f"{first} {second} {seed}")
        try:
            server.scheduler.is_racing = True
            server.wait(run_pair(server, first, second))
            server.settle()
            assert not server.alarms, server.alarms
            for document in server.documents.all(VAULTS).values():
                vault = OfflineVault(document.url)
                assert verify(vault, "files", no_progress).problems == []
                assert restored_rows(vault, path / f"restored-{document.name}") == server.model
        finally:
            (path / "trace.txt").write_text("\n".join(server.scheduler.trace))
            server.stop()
    return server.scheduler.trace
