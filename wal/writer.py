"""The WAL writer, with group commit: all pending records (a group) go to disk in one write and one fdatasync.

Invariant: a failed write or sync is fatal, because the on-disk state is then unknown. Nothing is retried or
acknowledged afterwards, and the process must stop and recover. The only exception is a write that finds no free space,
since none of it was synced or acknowledged (`wal.space`).

Records are written in call order, one group at a time. Each group is zero-padded to a page boundary, so that stale
records in a recycled file are never read and no page has to be read from disk. A growing file is zero-filled one step
ahead, within the same sync, because syncing a growing file costs more.

The caller and the writer thread never write concurrently. A short group that fits in the open file is written by the
caller and synced asynchronously (`wal.syncs`), which avoids waking a thread. The thread does all other work, and all
writes where asynchronous syncs are unavailable.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from queue import SimpleQueue
from typing import Final

from rewinddb.model.errors import RewindError, SyncFailed
from rewinddb.wal.chart import EntryMap
from rewinddb.wal.commands import Close, Done, Group, Item, Release, Roll
from rewinddb.wal.files import Files, OsFiles, final_error, write_all, write_zeros
from rewinddb.wal.reader import EntryReader, OpenedLog
from rewinddb.wal.record import FIRST_ENTRY_KIND, HEAD_BYTES, Kind, Record, encode
from rewinddb.wal.released import ReleasedFiles, TakeFile, not_wanted
from rewinddb.wal.segment import (
    DEFAULT_SEGMENT_BYTES,
    LOG_ID_BYTES,
    Segment,
    SegmentHead,
    page_end,
    segment_name,
)
from rewinddb.wal.space import SpaceWait
from rewinddb.wal.synced_end import SyncedEndFile
from rewinddb.wal.syncs import Syncs, SyncTimes

_log = logging.getLogger("rewinddb.wal")

GROW_BYTES: Final = 1 << 20
# Zero-fill in chunks: Linux keeps the pages of one write together and visits them all on each later write to any. Such
# a write takes 9 µs and is accounted as 1 MiB after a 1 MiB fill, but 6 µs and 64 KiB with this chunk size.
PIECE_BYTES: Final = 64 << 10
_ZEROS: Final = bytes(GROW_BYTES)
SHORT_BYTES: Final = 256 << 10
"""Maximum size of a short group. Checksumming and copying one takes the caller about 0.1 ms."""
DEFAULT_SPARES: Final = 2

_TRUNCATE: Final = int(Kind.TRUNCATE)
_VOIDING: Final = (_TRUNCATE, int(Kind.RESTART))  # plain ints, like the kinds of records


class LogWriter:
    """Appends to an opened log.

    `append`, `truncate_after`, `release_before`, `roll` and `close` must be called from one thread. Only `close` waits
    for a sync, by default. `on_synced` and `on_failure` run on the writer thread or on the completion thread of
    `syncs`, and never before `append` has returned.
    """

    def __init__(
        self,
        opened: OpenedLog,
        *,
        files: Files | None = None,
        segment_bytes: int = DEFAULT_SEGMENT_BYTES,
        spares_kept: int = DEFAULT_SPARES,
        syncs: Syncs | None = None,
        on_failure: Callable[[RewindError], None] | None = None,
        take_released: TakeFile = not_wanted,
    ) -> None:
        self.failed: RewindError | None = None
        self.synced_groups = 0
        self.entry_map: EntryMap = opened.chart.map
        self.log_id = opened.log_id or os.urandom(LOG_ID_BYTES)
        self.paths = {segment.number: segment.path for segment in opened.segments}
        self._folder = opened.folder
        self._files = files or OsFiles()
        self._segment_bytes = segment_bytes
        self._released = ReleasedFiles(self._files, opened.folder, opened.spares, spares_kept, take_released)
        self._on_failure = on_failure
        self._segments = list(opened.segments)
        self._last = (opened.chart.last_index, opened.chart.last_term)
        conf_states = opened.chart.conf_states
        self._carried: dict[int, Record | None] = {
            Kind.HARD_STATE: opened.chart.hard_state,
            Kind.CONF_STATE: conf_states[-1] if conf_states else None,
        }
        self._synced_end = SyncedEndFile(self._files, opened.folder)
        self._handle = -1
        self._size = 0  # of the open file
        self._head_end = 0  # end of the open segment's header group; 0 if this process did not create the segment
        self._queue: SimpleQueue[Item] = SimpleQueue()
        self._bytes_in = 0  # written by the caller's thread only
        self._bytes_out = 0  # written by the thread that is writing the log
        self._syncs = syncs
        self.sync_times = SyncTimes()
        self._under_way: Group | None = None  # the group whose asynchronous sync is in flight
        self._held: list[Item] = []  # items waiting for that sync or for the writer thread to go idle
        self._given = 0  # items put into the queue; written by the caller's thread only
        self._finished = 0  # items completed; written by the writer thread only. The caller may write when all are
        self._is_closed = False
        self.space = SpaceWait(opened.folder, self._make_room)
        self._may_go = 0  # entries before it are no longer needed
        self._thread = threading.Thread(target=self._run, name="log-writer", daemon=True)

    def start(self) -> None:
        """Starts the writer thread, which first writes any records already queued."""
        self._thread.start()

    # -- public interface

    @property
    def queued_bytes(self) -> int:
        """Payload bytes appended and not yet synced; callers refuse new work above their limit."""
        return self._bytes_in - self._bytes_out

    @property
    def segments(self) -> tuple[Segment, ...]:
        """The segments, oldest first; the last one is open."""
        return tuple(self._segments)

    def reader(self) -> EntryReader:
        """Returns a reader of synced entries."""
        return EntryReader(self.entry_map, self.paths, self._files)

    def append(self, records: Sequence[Record], on_synced: Done | None = None) -> None:
        """Queues `records` and calls `on_synced` once they are on disk. Raises the stored error after a failure."""
        if self.failed is not None:
            raise self.failed
        size = 0
        for record in records:
            size += len(record[3])
        self._bytes_in += size
        if self._under_way is not None or self._held:
            self._held.append((records, on_synced))
        elif self._given == self._finished:
            if not self._write_short([(records, on_synced)]):
                self._hand_to_thread((records, on_synced))
        elif self._syncs is None or size > SHORT_BYTES:
            self._hand_to_thread((records, on_synced))
        else:  # queueing this would keep the writer thread busy for as long as appends keep arriving
            self._held.append((records, on_synced))
            self._thread_rests()

    def truncate_after(self, index: int, raft_term: int) -> None:
        """Invalidates the entries after `index`. `raft_term` is the term of entry `index`."""
        self.append([Record(Kind.TRUNCATE, raft_term, index)])

    def release_before(self, index: int) -> None:
        """Releases the sealed segments all of whose entries are before `index`."""
        self._may_go = max(self._may_go, index)
        self._in_order(Release(index))

    def drop_spares(self) -> None:
        """Deletes the spare files and stops recycling released segments."""
        self._released.keep_none()
        self._in_order(Release(0))

    def roll(self) -> None:
        """Seals the open segment after what is queued and begins a new one."""
        self._in_order(Roll())

    def close(self, wait: bool = True) -> None:
        """Writes the queued records and stops the thread, without sealing the segment."""
        if not self._is_closed:
            self._is_closed = True
            self.space.end()
            self._in_order(Close())
        if wait and self._thread.is_alive() and threading.current_thread() is not self._thread:
            if self._syncs is not None and self._syncs.is_here:
                self._hand_over()
            self._thread.join()

    # -- the caller's thread: short groups

    def _in_order(self, command: Item) -> None:
        if self._under_way is not None or self._held:
            self._held.append(command)
        else:
            self._hand_to_thread(command)

    def _hand_to_thread(self, item: Item) -> None:
        """Queues an item for the writer thread. No asynchronous sync may be in flight."""
        self._given += 1
        self._queue.put(item)

    def _thread_rests(self) -> None:
        """Resumes the held items if no write is in progress. Catches all errors, which the loop would only log."""
        try:
            if self._held and self._under_way is None and self._given == self._finished:
                self._go_on()
        except Exception as error:
            self._stop(error)

    def _go_on(self) -> None:
        """Writes the held items, as a short group or through the thread. Does nothing once the log has failed."""
        held, self._held = self._held, []
        if self.failed is None and not self._write_short(held):
            for item in held:
                self._hand_to_thread(item)

    def _hand_over(self) -> None:
        """Waits for any asynchronous sync, then passes all held items to the writer thread."""
        while self._under_way is not None and self._syncs is not None:
            self._syncs.wait()
        held, self._held = self._held, []
        for item in held:
            self._hand_to_thread(item)

    def _write_short(self, items: Sequence[Item]) -> bool:
        """Writes `items` and starts an async sync. Returns False unless they are a short group that fits the file."""
        syncs = self._syncs
        if syncs is None or self._handle < 0:
            return False
        records: list[Record] = []
        callbacks: list[Done] = []
        size = 0
        for item in items:
            if type(item) is not tuple:
                return False
            for record in item[0]:
                if record[0] in _VOIDING:
                    return False
                size += len(record[3])
            records += item[0]
            if item[1] is not None:
                callbacks.append(item[1])
        until = self._segments[-1].end + size + len(records) * HEAD_BYTES
        if size > SHORT_BYTES or until + HEAD_BYTES > self._segment_bytes or page_end(until) > self._size:
            return False
        try:
            end, notes = self._write(records)
            self._under_way = group = Group(end, notes, size, callbacks)
            if not syncs.begin(self._handle, self.sync_times.told(partial(self._short_synced, group))):
                self._under_way = None
                self._hand_to_thread(group)
        except Exception as error:
            self._under_way = None
            if self.space.may_wait(error):
                return False  # the writer thread waits for space
            self._stop(error)
        return True

    def _short_synced(self, group: Group, error: OSError | None) -> None:
        """Completes an asynchronous sync. Held items go first, because the callbacks may append more records."""
        self._under_way = None
        try:
            if error is not None:
                raise error
            self._settle(group.end, group.notes)
            self._bytes_out += group.size
            if self._held:
                self._go_on()
            for done in group.callbacks:
                done()
        except Exception as failure:
            self._stop(failure)

    # -- the writer's thread

    def _run(self) -> None:
        try:
            while self._write_next():
                pass
        except Exception as error:
            self._stop(error)
        finally:
            self._close_file()

    def _close_file(self) -> None:
        handle, self._handle = self._handle, -1
        try:
            self._synced_end.close()
            if handle >= 0:
                self._files.close(handle)
        except OSError as error:  # everything acknowledged is already synced
            _log.warning("a file of the log could not be closed: %s", error)

    def _write_next(self) -> bool:
        """Waits for work and drains the queue. Returns False after a `Close` or a failure."""
        queue = self._queue
        item = queue.get()
        records: list[Record] = []
        callbacks: list[Done] = []
        taken = 0
        while self.failed is None:  # the caller's thread may have recorded a failure
            taken += 1
            if type(item) is tuple:
                records += item[0]
                if item[1] is not None:
                    callbacks.append(item[1])
            else:
                self._write_group(records, callbacks)
                records, callbacks = [], []
                if not self._execute(item):
                    return False
            if queue.empty():  # this is the only consumer
                self._write_group(records, callbacks)
                self._finished += taken
                if self._held and self._syncs is not None:  # the caller makes the same check after holding an item
                    self._syncs.soon(self._thread_rests)
                return True
            item = queue.get()
        return False

    def _execute(self, command: Item) -> bool:
        """Returns False after a `Close`."""
        if isinstance(command, Group):
            self.sync_times.take(self._files.datasync, self._handle)
            self._settle(command.end, command.notes)
            self._bytes_out += command.size
            for done in command.callbacks:
                done()
        elif isinstance(command, Release):
            self._release(command.index)
        elif isinstance(command, Roll):
            self._roll()
        else:
            self._mark_end()
            return False
        return True

    def _write_group(self, records: list[Record], callbacks: list[Done]) -> None:
        if records:
            self._write_records(records)
            self._bytes_out += sum(len(record[3]) for record in records)
        for done in callbacks:
            done()

    def _write_records(self, records: list[Record]) -> None:
        """Writes and syncs `records`, starting a new group at each segment boundary and each truncation."""
        if self._handle < 0:
            self._open_last()
        begun, offset = 0, self._segments[-1].end
        for at, record in enumerate(records):
            size = HEAD_BYTES + len(record[3])
            has_place = offset + size + HEAD_BYTES <= self._segment_bytes or offset <= self._head_end
            if not has_place or record[0] in _VOIDING:
                self._write_synced(records[begun:at])
                begun = at
                if not has_place:
                    self._begin_segment()
                if record[0] in _VOIDING:
                    self.entry_map.truncate_after(record[2] if record[0] == _TRUNCATE else -1)
                offset = self._segments[-1].end
            offset += size
        self._write_synced(records[begun:])

    def _write_synced(self, records: Sequence[Record]) -> None:
        """Writes and syncs one group, after which its entries are readable."""
        if not records:
            return
        begun = self._segments[-1].end
        end, notes = self.space.patiently(lambda: self._write(records))
        until = page_end(end)
        if until > self._size:
            # More large groups are likely to follow a large one, and each chunk has to reacquire the GIL.
            piece_bytes = PIECE_BYTES if end - begun < PIECE_BYTES else GROW_BYTES
            self.space.patiently(lambda: self._grow(until, piece_bytes))
        self.sync_times.take(self._files.datasync, self._handle)
        self._settle(end, notes)

    # -- the caller and the thread

    def _write(self, records: Sequence[Record]) -> tuple[int, list[tuple[int, int]]]:
        """Writes a group that fits in the open segment. Returns its end and the (index, offset) of each entry."""
        segment = self._segments[-1]
        number, group = segment.number, segment.end
        offset = group
        parts: list[bytes] = []
        notes: list[tuple[int, int]] = []
        for record in records:
            data = encode(record, number, group)
            kind, raft_term, index, _ = record
            if kind >= FIRST_ENTRY_KIND:
                notes.append((index, offset))
                self._last = (index, raft_term)
            elif kind in _VOIDING:
                self._last = (index, raft_term)
            elif kind in self._carried:
                self._carried[kind] = record
            parts.append(data)
            offset += len(data)
        parts.append(_ZEROS[: page_end(offset) - offset])
        write_all(self._files, self._handle, b"".join(parts), group)
        return offset, notes

    def _settle(self, end: int, notes: list[tuple[int, int]]) -> None:
        """Updates the segment end and the entry index after a group has been synced."""
        segment = self._segments[-1]
        segment.end = end
        self._synced_end.note(segment.number, end)
        self.synced_groups += 1
        note, number = self.entry_map.note, segment.number
        for index, offset in notes:
            note(index, number, offset)

    def _stop(self, error: Exception) -> None:
        """Marks the log as failed. A bug leaves the on-disk state as uncertain as a failed sync does."""
        if self.failed is not None:
            return
        if isinstance(error, OSError):
            failed = final_error(error, self._folder)
            _log.error("%s", failed)
        else:
            failed = SyncFailed(f"The log writer stopped: {error!r}.", "Restart the server and report this.")
            _log.error("%s", failed, exc_info=error)
        self.failed = failed
        self._queue.put(Close())  # wakes the writer thread if the failure occurred elsewhere
        if self._on_failure is not None:
            try:
                self._on_failure(failed)
            except Exception:
                _log.critical("nobody could be told that the log has failed", exc_info=True)

    def _grow(self, until: int, piece_bytes: int) -> None:
        """Zero-fills the file one step ahead of `until`, the end of what has been written."""
        size = max(until, min(self._size + GROW_BYTES, self._segment_bytes))
        write_zeros(self._files, self._handle, until, size, piece_bytes)
        self._size = size

    def _mark_end(self) -> None:
        """Writes a final group on clean shutdown, so that corruption before it is not mistaken for a torn tail."""
        hard_state = self._carried[Kind.HARD_STATE]
        if self.synced_groups and hard_state is not None:
            self._write_records([hard_state])
            self._synced_end.sync()

    # -- segments, on the writer's thread

    def _roll(self) -> None:
        if self._handle < 0:
            self._open_last()
        if self._segments[-1].end > self._head_end:
            self._begin_segment()

    def _open_last(self) -> None:
        if not self._segments:
            self._begin_segment()
            return
        self._handle = self._files.open(self._segments[-1].path, writable=True)
        self._size = self._files.size(self._handle)

    def _begin_segment(self) -> Segment:
        """Seals the open segment, already synced, and starts the next with its header, hard state and membership."""
        before = self._segments[-1] if self._segments else None
        number = before.number + 1 if before else 1
        index, raft_term = self._last
        path = self._folder / segment_name(number, index + 1)
        if self._released.use_again(path):
            handle = self._files.open(path, writable=True)
        else:
            handle = self.space.patiently(lambda: self._files.open(path, writable=True, create=True))
        if self._handle >= 0:
            self._files.close(self._handle)
        self._handle, self._size = handle, self._files.size(handle)
        self._files.sync_folder(self._folder)
        head = SegmentHead(self.log_id, time.time_ns() // 1_000_000, before.end if before else 0)
        first = Record(Kind.SEGMENT, raft_term, index, head.encode())
        segment = Segment(number, index + 1, path, 0)
        self.paths[number] = path
        self._segments.append(segment)
        self._write_synced([first, *filter(None, self._carried.values())])
        self._head_end = segment.end
        return segment

    def _make_room(self) -> None:
        """Frees space while the thread waits for it, by running early any release that is still queued."""
        self._released.keep_none()
        self._release(self._may_go)

    def _release(self, index: int) -> None:
        """Removes segments oldest first, syncing each removal before the next so that a crash leaves no gap."""
        self._released.trim()
        while len(self._segments) > 1 and self._segments[1].first_index <= index:
            segment = self._segments[0]
            self.entry_map.release_before(segment.number + 1)
            self._released.add(segment, has_usual_size=segment.end <= self._segment_bytes)
            del self._segments[0]
            del self.paths[segment.number]
            self._files.sync_folder(self._folder)
