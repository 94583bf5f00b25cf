"""The process that converts the RethinkDB data directory in its argument. It prints a `Message` per line.

The first line of its standard input has the `bootstrap` settings. A vault with backups is restored in place of the
conversion, because RethinkDB's files lack every write since the first one.

It is the leader of its own process group, which it ends when its parent closes its standard input.
"""

import sys
import time
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.app.parent_process import request_of_parent
from rewinddb.conf.settings import CONVERTED_DIR, Backup, Bootstrap
from rewinddb.model.backoff import Backoff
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


def _restore(directory: Path, settings: Bootstrap, backup: Backup) -> bool:
    """Returns False if the vault is empty. Retries until it is that, or restored."""
    from rewinddb.app.new_cluster.bootstrap import INITIAL_BACKOFF_S, MAX_BACKOFF_S
    from rewinddb.app.new_cluster.bootstrap_job import restore_newest
    from rewinddb.app.new_cluster.live_cluster import ClusterAlive, Sighting
    from rewinddb.backup.service.declared.bootstrap_access import bootstrap_access, bootstrap_url, declared_vaults
    from rewinddb.migration.directories.conversion_record import write_record
    from rewinddb.server.host.data_directory import DataDirectory

    url, backoff = bootstrap_url(settings), Backoff(INITIAL_BACKOFF_S, MAX_BACKOFF_S)
    destination, sighting = directory / CONVERTED_DIR, Sighting.NONE
    while True:
        _say(f"Checking for backups in {url} ...")
        try:
            access = bootstrap_access(settings, declared_vaults(backup), _say)
            made = restore_newest(
                access, settings.cluster, destination, _say, if_empty="the files are converted", sighting=sighting
            )
            break
        except RewindError as error:
            delay_s = backoff.next_delay_s()
            _say(" ".join(str(error).split()))
            sighting = error.sighting if isinstance(error, ClusterAlive) else sighting
            _say(sighting.describe_wait(delay_s, "To convert RethinkDB's files instead, which may be older"))
            time.sleep(delay_s)
    if made is not None:
        with closing(DataDirectory(destination)) as restored:
            restored.confirm()
        write_record(directory, destination, time.time_ns() // 1_000_000)
        _say(f"RethinkDB's files in {directory} were not used, and are unchanged")
    return made is not None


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
    directory = Path(sys.argv[1])
    bootstrap, backup = msgspec.json.decode(request_of_parent(), type=tuple[Bootstrap, Backup])
    try:
        if not (bootstrap.vault and _restore(directory, bootstrap, backup)):
            _convert(directory)
    except RewindError as error:
        _send(Message(_printable(error.message), _printable(error.hint), is_error=True))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
