"""CPU scheduling of a server thread: its run queue wait, its scheduler time slice, and a CPU-time timer.

From Linux 6.12, a waking thread immediately preempts one with a longer slice (sched_setattr(2), `sched_runtime`). With
equal slices it may wait for one scheduler tick, 4 ms. Slices affect latency only, not CPU shares. Other systems have
neither slices nor wait times.
"""

import atexit
import ctypes
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from types import FrameType
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.operating_system.os_calls import monotonic_seconds

SCHEDSTAT: Final = Path("/proc/thread-self/schedstat")

SHORT_SLICE_S: Final = 0.0001  # for a thread that mostly waits for queries
LONG_SLICE_S: Final = 0.01  # for long scans; a longer slice would delay threads that run for a few milliseconds
DEFAULT_SLICE_S: Final = 0.0  # the system default, for a busy thread, which then handles more queries per slice
BUSY_UTILIZATION: Final = 0.5  # utilization from which a thread counts as busy

_SYSCALL_NUMBERS: Final = {"x86_64": (314, 315), "aarch64": (274, 275)}
"""The system call numbers of sched_setattr and sched_getattr, which glibc wraps only from version 2.41."""

_THIS_THREAD: Final = 0


def schedstat_of(pid: int) -> Path:
    """The schedstat file of another process's main thread."""
    return Path(f"/proc/{pid}/schedstat")


def cpu_wait_s(schedstat: Path = SCHEDSTAT) -> float:
    """The seconds that a thread, by default the calling one, has waited for a CPU while runnable. 0 if unknown."""
    try:
        _, waited_ns, _ = schedstat.read_bytes().split()
    except OSError, ValueError:
        return 0.0
    return int(waited_ns) / 1e9


def start_cpu_timer(interval_s: float, handler: Callable[[int, FrameType | None], None]) -> None:
    """Calls `handler` as a signal handler, on the main thread, after every `interval_s` of CPU time.

    The timer interrupts whatever the process is running, and never wakes an idle process. It includes the kernel's
    time, since a process that allocates memory quickly spends most of its time on page faults.
    """
    signal.signal(signal.SIGPROF, handler)
    signal.siginterrupt(signal.SIGPROF, False)  # restart the storage engine's system calls
    signal.setitimer(signal.ITIMER_PROF, interval_s, interval_s)
    atexit.register(stop_cpu_timer)  # without a handler, the signal would kill the process


def stop_cpu_timer() -> None:
    signal.setitimer(signal.ITIMER_PROF, 0)


class _SchedAttr(ctypes.Structure):
    """The system's `struct sched_attr`."""

    _fields_ = (
        ("size", ctypes.c_uint32),
        ("policy", ctypes.c_uint32),
        ("flags", ctypes.c_uint64),
        ("nice", ctypes.c_int32),
        ("priority", ctypes.c_uint32),
        ("runtime_ns", ctypes.c_uint64),
        ("deadline_ns", ctypes.c_uint64),
        ("period_ns", ctypes.c_uint64),
    )


@cache
def _syscalls() -> tuple[Callable[..., int], Callable[..., int]] | None:
    """Returns (sched_setattr, sched_getattr), or None if they are unavailable."""
    numbers = _SYSCALL_NUMBERS.get(os.uname().machine) if sys.platform == "linux" else None
    if numbers is None:
        return None
    call = ctypes.CDLL(None).syscall
    return partial(call, numbers[0]), partial(call, numbers[1])


def set_slice(seconds: float) -> bool:
    """Sets the calling thread's slice, or the default for 0. Returns False if that is unsupported."""
    calls = _syscalls()
    if calls is None:
        return False
    put, get = calls
    attributes = _SchedAttr()
    if get(_THIS_THREAD, ctypes.byref(attributes), ctypes.sizeof(attributes), 0):
        return False
    attributes.runtime_ns = int(seconds * 1e9)
    return not put(_THIS_THREAD, ctypes.byref(attributes), 0)


class TimeSliceTuner:
    """Chooses the slice of the calling thread from its load. `cpu_time_s` returns the thread's CPU time."""

    def __init__(
        self,
        seconds: MonotonicClock = monotonic_seconds,
        cpu_time_s: Callable[[], float] = time.thread_time,
        use: Callable[[float], object] = set_slice,
    ) -> None:
        self._seconds = seconds
        self._cpu_time_s = cpu_time_s
        self._use = use
        self._last_sample = seconds(), cpu_time_s()
        self._scans = 0
        self._base_s = SHORT_SLICE_S  # the slice while no long scan runs
        self._current_s = -1.0

    def update(self) -> None:
        """Updates the slice from recent utilization. Call about every second."""
        now_s, cpu_time_s = self._seconds(), self._cpu_time_s()
        sampled_s, cpu_before_s = self._last_sample
        self._last_sample = now_s, cpu_time_s
        self._base_s = (
            DEFAULT_SLICE_S if cpu_time_s - cpu_before_s >= BUSY_UTILIZATION * (now_s - sampled_s) else SHORT_SLICE_S
        )
        self._apply()

    @contextmanager
    def scanning(self) -> Iterator[None]:
        """A context that uses a long slice during a scan, so that waking threads preempt it."""
        self._scans += 1
        self._apply()
        try:
            yield
        finally:
            self._scans -= 1
            self._apply()

    def _apply(self) -> None:
        slice_s = LONG_SLICE_S if self._scans else self._base_s
        if slice_s != self._current_s:
            self._current_s = slice_s
            self._use(slice_s)
