"""The process that converts the RethinkDB data directory in its argument. It prints a `Message` per line.

It is the leader of its own process group, which it ends when its parent closes its standard input.
"""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.conf.settings import CONVERTED_DIR
from rewinddb.model.errors import FolderInUse, RewindError

LOCK_TIMEOUT_S: Final = 5.0  # for the job of a killed server to notice that, and end
LOCK_POLL_INTERVAL_S: Final = 0.1


class Message(msgspec.Struct, frozen=True):
    text: str
    hint: str = ""
    is_error: bool = False


def _send(message: Message) -> None:
    sys.stdout.buffer.write(msgspec.json.encode(message) + b"\n")
    sys.stdout.buffer.flush()


def _exit_with_parent() -> None:
    os.read(0, 1)
    os.killpg(0, signal.SIGKILL)  # includes the worker processes


def _convert(directory: Path) -> None:
    from rewinddb.migration.directories.conversion import convert

    until_s = time.monotonic() + LOCK_TIMEOUT_S
    while True:
        try:
            return convert(directory, directory / CONVERTED_DIR, _say, time.time_ns() // 1_000_000)
        except FolderInUse:
            if time.monotonic() >= until_s:
                raise
            time.sleep(LOCK_POLL_INTERVAL_S)


def _say(line: str) -> None:
    _send(Message(_printable(line)))


def _printable(text: str) -> str:
    """A path need not be UTF-8."""
    return text.encode(errors="backslashreplace").decode()


def main() -> int:
    threading.Thread(target=_exit_with_parent, daemon=True).start()
    try:
        _convert(Path(sys.argv[1]))
    except RewindError as error:
        _send(Message(_printable(error.message), _printable(error.hint), is_error=True))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
