"""Pools of processes that share the CPU work of one job or command.

Processes are spawned, since a fork would lack RocksDB's threads. They receive their parameters through pipes, because
command lines are public and vault keys are secret. They exit when their parent does.
"""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import AbstractContextManager, contextmanager
from multiprocessing import active_children, get_context, parent_process, resource_tracker
from types import TracebackType
from typing import Any

from rewinddb.model.errors import RewindError


class ProcessPool(AbstractContextManager["ProcessPool"]):
    """A context manager for up to `count` processes, which start on demand and first call `initializer(*arguments)`.

    An exception in the block kills them. If one of them dies, the block raises RewindError, which names their `work`.
    """

    def __init__(self, count: int, work: str, initializer: Callable[..., object], *arguments: Any) -> None:
        self._work = work
        self._executor = ProcessPoolExecutor(count, get_context("spawn"), _initialize, (initializer, arguments))

    def submit[T](self, function: Callable[..., T], *arguments: Any) -> Future[T]:
        with _sigint_blocked():  # a submission may start a process
            return self._executor.submit(function, *arguments)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        with _sigint_blocked():
            if error is not None:
                for process in active_children():
                    process.kill()
            self._executor.shutdown(wait=True, cancel_futures=True)
        if isinstance(error, BrokenProcessPool):
            raise RewindError(f"A process that {self._work} has ended unexpectedly.") from error


@contextmanager
def _sigint_blocked() -> Iterator[None]:
    """Defers SIGINT until the block ends. Processes started within the block never receive it.

    A terminal sends Ctrl-C to the whole process group, but the parent must stop the workers itself. A worker that died
    holding the lock of the shared pipe would deadlock the others and the parent.
    """
    resource_tracker.ensure_running()  # otherwise the first spawn starts it, which unblocks SIGINT
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _initialize(initializer: Callable[..., object], arguments: tuple[Any, ...]) -> None:
    threading.Thread(target=_exit_with_parent, name="parent", daemon=True).start()
    initializer(*arguments)


def _exit_with_parent() -> None:
    """An orphaned process would otherwise wait for work forever."""
    parent = parent_process()
    if parent is not None:
        parent.join()
        os._exit(1)
