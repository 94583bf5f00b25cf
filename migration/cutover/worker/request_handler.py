"""Runs the server's requests on the source during a cutover or a rollback.

    {"ask": name, "number": n, ...}  ->  {"event": "answer", "number": n, "result": ...} or with "error" in its place

Requests run in order, so a fence is never removed before the request that sets it has ended.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection
from queue import SimpleQueue
from typing import Any

import msgspec

from rewinddb.dump.driver_client import ConnectionParams
from rewinddb.migration.cutover.worker.connections import SourcePool
from rewinddb.migration.cutover.worker.fence import fence, flush, remove_fence
from rewinddb.migration.cutover.worker.identity import admin_salt
from rewinddb.migration.cutover.worker.source_inventory import read_inventory
from rewinddb.migration.cutover.worker.survey import survey
from rewinddb.model.errors import RewindError

log = logging.getLogger("rewinddb.backup")

Row = dict[str, Any]


class SourceRequestHandler:
    """send(event, **fields): to the server. own_ports: see `survey`."""

    def __init__(
        self, target: ConnectionParams, send: Callable[..., None], own_ports: Callable[[], Collection[int]]
    ) -> None:
        self._target = target
        self._send = send
        self._own_ports = own_ports
        self._connections: SourcePool | None = None
        self._questions: SimpleQueue[Row] = SimpleQueue()
        self._is_running = False

    def ask(self, question: Row) -> None:
        """Queues a request for a background thread."""
        self._questions.put(question)
        if not self._is_running:
            self._is_running = True
            threading.Thread(target=self._run, name="questions", daemon=True).start()

    def _run(self) -> None:
        while True:
            self.answer(self._questions.get())

    def answer(self, question: Row) -> None:
        """Runs a request in this thread, and sends its result or its error."""
        try:
            answer = {"result": self._result(question)}
        except RewindError as error:
            answer = {"error": str(error)}
        except Exception as error:  # the server waits for an answer
            log.exception("a request to the source failed")
            answer = {"error": f"{type(error).__name__}: {error}"}
        self._send("answer", number=question["number"], **answer)

    def _result(self, question: Row) -> Any:
        name = question["ask"]
        if name == "survey":
            return survey(self._target, lambda: {*self._own_ports(), *question["ports"]}, question["look_s"])
        if name == "admin":
            return self._admin()
        if name in ("connect", "end") and self._connections is not None:
            self._connections.close()
            self._connections = None
        if name == "end":
            return None
        if self._connections is None:
            self._connections = SourcePool(self._target)
        match name:
            case "connect":
                return None
            case "inventory":
                return msgspec.to_builtins(read_inventory(self._connections, question["counted"]))
            case "fence":
                return fence(self._connections, question["former"], question["where"])
            case "flush":
                return flush(self._connections, question["tables"])
            case "remove fence":
                return remove_fence(self._connections, question["former"], question["restores_missing"])
        raise RewindError(f"There is no request {name!r}.")

    def _admin(self) -> Row:
        """The salt of the password of `admin`, and the password if this process logs in with it."""
        salt = admin_salt(self._target)
        if self._target.user != "admin":
            return {"salt": salt, "password": None}
        self._target.connect().close(noreply_wait=False)  # proves that it is still the right one
        return {"salt": salt, "password": self._target.password or ""}
