"""Fault injection for a vault's store: failures before, during or after an operation, and corrupted bytes.

A fault is determined by the number of the operation, so that a failing case can be reproduced.
"""

import errno
from collections.abc import Callable
from typing import Any

from rewinddb.backup.stores.connection import StoreConnection
from rewinddb.backup.stores.store import PARTIAL_MARKER
from rewinddb.backup.vaults.format.vault import Vault

WRITES = ("write", "delete")
READS = ("read", "size", "files")


class Killed(BaseException):
    """Simulates a crash of the process. Nothing catches it."""


Fault = Callable[[str], str | None]
"""From an operation's name to what goes wrong with it, or None.

    before, after   an error instead of, or in spite of, doing it      kill     the process ends before it is done
    half            a write stops in the middle, with an error         killed   the process ends when it is done
    full            no space                                           flip     a read gives one other bit
"""


class FaultyStore:
    """Wraps a vault's store."""

    def __init__(self, store: Any, fault: Fault) -> None:
        self._store = store
        self._fault = fault

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._store, name)
        return self._faulty(name, attribute) if name in WRITES + READS else attribute

    def _faulty(self, name: str, call: Callable[..., Any]) -> Callable[..., Any]:
        def run(*args: Any, **kwargs: Any) -> Any:
            kind = self._fault(name)
            if kind == "before":
                raise OSError("the connection was refused")
            if kind == "full":
                raise OSError(errno.ENOSPC, "No space left on device")
            if kind == "kill":
                raise Killed
            if kind == "half":
                if name == "write":  # what an ended process leaves: never half an object under its name
                    path, data, sync_directory = args
                    call(f"{path}{PARTIAL_MARKER}half", data[: len(data) // 2], sync_directory)
                raise OSError("the connection was reset")
            result = call(*args, **kwargs)
            if kind == "after":
                raise OSError("the answer was lost")
            if kind == "killed":
                raise Killed
            if kind == "flip" and isinstance(result, bytes) and result:
                return result[:-1] + bytes((result[-1] ^ 4,))
            return result

        return run


def at_operation(number: int, kind: str, names: tuple[str, ...] = WRITES + READS) -> Fault:
    """Returns a single fault at the n-th of the named operations, counted from 1."""
    count = 0

    def fault(name: str) -> str | None:
        nonlocal count
        if name in names:
            count += 1
            if count == number:
                return kind
        return None

    return fault


def make_faulty(vault: Vault, fault: Fault) -> Vault:
    """Injects a fault into a vault, also after it reconnects."""
    open_store = vault._connection.connect

    def opened() -> tuple[Any, str]:
        store, root = open_store()
        return FaultyStore(store, fault), root

    vault._connection = StoreConnection(opened)
    return vault
