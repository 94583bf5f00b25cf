"""uvloop's event loop, corrected so that a socket error does not end the callbacks of `add_reader` and `add_writer`.

On an error event, such as a TCP reset, uvloop runs each callback of the descriptor once and then discards it without
notice. If unread data precede the reset, that one read succeeds. The owner then never sees the error, and its next
`add_writer` raises. Twisted serves all its sockets through these callbacks.

Invariant: as in asyncio, a callback runs until it is removed, so it sees the error on a later read or write.
"""

import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

import uvloop

_Watch = tuple[Callable[[], Any], weakref.ref[Any]]
"""A callback, and a weak reference to the copy of it that only uvloop holds."""


class ErrorReportingLoop(uvloop.Loop):
    """Registers discarded callbacks again. It notices a discard by a weak reference, so events cost nothing extra."""

    def __init__(self) -> None:
        super().__init__()
        self._read_watches: dict[int, _Watch] = {}
        self._write_watches: dict[int, _Watch] = {}
        self._discarded: set[int] = set()

    def add_reader[*Args](self, fd: Any, callback: Callable[[*Args], Any], *args: *Args) -> None:
        self._add(super().add_reader, self._read_watches, _number_of(fd), callback, args)

    def add_writer[*Args](self, fd: Any, callback: Callable[[*Args], Any], *args: *Args) -> None:
        self._add(super().add_writer, self._write_watches, _number_of(fd), callback, args)

    def remove_reader(self, fd: Any) -> Any:
        self._read_watches.pop(_number_of(fd), None)
        return super().remove_reader(fd)

    def remove_writer(self, fd: Any) -> Any:
        self._write_watches.pop(_number_of(fd), None)
        return super().remove_writer(fd)

    def close(self) -> None:
        self._read_watches.clear()
        self._write_watches.clear()
        super().close()

    def _add(
        self,
        register: Callable[[int, Callable[[], Any]], object],
        watches: dict[int, _Watch],
        fd: int,
        callback: Callable[..., Any],
        args: tuple[Any, ...],
    ) -> None:
        if self._discarded:
            self._restore(fd)
        watches.pop(fd, None)  # replacing a callback is not a discard
        call = partial(callback, *args)
        register(fd, call)
        watches[fd] = partial(callback, *args), weakref.ref(call, partial(self._on_discarded, fd))

    def _on_discarded(self, fd: int, _reference: object) -> None:
        self._discarded.add(fd)
        self.call_soon(self._restore, fd)

    def _restore(self, fd: int) -> None:
        """Replaces the closed poll handle of a descriptor, if it has one."""
        if fd not in self._discarded:
            return
        self._discarded.remove(fd)
        calls = [
            partial(add, fd, watches[fd][0])
            for add, watches in ((self.add_reader, self._read_watches), (self.add_writer, self._write_watches))
            if fd in watches
        ]
        if not calls:  # the owner has removed them, and the number may belong to another socket by now
            return
        self.remove_reader(fd)
        self.remove_writer(fd)
        for add_again in calls:
            add_again()


def _number_of(fd: Any) -> int:
    return fd if isinstance(fd, int) else int(fd.fileno())
