"""Keeps other jobs from running beside a step of an erasure."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final

from rewinddb.backup.service.context import BackupContext
from rewinddb.server.jobs.queue import JobQueue

POLL_S: Final = 0.05
MAX_HOLD_S: Final = 2.0


@asynccontextmanager
async def holding(
    context: BackupContext, *queues: JobQueue[Any], check: Callable[[], None] = lambda: None
) -> AsyncIterator[None]:
    """Waits for the running jobs of the queues, calling `check` meanwhile, and keeps others from starting.

    A running job may be waiting for a vault, so it delays those of the other queues by MAX_HOLD_S at most.
    """
    while True:
        until_s = context.launcher.seconds() + MAX_HOLD_S
        for queue in queues:
            queue.holds += 1
        try:
            while any(queue.running for queue in queues) and context.launcher.seconds() < until_s:
                check()
                await context.sleeper.sleep(POLL_S)
            if not any(queue.running for queue in queues):
                yield
                return
        finally:
            for queue in queues:
                queue.holds -= 1
        for queue in queues:
            queue.tick()
