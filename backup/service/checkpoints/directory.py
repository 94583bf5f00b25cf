"""Manages the files of the local checkpoints and their WAL segments, and measures their disk usage.

Files that a checkpoint shares with the live data cost nothing. The others are counted once, however many checkpoints
link them.

`take` is called on the WAL writer's thread, and everything else on one other thread at a time. Only `begin` and `add`
may overlap with a deletion.
"""

import errno
import json
import logging
import os
import secrets
import shutil
import threading
from bisect import bisect_right
from collections.abc import Collection, Iterable
from contextlib import suppress
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.recovery.reading.checkpoints import (
    CHECKPOINTS_DIR,
    RETAINED_LOG_DIR,
    Checkpoint,
    list_checkpoints,
    rename_for_deletion,
)
from rewinddb.backup.service.checkpoints.policy import CheckpointUsage
from rewinddb.model.errors import RewindError
from rewinddb.model.storage_findings import UNREADABLE, Finding
from rewinddb.operating_system.os_calls import sync_path, write_atomically
from rewinddb.operating_system.paths import exists
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.integrity.records import new_generation
from rewinddb.wal.segment import Segment
from rewinddb.wal.segment import parse_name as parse_segment

log = logging.getLogger("rewinddb.backup")

NEW_DIR: Final = "new"
DELETED_PREFIX: Final = "gone-"
TERMS_FILE: Final = "terms"
BLOCK_BYTES: Final = 512  # unit of `st_blocks`

TermRuns = list[tuple[int, int]]
"""(first entry, raft_term) runs in log order."""


class RetainedSegment(NamedTuple):
    """A WAL segment that is retained for checkpoints."""

    number: int
    first_index: int
    size: int
    path: Path


class CheckpointDirectory:
    """The `checkpoints` directory. Opening it removes what an earlier process left incomplete."""

    def __init__(self, data: DataDirectory) -> None:
        self._data = data
        self.path = data.path / CHECKPOINTS_DIR
        self._log_directory = self.path / RETAINED_LOG_DIR
        self._lock = threading.Lock()
        self.retains_log = False  # whether to keep the segments that the WAL releases
        self.has_lacked_space = False  # whether the last segment that was not kept found no space, or was refused
        self.refused_number = 0  # segments up to this number also hold another history
        self.damaged_log: tuple[int, Path] | None = None  # segments up to this number go into that directory
        for entry in _entries(self.path):
            if entry.name == NEW_DIR or entry.name.startswith(DELETED_PREFIX):
                shutil.rmtree(entry)
        self._files = {
            checkpoint: _file_sizes(self.path / checkpoint.name) for checkpoint in list_checkpoints(self.path)
        }
        names = ((parse_segment(path.name), path) for path in _entries(self._log_directory))
        found = sorted((*parsed, path.stat().st_size, path) for parsed, path in names if parsed is not None)
        self._log = [RetainedSegment(*fields) for fields in found]
        self.log_bytes = sum(file.size for file in self._log)
        self._terms_file = self._log_directory / TERMS_FILE
        self.terms: TermRuns = _read_terms(self._terms_file)
        self._stored_terms = self.terms

    def ensure_directory(self, folder: Path) -> None:
        """Creates a missing directory and syncs its parents, so that its contents survive a power loss."""
        if not exists(folder):
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            for above in (self.path, self._data.path):
                sync_path(above)

    # -- checkpoints

    def checkpoints(self) -> list[Checkpoint]:
        """Lists the checkpoints, oldest first."""
        return sorted(self._files)

    @property
    def has_files(self) -> bool:
        """Whether there is any checkpoint or retained segment."""
        return bool(self._files or self._log)

    def begin(self) -> Path:
        """Returns the directory for the next checkpoint. Raises RewindError if hard links do not work."""
        new = self.path / NEW_DIR
        self.ensure_directory(self.path)
        shutil.rmtree(new, ignore_errors=True)
        self.check_links(self.path)
        return new

    def check_links(self, folder: Path) -> None:
        """Raises RewindError if the storage files cannot be hard-linked into `folder`.

        The engine would otherwise copy them all while the server waits.
        """
        rows, link = self._data.rows, folder / f"link-{secrets.token_hex(4)}"
        try:
            os.link(rows / "CURRENT", link)
            link.unlink()
        except OSError as error:
            raise RewindError(
                f"The files in {rows} cannot be linked into {folder}: {error.strerror}.",
                "Both directories must be on one file system that supports hard links.",
            ) from error

    def add(self, checkpoint: Checkpoint) -> None:
        """Publishes the checkpoint that was created in the directory from `begin`."""
        folder = self.path / checkpoint.name
        (self.path / NEW_DIR).rename(folder)
        sync_path(self.path)
        self._files[checkpoint] = _file_sizes(folder)

    def remove(self, checkpoint: Checkpoint, force: bool = False) -> bool:
        """Deletes a checkpoint; False if it is being read, unless `force` is set. Its reader then fails."""
        removed = rename_for_deletion(self.path / checkpoint.name, f"{DELETED_PREFIX}{secrets.token_hex(4)}", force)
        if removed is None:
            return False
        del self._files[checkpoint]
        shutil.rmtree(removed)
        return True

    def measure(self, checkpoints: Iterable[Checkpoint]) -> CheckpointUsage:
        """Returns the disk usage of these checkpoints and of the log since the oldest."""
        chosen = sorted(checkpoints)
        files: dict[int, int] = {}
        for checkpoint in chosen:
            files.update(self._files.get(checkpoint, {}))
        for shared in _file_sizes(self._data.rows):
            files.pop(shared, None)
        needed = self.segments_after(chosen[0].log_index) if chosen else ()
        links = sum(len(self._files.get(checkpoint, ())) for checkpoint in chosen)
        return CheckpointUsage(sum(files.values()), sum(file.size for file in needed), links)

    # -- damage

    def sharing(self, finding: Finding) -> list[Checkpoint]:
        """Returns the checkpoints that link a damaged file of the rows, or all if the rows themselves are wrong."""
        if finding.kind != UNREADABLE:
            return self.checkpoints()
        with suppress(FileNotFoundError):
            inode = (self._data.path / finding.file).stat().st_ino
            return [one for one in self.checkpoints() if inode in self._files[one]]
        return []

    def set_aside(self, checkpoints: Collection[Checkpoint], kept: Path | None = None) -> None:
        """Moves checkpoints into `kept`, or else into a new generation of damaged files."""
        for checkpoint in checkpoints:
            kept = kept or new_generation(self._data.path, CHECKPOINTS_DIR)
            with suppress(FileNotFoundError):
                (self.path / checkpoint.name).rename(kept / checkpoint.name)
            del self._files[checkpoint]
            sync_path(self.path)
            log.warning("moved the checkpoint %s to %s, because of damage", checkpoint.name, kept)

    def set_history_aside(self, first_index: int, kept: Path) -> None:
        """Moves what becomes useless when the log is lost before `first_index`."""
        self.set_aside([one for one in self.checkpoints() if one.log_index < first_index - 1], kept)
        for file in self.log_files():
            if file.first_index < first_index:
                with suppress(FileNotFoundError):
                    file.path.rename(kept / file.path.name)
                self._forget(file)

    # -- the log

    def record_terms(self, terms: TermRuns) -> None:
        """Records the Raft terms from some entry on. They are needed to read retained segments reliably."""
        before = [run for run in self.terms if run[0] < terms[0][0]]
        goes_on = bool(before) and before[-1][1] == terms[0][1]
        self.terms = [*before, *terms[goes_on:]]

    def discard_terms(self, log_index: int) -> None:
        self.terms = self.terms[max(bisect_right(self.terms, log_index, key=itemgetter(0)) - 1, 0) :]

    def _save_terms(self) -> None:
        terms = self.terms
        if terms != self._stored_terms:
            write_atomically(self._terms_file, json.dumps(terms).encode())
            self._stored_terms = terms

    def take(self, segment: Segment) -> bool:
        """Takes over a segment that the WAL releases (`wal.recycling.RetainSegment`)."""
        if self.damaged_log is not None and segment.number <= self.damaged_log[0]:
            try:
                segment.path.rename(self.damaged_log[1] / segment.path.name)
            except OSError as error:
                log.warning("WAL segment %s cannot be kept: %s", segment.path.name, error)
                return False
            return True
        if not self.retains_log or segment.number <= self.refused_number:
            self.has_lacked_space = not self.retains_log
            return False
        path = self._log_directory / segment.path.name
        try:
            self.ensure_directory(self._log_directory)
            self._save_terms()
            segment.path.rename(path)
            sync_path(self._log_directory)
        except OSError as error:
            log.warning("WAL segment %s cannot be retained for checkpoints: %s", segment.path.name, error)
            self.has_lacked_space = error.errno in (errno.ENOSPC, errno.EDQUOT)
            return False
        with self._lock:
            self._log.append(RetainedSegment(segment.number, segment.first_index, segment.end, path))
            self.log_bytes += segment.end
        return True

    def log_files(self) -> tuple[RetainedSegment, ...]:
        """Lists the retained segments, oldest first."""
        with self._lock:
            return tuple(self._log)

    def release_log(self, log_index: int | None) -> bool:
        """Deletes the segments with no entries after `log_index`, or all for None. Returns whether there were any."""
        files = self.log_files()
        if log_index is not None:
            needed = set(self.segments_after(log_index))  # may include a file that was taken over just now
            files = tuple(file for file in files if file not in needed)
        for file in files:
            file.path.unlink(missing_ok=True)
            self._forget(file)
        return bool(files)

    def _forget(self, file: RetainedSegment) -> None:
        with self._lock:
            self._log.remove(file)
            self.log_bytes -= file.size

    def first_index_before(self, oldest: Segment, needs_terms: bool = True) -> int:
        """Returns the entry from which the retained segments lead to the WAL's oldest one without a gap."""
        first, number = oldest.first_index, oldest.number
        for file in reversed(self.log_files()):
            if file.number == number - 1 and (self.terms[0][0] <= file.first_index or not needs_terms):
                first, number = file.first_index, file.number
        return first

    def segments_after(self, log_index: int) -> tuple[RetainedSegment, ...]:
        """Returns the segments with entries after `log_index`. The last always counts: only the WAL knows its end."""
        with self._lock:
            after = bisect_right(self._log, log_index + 1, key=attrgetter("first_index"))
            return tuple(self._log[max(after - 1, 0) :])


def _entries(folder: Path) -> list[Path]:
    return sorted(folder.iterdir()) if exists(folder) else []


def _read_terms(file: Path) -> TermRuns:
    """Reads the stored Raft terms. Returns [] if they are unreadable, which makes the retained segments unusable."""
    try:
        return [(int(first), int(raft_term)) for first, raft_term in json.loads(file.read_text(encoding="ascii"))]
    except FileNotFoundError:
        return []
    except (OSError, ValueError, TypeError) as error:
        log.warning("%s cannot be read, so older checkpoints are deleted: %s", file, error)
        return []


def _file_sizes(folder: Path) -> dict[int, int]:
    """Maps the inode of each file in a directory to its disk usage."""
    with os.scandir(folder) as entries:
        found = {}
        for entry in entries:
            try:
                stat = entry.stat(follow_symlinks=False)
            except FileNotFoundError:  # deleted by a compaction
                continue
            found[stat.st_ino] = stat.st_blocks * BLOCK_BYTES
    return found
