"""Runs the migrations that a data directory has not had, before anything else reads it.

Invariant: a migration is recorded only after its changes are durable, and repeating one changes nothing. A server that
is killed at any point therefore completes the upgrade at its next start.

If a migration meets damaged storage, the later ones still run, and the next start repeats them all from that one on.
A migration must therefore not depend on the success of an earlier one that reads the storage.
"""

import logging
from typing import Final

from rewinddb.app.upgrades.migrations import MIGRATIONS
from rewinddb.model.errors import Corrupt, DiskFull, StorageDamaged
from rewinddb.server.host.data_directory import DataDirectory

log = logging.getLogger("rewinddb.server")

RECORD: Final = "migrations"  # a file of its own, because the previous release refuses unknown fields in identity.json


def migrate(directory: DataDirectory) -> None:
    """Raises Corrupt for the directory of a later release, and DiskFull if a migration cannot write."""
    done = _recorded(directory)
    if done > len(MIGRATIONS):
        raise Corrupt(
            f"{directory.path} has had migration {done} of a later release; this version knows {len(MIGRATIONS)}.",
            "Start the version that wrote it, or restore a dump or an earlier backup with this one.",
        )
    recorded = done
    for number, migration in enumerate(MIGRATIONS[done:], done + 1):
        try:
            migration(directory)
        except StorageDamaged as error:  # the server has to start, so that it can report and repair the damage
            log.warning("migration %d is repeated at the next start: %s", number, error.message)
        except OSError as error:
            raise DiskFull(
                f"Migration {number} of the data directory {directory.path} failed: {error}.",
                "It must be writable and have space. The next start continues the upgrade.",
            ) from error
        else:
            if number == done + 1:  # no earlier one has failed
                done = number
    if done > recorded:
        try:
            directory.replace_file(RECORD, f"{done}\n")
        except OSError as error:  # a server on a full disk has to start, so that it can free space
            log.warning("the migrations are repeated at the next start, because they were not recorded: %s", error)


def _recorded(directory: DataDirectory) -> int:
    """A missing or damaged record counts as none, since repeating a migration is harmless."""
    try:
        return max(int((directory.path / RECORD).read_bytes()), 0)
    except OSError, ValueError:
        return 0
