"""The time limits of requests to remote stores.

A large transfer may take long on a slow link, so only writes have a fixed deadline. Any request also ends when its own
response stalls for `SILENCE_S`, or when the store does not answer a small probe that runs beside it.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Final

SILENCE_S: Final = 20.0  # the clients count it while they connect, and once they have sent the whole request
PROBE_AFTER_S: Final = 5.0
PROBE_TIMEOUT_S: Final = 15.0
WRITE_TIMEOUT_S: Final = (
    40.0  # a small write must finish before another server may take over the vault (`lease.LEASE_TIMEOUT_S`)
)
CONNECT_TIMEOUT_S: Final = 40.0  # for opening a client, which may try several sources of credentials
MIN_BYTES_PER_S: Final = 32 << 10


def write_deadline_s(size_bytes: int) -> float:
    """Returns the time limit for a write, which applies even while the store answers probes."""
    return max(WRITE_TIMEOUT_S, size_bytes / MIN_BYTES_PER_S)


async def run_with_probe[T](
    request: Awaitable[T], probe: Callable[[], Awaitable[object]], deadline_s: float | None = None
) -> T:
    """Awaits the request. Raises TimeoutError if a probe goes unanswered or the deadline passes."""
    return await run_until_silence(request, _until_probe_times_out(probe), deadline_s)


async def run_until_silence[T](request: Awaitable[T], silence: Awaitable[float], deadline_s: float | None = None) -> T:
    """Awaits the request. Raises TimeoutError if the deadline passes, or `silence` returns for how long it lasted."""
    work, watch = asyncio.ensure_future(request), asyncio.ensure_future(silence)
    try:
        await asyncio.wait((work, watch), timeout=deadline_s, return_when=asyncio.FIRST_COMPLETED)
        if work.done():
            return work.result()
        raise TimeoutError(f"no answer within {watch.result() if watch.done() else deadline_s:.0f} seconds")
    finally:
        work.cancel()
        watch.cancel()


def start_thread[T](call: Callable[[], T]) -> Future[T]:
    """Runs a blocking call that has no time limit, so that the caller can stop waiting. It never delays an exit."""
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(call())
        except Exception as error:
            outcome.set_exception(error)

    threading.Thread(target=run, name="store", daemon=True).start()
    return outcome


async def _until_probe_times_out(probe: Callable[[], Awaitable[object]]) -> float:
    async def send_probe() -> None:
        with suppress(Exception):  # an error response shows that the store is alive; the request reports its own errors
            await probe()

    while True:
        await asyncio.sleep(PROBE_AFTER_S)
        try:
            await asyncio.wait_for(send_probe(), PROBE_TIMEOUT_S)
        except TimeoutError:
            return PROBE_AFTER_S + PROBE_TIMEOUT_S
