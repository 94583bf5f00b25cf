"""Reopens the rows of a running server whose storage engine has stopped at a read error, or has no room to compact.

RocksDB refuses all writes after a compaction or a flush has met a read error. This does what a restart would: it opens
the flushed state and replays the log. The old engine serves reads meanwhile, so the new one works on hard links.
"""

import logging
import shutil
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final, cast

from twisted.internet.threads import deferToThread

from rewinddb.consensus.messages import EntryKind
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.server.cluster.snapshots import SnapshotManager
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.sleeper import Sleeper
from rewinddb.storage.checking import open_checked
from rewinddb.storage.compaction_sizes import Ranges, files_within
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.frozen_copy import make_lasting_copy
from rewinddb.storage.machine import Machine
from rewinddb.storage.manifest import remove_files
from rewinddb.storage.rocks import RocksEngine

log = logging.getLogger("rewinddb.storage")

STEP_BYTES: Final = 128 << 10
POLL_S: Final = 0.002


async def reopen_rows(
    server: ServerContext, snapshots: SnapshotManager, open_rows: Callable[[Path], Machine], dropped: Ranges = ()
) -> bool:
    """Replaces the storage engine of a paused node by a new one with the same rows. The node stays paused.

    The new one lacks the files that lie within the `dropped` ranges.
    Returns False if a snapshot is replacing the rows anyway. Raises RewindError or OSError.
    """
    node, old = server.node, server.directory.rows
    last_index = server.machine.applied_index + server.machine.has_partial_write  # the files may hold a part of that
    rows = server.directory.new_rows(last_index)

    def open_copy() -> Machine:
        make_lasting_copy(old, rows, server.directory.scratch())
        open_checked(rows, node.flusher.policy.durable_index, may_be_later=True).close()
        return open_rows(rows)

    with ExitStack() as on_failure:
        on_failure.callback(shutil.rmtree, rows, ignore_errors=True)
        machine: Machine = await deferToThread(open_copy)
        on_failure.callback(machine.close)
        await _replay(server, machine, last_index)
        await deferToThread(machine.flush)
        if dropped:
            await deferToThread(_close_without, machine, dropped)
            machine = await deferToThread(open_rows, rows)
            on_failure.callback(machine.close)
        if node.is_refilling or server.directory.rows != old:
            return False
        if node.flusher.in_progress is not None or machine.applied_index != last_index:
            raise RewindError("The rows have changed meanwhile.")
        on_failure.pop_all()
    try:
        snapshots.use_reopened(machine.engine, rows)
    except Exception as error:  # only a start can tell which directory is the current one
        node.fail(error)
        raise
    node.damage = None
    purpose = (
        "to free the space of dropped tables" if dropped else "because a read error had stopped the storage engine"
    )
    log.warning("reopened the rows at log index %d, %s", last_index, purpose)
    return True


def _close_without(machine: Machine, dropped: Ranges) -> None:
    engine, tombstones = cast(RocksEngine, machine.engine), WriteSet()
    for low, high in dropped:  # a removed file may have the tombstone that hides the keys of a remaining one
        tombstones.delete_range(low, high)
    engine.write(tombstones, engine.applied_index)
    engine.flush()
    files = files_within(engine.files(), dropped)
    machine.close()
    remove_files(engine.directory, files)


async def _replay(server: ServerContext, machine: Machine, last_index: int) -> None:
    sleep = Sleeper(server.timers).sleep
    while (first := machine.applied_index + 1) <= last_index:
        entries = await deferToThread(server.log_store.read_synced, first, last_index + 1, STEP_BYTES)
        while machine.applied_index < entries[-1].index:
            try:
                machine.apply([(one.index, one.data if one.kind is EntryKind.NORMAL else b"") for one in entries])
            except Overloaded:
                await sleep(POLL_S)
