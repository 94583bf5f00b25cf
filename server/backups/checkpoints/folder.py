"""The files of this server's checkpoints, and how much of the disk they take.

One rule: what a checkpoint shares with the server's rows costs nothing. Only files that the rows have no more are
counted, each once, however many checkpoints have it.

`take` is called on the thread that writes the log, everything else on one other thread at a time; only
`begin` and `add` may overlap with a deletion.
"""

from __future__ import annotations

import json
import logging
import os
import secrets
import shutil
import threading
from bisect import bisect_right
from collections.abc import Iterable
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple

from rewinddb.backup.past.checkpoints import FOLDER, LOG, Checkpoint, checkpoints_in, take_away
from rewinddb.model.errors import RewindError
from rewinddb.os_calls import sync_path
from rewinddb.server.backups.checkpoints.policy import Held
from rewinddb.server.host.data_folder import DataFolder
from rewinddb.wal.segment import Segment
from rewinddb.wal.segment import parse_name as parse_segment

log = logging.getLogger("rewinddb.backup")

NEW: Final = "new"
GONE: Final = "gone-"
TERMS: Final = "terms"
BLOCK_BYTES: Final = 512  # of `st_blocks`

Terms = list[tuple[int, int]]
"""(first entry, raft_term), by ascending entry."""


class LogFile(NamedTuple):
    """A file of the log that is kept for checkpoints."""

    number: int
    first_index: int
    size: int
    path: Path


class CheckpointFolder:
    """The folder `checkpoints` of a server's data. What an earlier process left half-done is removed."""

    def __init__(self, data: DataFolder) -> None:
        self._data = data
        self.path = data.path / FOLDER
        self._log_folder = self.path / LOG
        self._lock = threading.Lock()
        self.wants_log = False  # whether files of the log are kept that the log itself needs no more
        self.refused_number = 0  # those up to this one hold another history, too
        for entry in _entries(self.path):
            if entry.name == NEW or entry.name.startswith(GONE):
                shutil.rmtree(entry)
        self._files = {checkpoint: _files_in(self.path / checkpoint.name) for checkpoint in checkpoints_in(self.path)}
        names = ((parse_segment(path.name), path) for path in _entries(self._log_folder))
        found = sorted((*parsed, path.stat().st_size, path) for parsed, path in names if parsed is not None)
        self._log = [LogFile(*fields) for fields in found]
        self._terms_file = self._log_folder / TERMS
        self.terms: Terms = _terms_in(self._terms_file)
        self._stored_terms = self.terms

    def _make(self, folder: Path) -> None:
        """Makes a folder if it is not there; what is in it is lost in a power cut before its own name is synced."""
        if not folder.exists():
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            for above in (self.path, self._data.path):
                sync_path(above)

    # -- checkpoints

    def checkpoints(self) -> list[Checkpoint]:
        """The oldest first."""
        return sorted(self._files)

    def begin(self) -> Path:
        """Where the next checkpoint is to be made. Raises RewindError where that would copy all rows."""
        new = self.path / NEW
        self._make(self.path)
        shutil.rmtree(new, ignore_errors=True)
        self.check_links(self.path)
        return new

    def check_links(self, folder: Path) -> None:
        """Raises RewindError if files of the rows cannot be linked into a folder.

        The engine would copy all of them, and the server would wait for that.
        """
        rows, link = self._data.rows, folder / f"link-{secrets.token_hex(4)}"
        try:
            os.link(rows / "CURRENT", link)
            link.unlink()
        except OSError as error:
            raise RewindError(
                f"Rows in {rows} cannot be linked into {folder}: {error.strerror}.",
                "Both have to be on one file system that has hard links.",
            ) from error

    def add(self, checkpoint: Checkpoint) -> None:
        """It was made where `begin` said."""
        folder = self.path / checkpoint.name
        (self.path / NEW).rename(folder)
        sync_path(self.path)
        self._files[checkpoint] = _files_in(folder)

    def remove(self, checkpoint: Checkpoint, force: bool = False) -> bool:
        """Deletes a checkpoint; False if it is being read, unless `force` is set. Its reader then fails."""
        gone = take_away(self.path / checkpoint.name, f"{GONE}{secrets.token_hex(4)}", force)
        if gone is None:
            return False
        del self._files[checkpoint]
        shutil.rmtree(gone)
        return True

    def measure(self, checkpoints: Iterable[Checkpoint]) -> Held:
        """What these take, and the log behind the oldest of them."""
        chosen = sorted(checkpoints)
        files: dict[int, int] = {}
        for checkpoint in chosen:
            files.update(self._files.get(checkpoint, {}))
        for shared in _files_in(self._data.rows):
            files.pop(shared, None)
        needed = self._needed(chosen[0].log_index) if chosen else ()
        links = sum(len(self._files.get(checkpoint, ())) for checkpoint in chosen)
        return Held(sum(files.values()), sum(file.size for file in needed), links)

    # -- the log

    def note_terms(self, terms: Terms) -> None:
        """The raft_terms from some entry on. Without them, files of the log cannot be read for sure."""
        before = [run for run in self.terms if run[0] < terms[0][0]]
        goes_on = bool(before) and before[-1][1] == terms[0][1]
        self.terms = [*before, *terms[goes_on:]]

    def forget_terms(self, log_index: int) -> None:
        """Those of entries before this one are not needed any more."""
        self.terms = self.terms[max(bisect_right(self.terms, log_index, key=itemgetter(0)) - 1, 0) :]

    def _save_terms(self) -> None:
        terms = self.terms
        if terms != self._stored_terms:
            new = self._terms_file.with_suffix(".new")
            new.write_text(json.dumps(terms), encoding="ascii")
            sync_path(new)
            new.replace(self._terms_file)
            self._stored_terms = terms

    def take(self, segment: Segment) -> bool:
        """Takes over a file that the log needs no more (`wal.released.TakeFile`)."""
        if not self.wants_log or segment.number <= self.refused_number:
            return False
        path = self._log_folder / segment.path.name
        try:
            self._make(self._log_folder)
            self._save_terms()
            segment.path.rename(path)
            sync_path(self._log_folder)
        except OSError as error:
            log.warning("%s cannot be kept for checkpoints: %s", segment.path.name, error)
            return False
        with self._lock:
            self._log.append(LogFile(segment.number, segment.first_index, segment.end, path))
        return True

    def log_files(self) -> tuple[LogFile, ...]:
        """The oldest first."""
        with self._lock:
            return tuple(self._log)

    def release_log(self, log_index: int | None) -> bool:
        """Deletes the files that hold nothing after the entry `log_index`, or all for None. False if there are none."""
        files = self.log_files()
        if log_index is not None:
            needed = self._needed(log_index)  # may include a file that was taken over just now
            files = tuple(file for file in files if file not in needed)
        for file in files:
            file.path.unlink()
            with self._lock:
                self._log.remove(file)
        return bool(files)

    def _needed(self, log_index: int) -> tuple[LogFile, ...]:
        """The files with entries behind that one. Where the last one ends is known to the log alone."""
        files = self.log_files()
        begin = max((at for at, file in enumerate(files) if file.first_index <= log_index + 1), default=0)
        return files[begin:]


def _entries(folder: Path) -> list[Path]:
    return sorted(folder.iterdir()) if folder.exists() else []


def _terms_in(file: Path) -> Terms:
    """Those that were stored. None, if they cannot be read: then the files beside them are of no use any more."""
    try:
        return [(int(first), int(raft_term)) for first, raft_term in json.loads(file.read_text(encoding="ascii"))]
    except FileNotFoundError:
        return []
    except (OSError, ValueError, TypeError) as error:
        log.warning("%s cannot be read, so older checkpoints have to go: %s", file, error)
        return []


def _files_in(folder: Path) -> dict[int, int]:
    """The files of a folder by inode, with what they take on the disk."""
    with os.scandir(folder) as entries:
        found = {}
        for entry in entries:
            try:
                stat = entry.stat(follow_symlinks=False)
            except FileNotFoundError:  # the engine deletes files while it merges them
                continue
            found[stat.st_ino] = stat.st_blocks * BLOCK_BYTES
    return found
