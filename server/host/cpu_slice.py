"""Adjusts the thread's scheduler time slice to reduce wake-up latency on a busy machine.

From Linux 6.12, a waking thread immediately preempts one with a longer slice (sched_setattr(2), `sched_runtime`). With
equal slices it may wait for one scheduler tick, 4 ms.

Slices affect latency only, not CPU shares. On other systems this module does nothing.
"""

from __future__ import annotations

import ctypes
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Final

SHORT_S: Final = 0.0001  # for a thread that mostly waits for queries
LONG_S: Final = 0.01  # for long scans; a longer slice would delay threads that run for a few milliseconds
USUAL_S: Final = 0.0  # the system default, for a busy thread, which then handles more queries per slice
BUSY_SHARE: Final = 0.5  # utilization from which a thread counts as busy

_NUMBERS: Final = {"x86_64": (314, 315), "aarch64": (274, 275)}
"""The system call numbers of sched_setattr and sched_getattr, which glibc wraps only from version 2.41."""

_THIS_THREAD: Final = 0


class _Attributes(ctypes.Structure):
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
def _calls() -> tuple[Callable[..., int], Callable[..., int]] | None:
    """Returns (sched_setattr, sched_getattr), or None if they are unavailable."""
    numbers = _NUMBERS.get(os.uname().machine) if sys.platform == "linux" else None
    if numbers is None:
        return None
    call = ctypes.CDLL(None).syscall
    return partial(call, numbers[0]), partial(call, numbers[1])


def set_slice(seconds: float) -> bool:
    """Sets the calling thread's slice, or the default for 0. Returns False if that is unsupported."""
    calls = _calls()
    if calls is None:
        return False
    put, get = calls
    attributes = _Attributes()
    if get(_THIS_THREAD, ctypes.byref(attributes), ctypes.sizeof(attributes), 0):
        return False
    attributes.runtime_ns = int(seconds * 1e9)
    return not put(_THIS_THREAD, ctypes.byref(attributes), 0)


class Slices:
    """Chooses the slice of the calling thread from its load. `worked_s` returns the thread's CPU time."""

    def __init__(
        self,
        seconds: Callable[[], float] = time.monotonic,
        worked_s: Callable[[], float] = time.thread_time,
        use: Callable[[float], object] = set_slice,
    ) -> None:
        self._seconds = seconds
        self._worked_s = worked_s
        self._use = use
        self._looked = seconds(), worked_s()
        self._scans = 0
        self._own_s = SHORT_S  # the slice while no long scan runs
        self._used_s = -1.0

    def look(self) -> None:
        """Updates the slice from recent utilization. Call about every second."""
        now_s, worked_s = self._seconds(), self._worked_s()
        looked_s, before_s = self._looked
        self._looked = now_s, worked_s
        self._own_s = USUAL_S if worked_s - before_s >= BUSY_SHARE * (now_s - looked_s) else SHORT_S
        self._choose()

    @contextmanager
    def scanning(self) -> Iterator[None]:
        """A context that uses a long slice during a scan, so that waking threads preempt it."""
        self._scans += 1
        self._choose()
        try:
            yield
        finally:
            self._scans -= 1
            self._choose()

    def _choose(self) -> None:
        wanted_s = LONG_S if self._scans else self._own_s
        if wanted_s != self._used_s:
            self._used_s = wanted_s
            self._use(wanted_s)
