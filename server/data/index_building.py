"""Drives secondary index builds, one time slice per reactor iteration, until all are complete."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from rewinddb.model.errors import StorageDamaged
from rewinddb.reql.context.disk import Load
from rewinddb.storage.machine import Machine

PAUSE_S = 0.0  # between slices; even 0 yields to the event loop
DAMAGE_RETRY_S = 5.0


class IndexBuildScheduler:
    """Calls `build_step` while work remains. `on_fatal` receives any error but damage.

    `plan_load` returns None if the disk is fast, and otherwise a load that must precede the next chunk.
    """

    def __init__(
        self,
        machine: Machine,
        reactor: Any,
        on_fatal: Callable[[Exception], None],
        plan_load: Callable[[], Load | None] = lambda: None,
    ) -> None:
        self._plan_load = plan_load
        self._is_loading = False
        self._machine = machine
        self._reactor = reactor
        self._on_fatal = on_fatal
        self._call: Any = None
        self._is_stopped = False

    def wake(self) -> None:
        """Call when there may be an index to build."""
        if self._call is None and not self._is_loading and not self._is_stopped:
            self._call = self._reactor.callLater(PAUSE_S, self._step)

    def stop(self) -> None:
        """Stops building. An unfinished build starts over at the next startup."""
        self._is_stopped = True
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _step(self) -> None:
        self._call = None
        self._guard(self._load_or_build)

    def _load_or_build(self) -> None:
        load = self._plan_load()
        if load is not None:
            self._is_loading = True
            load(lambda error: self._guard(self._build_loaded))
        elif self._machine.build_step():
            self.wake()

    def _build_loaded(self) -> None:
        self._is_loading = False
        if not self._is_stopped and self._machine.build_step(0.0):
            self.wake()

    def _guard(self, step: Callable[[], None]) -> None:
        try:
            step()
        except StorageDamaged:  # the engine has reported it
            self._reactor.callLater(DAMAGE_RETRY_S, self.wake)
        except Exception as error:  # fatal, like a failed apply: the stored state may be damaged
            self.stop()
            self._on_fatal(error)
