"""Drives secondary index builds, one time slice per reactor iteration, until all are complete."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from twisted.python.failure import Failure

from rewinddb.model.errors import NoSpace, StorageDamaged
from rewinddb.model.scan_pause import LongScan, give_up, with_pause
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.context.disk import Load
from rewinddb.storage.machine import Machine

PAUSE_S = 0.0  # between slices; even 0 yields to the event loop
DAMAGE_RETRY_S = 5.0
SPACE_RETRY_S = 1.0


@dataclass(eq=False, repr=False)
class IndexBuildScheduler:
    """Calls `build_step` while work remains. `on_fatal` receives any error but damage and a full disk.

    `plan_load` returns None if the disk is fast, and otherwise a load that must precede the next chunk.
    """

    machine: Machine
    reactor: Any
    fibers: FiberPool
    on_fatal: Callable[[Exception], None]
    plan_load: Callable[[], Load | None] = lambda: None
    is_disk_full: Callable[[], bool] = lambda: False

    def __post_init__(self) -> None:
        self._is_loading = False
        self._call: Any = None
        self._is_stopped = False

    def wake(self) -> None:
        """Call when there may be an index to build."""
        if self._call is None and not self._is_loading and not self._is_stopped:
            self._call = self.reactor.callLater(PAUSE_S, self._step)

    def stop(self) -> None:
        """Stops building. An unfinished build starts over at the next startup."""
        self._is_stopped = True
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _step(self) -> None:
        self._call = None
        if self.is_disk_full() and self.machine.builds.next_chunk() is not None:
            self._call = self.reactor.callLater(SPACE_RETRY_S, self._step)
        else:
            self._guard(self._load_or_build)

    def _load_or_build(self) -> None:
        load = self.plan_load()
        if load is not None:
            self._is_loading = True
            load(lambda error: self._guard(self._build_loaded))
        elif self.machine.build_step():
            self.wake()

    def _build_loaded(self) -> None:
        self._is_loading = False
        if not self._is_stopped and self.machine.build_step(0.0):
            self.wake()

    def _skip_deleted_rows(self) -> None:
        """Reads the next chunk in a fiber. The engine remembers where its rows are, so the next read is fast."""
        if (chunk := self.machine.builds.next_chunk()) is not None:
            self.machine.engine.scan_chunk(*chunk)

    def _skipped(self, outcome: object) -> None:
        """After an error, the next step meets it again or has a new engine."""
        self._is_loading = False
        self.reactor.callLater(DAMAGE_RETRY_S if isinstance(outcome, Failure) else PAUSE_S, self.wake)

    def _guard(self, step: Callable[[], None]) -> None:
        try:
            with_pause(give_up, step)
        except LongScan:
            self._is_loading = True
            self.fibers.run_task(self._skip_deleted_rows).addBoth(self._skipped)
        except StorageDamaged:  # the engine has reported it
            self.reactor.callLater(DAMAGE_RETRY_S, self.wake)
        except NoSpace:
            self.reactor.callLater(SPACE_RETRY_S, self.wake)
        except Exception as error:  # fatal, like a failed apply: the stored state may be damaged
            self.stop()
            self.on_fatal(error)
