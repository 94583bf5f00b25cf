"""Runs the server's requests on the source during a cutover or a rollback.

Requests run in order, so a write block is never removed before the request that sets it has ended.
"""

import logging
import threading
from collections.abc import Callable, Collection
from queue import SimpleQueue

from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.migration.cutover.worker import messages
from rewinddb.migration.cutover.worker.connections import SourcePool
from rewinddb.migration.cutover.worker.identity import password_salt
from rewinddb.migration.cutover.worker.messages import RequestResult, RunRequest, SourceAdmin
from rewinddb.migration.cutover.worker.survey import read_inventory, survey
from rewinddb.migration.cutover.worker.write_block import block_writes, flush, unblock_writes
from rewinddb.model.errors import RewindError

log = logging.getLogger("rewinddb.backup")


class SourceRequestHandler:
    """`own_ports` returns the local ports of this process's connections to the source."""

    def __init__(
        self, target: ConnectionParams, send: Callable[[RequestResult], None], own_ports: Callable[[], Collection[int]]
    ) -> None:
        self._target = target
        self._send = send
        self._own_ports = own_ports
        self._pool: SourcePool | None = None
        self._queue: SimpleQueue[RunRequest] = SimpleQueue()
        self._has_thread = False

    def submit(self, command: RunRequest) -> None:
        self._queue.put(command)
        if not self._has_thread:
            self._has_thread = True
            threading.Thread(target=self._serve, name="source requests", daemon=True).start()

    def _serve(self) -> None:
        while True:
            self.run(self._queue.get())

    def run(self, command: RunRequest) -> None:
        """Runs a request in this thread, and sends its result or its error."""
        try:
            result = RequestResult(command.number, self._execute(command.request))
        except RewindError as error:
            result = RequestResult(command.number, error=str(error))
        except Exception as error:  # the server is waiting for a result
            log.exception("a request to the source failed")
            result = RequestResult(command.number, error=f"{type(error).__name__}: {error}")
        self._send(result)

    def _execute(self, request: messages.AnyRequest) -> object:
        match request:
            case messages.Survey(ports, duration_s):
                return survey(self._target, lambda: {*self._own_ports(), *ports}, duration_s)
            case messages.ReadAdmin():
                return self._read_admin()
            case messages.ReadInventory():
                return read_inventory(self._connections(), request)
            case messages.Connect():
                pool, self._pool = self._pool, None
                if pool is not None:
                    pool.close()
                self._connections()
            case messages.BlockWrites(hooks, address):
                block_writes(self._connections(), hooks, address)
            case messages.Flush(tables):
                flush(self._connections(), tables)
            case messages.UnblockWrites(hooks, restores_missing):
                unblock_writes(self._connections(), hooks, restores_missing)
        return None

    def _connections(self) -> SourcePool:
        if self._pool is None:
            self._pool = SourcePool(self._target)
        return self._pool

    def _read_admin(self) -> SourceAdmin:
        salt = password_salt(self._target, "admin")
        if self._target.user != "admin":
            return SourceAdmin(salt, None)
        self._target.connect().close(noreply_wait=False)  # proves that the password is still valid
        return SourceAdmin(salt, self._target.password or "")
