"""Runs a server with modified behaviour, for tests of readers, checkpoints and cutovers.

Usage: python -m integration.kit.faults.altered_server MODE serve ...

    blind          readers skip the freshness check of reads
    by-readers     readers get every connection
    hasty          takes a checkpoint in every second with writes
    impatient      replication waits seconds, not a minute, for unlisted objects and after persistent errors,
                   and a leader for a snapshot's receiver
    jumping        on SIGUSR1, the clock that times worker processes advances by an hour
    killing FILE   sends SIGKILL at a cutover step. FILE names the step and the victim: `server`, `children` or a PID
"""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

BLIND, BY_READERS, READER, HASTY, KILLING = "blind", "by-readers", "reader", "hasty", "killing"
IMPATIENT, JUMPING = "impatient", "jumping"


def make_blind() -> None:
    """Makes the reader in this process treat its own state as current."""
    from rewinddb.operating_system.os_calls import boot_ns
    from rewinddb.server.readers.data import ReaderData
    from rewinddb.server.readers.shared_page import LEASE

    def can_read(data: ReaderData, log_index: int = 0) -> bool:
        return boot_ns() < data._slots[LEASE]

    ReaderData.can_read = can_read  # type: ignore[method-assign]


def give_all_away() -> None:
    """Makes the server pass every connection to a reader, and report readiness only once its readers are ready."""
    from twisted.internet.defer import Deferred, ensureDeferred
    from twisted.internet.task import deferLater

    from rewinddb.app.assembly import Assembly
    from rewinddb.app.lifecycle import Lifecycle
    from rewinddb.proxy.connection import HandoffState, SendConnection
    from rewinddb.server.readers.reader_handle import ReaderHandle
    from rewinddb.server.readers.supervisor import ReaderSupervisor

    def least(readers: ReaderSupervisor) -> ReaderHandle | None:
        able = [reader for reader in readers.running if reader.is_ready]
        return min(able, key=lambda reader: reader.connection_count, default=None)

    def hand_off(readers: ReaderSupervisor, connection: socket.socket) -> bool:
        reader = least(readers)
        return reader is not None and reader.send_connection(connection.fileno())

    keep = ReaderSupervisor._adopt

    def take(
        readers: ReaderSupervisor, connection: socket.socket, known: HandoffState | None, send_back: SendConnection
    ) -> None:
        reader = least(readers)
        opens_feed = known is not None and known.rest  # on a follower, every reader would return it
        if reader is None or opens_feed or not reader.send_connection(connection.fileno(), known):
            keep(readers, connection, known, send_back)
        else:
            connection.close()

    begin = Lifecycle.start

    def start(server: Lifecycle) -> Deferred[None]:
        return begin(server).addCallback(lambda _: ensureDeferred(wait(server._server)))

    async def wait(server: Assembly) -> None:
        from twisted.internet import reactor

        readers = server.readers
        while sum(reader.is_ready for reader in readers.running) < readers.count:
            if server.space.is_short:
                return  # readers start once there is space
            await deferLater(reactor, 0.02)  # type: ignore[arg-type]

    ReaderSupervisor.hand_off = hand_off  # type: ignore[method-assign]
    ReaderSupervisor._adopt = take  # type: ignore[method-assign]
    Lifecycle.start = start  # type: ignore[method-assign]


def make_hasty() -> None:
    """Makes the server take a checkpoint in every second with writes."""
    from rewinddb.backup.service.checkpoints import policy

    policy.MIN_INTERVAL_S = policy.MAX_INTERVAL_S = 1.0  # type: ignore[misc]


def make_impatient() -> None:
    from rewinddb.consensus.snapshot_transfer import SnapshotSender
    from rewinddb.migration.replication.service import ReplicationService
    from rewinddb.migration.replication.worker.messages import Delays
    from rewinddb.server.cluster import snapshots

    ReplicationService.delays = Delays(absence_s=2.0, persistent_error_s=2.0)
    snapshots.OUTGOING_TTL_S = 3.0  # type: ignore[misc]
    initialize = SnapshotSender.__init__

    def with_timeout(self: SnapshotSender, *arguments: Any, **options: Any) -> None:
        initialize(self, *arguments, **options | {"timeout_s": 3.0})

    SnapshotSender.__init__ = with_timeout  # type: ignore[method-assign]


def make_worker_clock_jump() -> None:
    from rewinddb.server.jobs.launcher import WorkerLauncher

    initialize, jumps_s = WorkerLauncher.__init__, []

    def with_jumps(self: WorkerLauncher, loop: Any, seconds: Callable[[], float]) -> None:
        initialize(self, loop, lambda: seconds() + sum(jumps_s))

    WorkerLauncher.__init__ = with_jumps  # type: ignore[method-assign]
    signal.signal(signal.SIGUSR1, lambda *_: jumps_s.append(3600))


def kill_at(order: Path) -> None:
    """Kills processes at the cutover phase or `ownership` state named in the file `order`, which is then deleted."""
    import psutil

    from rewinddb.migration.cutover.steps import CutoverContext, OwnerChange
    from rewinddb.migration.replication.ownership import ownership

    def kill(here: Any) -> None:
        if not order.exists():
            return
        place, victim = order.read_text().splitlines()
        if place != here:
            return
        order.unlink()
        children = [child.pid for child in psutil.Process().children()] if victim == "children" else []
        for pid in children or [os.getpid() if victim == "server" else int(victim)]:
            os.kill(pid, signal.SIGKILL)

    set_phase, change = OwnerChange.set_phase, CutoverContext.change

    def phase_set(attempt: OwnerChange, phase: str) -> None:
        set_phase(attempt, phase)
        kill(phase)

    def changed(ports: CutoverContext, make: Callable[..., Any]) -> None:
        change(ports, make)
        document = ownership(ports.data.catalog)
        kill(None if document is None else document.state)

    OwnerChange.set_phase = phase_set  # type: ignore[method-assign]
    CutoverContext.change = changed  # type: ignore[method-assign]


if __name__ == "__main__":
    how = sys.argv.pop(1)
    if how == READER:
        make_blind()
        from rewinddb.app.reader import main as read

        read()
    else:
        from rewinddb.cli.main import main

        if how == KILLING:
            from rewinddb.app import daemon

            order, install = Path(sys.argv.pop(1)), daemon.install_reactor

            def install_and_alter() -> asyncio.AbstractEventLoop:
                loop = install()
                kill_at(order)  # must follow, since it imports the reactor
                return loop

            daemon.install_reactor = install_and_alter
        elif how == BLIND:
            from rewinddb.server.readers import reader_handle

            reader_handle.COMMAND[:] = [sys.executable, "-m", "integration.kit.faults.altered_server", READER]
        elif how == HASTY:
            make_hasty()
        elif how == JUMPING:
            make_worker_clock_jump()
        elif how == IMPATIENT:
            make_impatient()
        elif sys.argv[1] == "serve":
            sys.argv[2:2] = ["--readers", "2"]
            from rewinddb.app import daemon

            install = daemon.install_reactor

            def install_reactor() -> asyncio.AbstractEventLoop:
                loop = install()
                give_all_away()  # must follow, since it imports the reactor
                return loop

            daemon.install_reactor = install_reactor
        main()
