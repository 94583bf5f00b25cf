"""Starts fibers below the part of the C stack that the event loop uses.

A greenlet always runs at the stack addresses at which it was started, and moves aside whatever is there. While libuv
delivers socket events, it keeps them in about 16 KB of its stack, which it reads and writes whenever a socket's
callbacks change. A fiber that a timer has started would occupy those addresses, and crash when it used a socket.
"""

import ctypes
from collections.abc import Callable
from typing import Any, Final

PADDING_BYTES: Final = 32 << 10


class _Padding(ctypes.Structure):
    _fields_ = (("unused", ctypes.c_char * PADDING_BYTES),)


_PADDING: Final = _Padding()
# A struct that is passed by value takes its size on the stack. The function ignores the extra argument.
_CALL: Final = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object, _Padding)(
    ("PyObject_CallNoArgs", ctypes.pythonapi)
)


def call_below_event_loop(function: Callable[[], Any]) -> Any:
    return _CALL(function, _PADDING)
