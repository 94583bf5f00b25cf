"""Connects the branches to their server."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from rewinddb.backup.recovery.checkpoints import CHECKPOINTS_DIR as CHECKPOINTS
from rewinddb.backup.service.checkpoints.manager import CheckpointManager
from rewinddb.backup.service.service import BackupService
from rewinddb.branches.builder import BranchBuilder
from rewinddb.branches.live_rows import LiveRows
from rewinddb.branches.service import BranchHost, BranchService
from rewinddb.branches.table import branches_table
from rewinddb.conf.settings import Settings
from rewinddb.consensus.node import Node
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.log_time import LogTime
from rewinddb.server.system_tables import SystemTables


def wire_branches(
    settings: Settings,
    folder: DataDirectory,
    system: SystemTables,
    node: Node,
    backups: BackupService,
    checkpoints: CheckpointManager,
    log_time: LogTime,
    loop: asyncio.AbstractEventLoop,
    reactor: Any,
) -> BranchService:
    """`tick` of what is returned is to be called each second."""

    def pause(seconds: float) -> Deferred[None]:
        done: Deferred[None] = Deferred()
        reactor.callLater(seconds, done.callback, None)
        return done

    now_ms = log_time.now_ms
    server = BranchHost(
        loop,
        now_ms,
        log_time.retention_ms,
        time.monotonic,
        lambda: (folder.rows, folder.path / CHECKPOINTS),
        LiveRows(node, checkpoints, reactor),
        deferToThread,
    )
    branches = BranchService(
        settings,
        folder.path,
        server,
        BranchBuilder(backups.launcher, backups.restores.past.run_job, deferToThread, pause, now_ms),
    )
    system.add(branches_table(branches, now_ms, settings.branches.keep_ms, not settings.driver.upstream.servers))
    return branches
