"""The WAL writer, with group commit: all pending records (a group) go to disk in one write and one fdatasync.

Invariant: a failed write or sync is fatal, because the on-disk state is then unknown. Nothing is retried or
acknowledged afterwards, and the process must stop and recover. The only exception is a write that finds no free space,
since none of it was synced or acknowledged (`wal.disk_full`).

Records are written in call order, one group at a time. Each group is zero-padded to a page boundary, so that stale
records in a recycled file are never read and no page has to be read from disk. A growing file is zero-filled one step
ahead, within the same sync, because syncing a growing file costs more.

The caller and the writer thread never write concurrently. A short group that fits in the open file is written by the
caller and synced asynchronously (`wal.async_sync`), which avoids waking a thread. The thread does all other work, and
all writes where asynchronous syncs are unavailable.
"""

import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from queue import SimpleQueue
from typing import Final

from rewinddb.model.errors import RewindError, SyncFailed
from rewinddb.wal.async_sync import AsyncSyncer
from rewinddb.wal.deleted_segments import recreate_segment
from rewinddb.wal.disk_full import DiskFullRetry
from rewinddb.wal.files import Files, OsFiles, fatal_error, write_all, write_zeros
from rewinddb.wal.log_state import EntryMap
from rewinddb.wal.reader import EntryReader, OpenedLog
from rewinddb.wal.record import FIRST_ENTRY_KIND, HEADER_BYTES, Kind, Record, encode
from rewinddb.wal.recycling import RetainSegment, SegmentRecycler, retain_none
from rewinddb.wal.segment import DEFAULT_SEGMENT_BYTES, LOG_ID_BYTES, Segment, SegmentHeader, page_end, segment_name
from rewinddb.wal.sync_timer import SyncTimer
from rewinddb.wal.synced_end import SyncedEndFile

_log = logging.getLogger("rewinddb.wal")

GROW_BYTES: Final = 1 << 20
# Zero-fill in chunks: Linux keeps the pages of one write together and visits them all on each later write to any. Such
# a write takes 9 µs and is accounted as 1 MiB after a 1 MiB fill, but 6 µs and 64 KiB with this chunk size.
ZERO_FILL_BYTES: Final = 64 << 10
_ZEROS: Final = bytes(GROW_BYTES)
SHORT_BYTES: Final = 256 << 10
"""Maximum size of a short group. Checksumming and copying one takes the caller about 0.1 ms."""
DEFAULT_SPARES: Final = 2

_TRUNCATE: Final = int(Kind.TRUNCATE)
_TRUNCATING: Final = (_TRUNCATE, int(Kind.RESTART))  # plain ints, like the kinds of records


Done = Callable[[], None]


# The items in the writer's queue, which it executes in order.


class Roll:
    """Begin a new segment."""


class Recreate:
    """Write the deleted file of the open segment again, and begin a new segment."""


class Release:
    """Entries before `index` are no longer needed."""

    def __init__(self, index: int) -> None:
        self.index = index


class Close:
    """Write everything queued earlier, then stop the thread."""


@dataclass(slots=True)
class WrittenGroup:
    """Records that have been written and still have to be synced."""

    end: int
    positions: list[tuple[int, int]]
    """Index and offset of each entry in it."""
    size: int
    """Payload bytes."""
    callbacks: list[Done]


QueueItem = tuple[Sequence[Record], Done | None] | Roll | Recreate | Release | Close | WrittenGroup
"""Records to append with their callback, or a command."""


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
        max_spares: int = DEFAULT_SPARES,
        syncs: AsyncSyncer | None = None,
        on_failure: Callable[[RewindError], None] | None = None,
        retain_segment: RetainSegment = retain_none,
    ) -> None:
        self.failed: RewindError | None = None
        self.synced_groups = 0
        self.entry_map: EntryMap = opened.log_state.map
        self.log_id = opened.log_id or os.urandom(LOG_ID_BYTES)
        self.paths = {segment.number: segment.path for segment in opened.segments}
        self._directory = opened.directory
        self._files = files or OsFiles()
        self._segment_bytes = segment_bytes
        self._released = SegmentRecycler(self._files, opened.directory, opened.spares, max_spares, retain_segment)
        self._on_failure = on_failure
        self._segments = list(opened.segments)
        self._last = (opened.log_state.last_index, opened.log_state.last_term)
        conf_states = opened.log_state.conf_states
        self._carried: dict[int, Record | None] = {
            Kind.HARD_STATE: opened.log_state.hard_state,
            Kind.CONF_STATE: conf_states[-1] if conf_states else None,
        }
        self._synced_end = SyncedEndFile(self._files, opened.directory)
        self._handle = -1
        self._size = 0  # of the open file
        self._header_end = 0  # end of the open segment's header group; 0 if this process did not create the segment
        self._queue: SimpleQueue[QueueItem] = SimpleQueue()
        self._bytes_in = 0  # written by the caller's thread only
        self._bytes_out = 0  # written by the thread that is writing the log
        self._syncs = syncs
        self.sync_times = SyncTimer()
        self._in_flight: WrittenGroup | None = None  # the group whose asynchronous sync is in flight
        self._held: list[QueueItem] = []  # items waiting for that sync or for the writer thread to go idle
        self._enqueued = 0  # items put into the queue; written by the caller's thread only
        self._finished = 0  # items completed; written by the writer thread only. The caller may write when all are
        self._is_closed = False
        self.space = DiskFullRetry(opened.directory, self._free_space)
        self._release_index = 0  # entries before it are no longer needed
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
        if self._in_flight is not None or self._held:
            self._held.append((records, on_synced))
        elif self._enqueued == self._finished:
            if not self._write_short([(records, on_synced)]):
                self._enqueue((records, on_synced))
        elif self._syncs is None or size > SHORT_BYTES:
            self._enqueue((records, on_synced))
        else:  # queueing this would keep the writer thread busy for as long as appends keep arriving
            self._held.append((records, on_synced))
            self._resume_if_idle()

    def truncate_after(self, index: int, raft_term: int) -> None:
        """Invalidates the entries after `index`. `raft_term` is the term of entry `index`."""
        self.append([Record(Kind.TRUNCATE, raft_term, index)])

    def release_before(self, index: int) -> None:
        """Releases the sealed segments all of whose entries are before `index`."""
        self._release_index = max(self._release_index, index)
        self._submit(Release(index))

    def drop_spares(self) -> None:
        """Deletes the spare files and stops recycling released segments."""
        self._released.stop_recycling()
        self._submit(Release(0))

    def keep_spares(self) -> None:
        """Reverses `drop_spares`."""
        self._released.resume_recycling()

    def roll(self) -> None:
        """Seals the open segment after what is queued and begins a new one."""
        self._submit(Roll())

    def recreate_open_segment(self) -> None:
        """Saves the records of the open segment after its file was deleted."""
        self._submit(Recreate())

    def close(self, wait: bool = True) -> None:
        """Writes the queued records and stops the thread, without sealing the segment."""
        if not self._is_closed:
            self._is_closed = True
            self.space.end()
            self._submit(Close())
        if wait and self._thread.is_alive() and threading.current_thread() is not self._thread:
            if self._syncs is not None and self._syncs.is_completion_thread:
                self._enqueue_held()
            self._thread.join()

    # -- the caller's thread: short groups

    def _submit(self, command: QueueItem) -> None:
        if self._in_flight is not None or self._held:
            self._held.append(command)
        else:
            self._enqueue(command)

    def _enqueue(self, item: QueueItem) -> None:
        """Queues an item for the writer thread. No asynchronous sync may be in flight."""
        self._enqueued += 1
        self._queue.put(item)

    def _resume_if_idle(self) -> None:
        """Resumes the held items if no write is in progress. Catches all errors, which the loop would only log."""
        try:
            if self._held and self._in_flight is None and self._enqueued == self._finished:
                self._write_held()
        except Exception as error:
            self._stop(error)

    def _write_held(self) -> None:
        """Writes the held items, as a short group or through the thread. Does nothing once the log has failed."""
        held, self._held = self._held, []
        if self.failed is None and not self._write_short(held):
            for item in held:
                self._enqueue(item)

    def _enqueue_held(self) -> None:
        """Waits for any asynchronous sync, then passes all held items to the writer thread."""
        while self._in_flight is not None and self._syncs is not None:
            self._syncs.wait()
        held, self._held = self._held, []
        for item in held:
            self._enqueue(item)

    def _write_short(self, items: Sequence[QueueItem]) -> bool:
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
                if record[0] in _TRUNCATING:
                    return False
                size += len(record[3])
            records += item[0]
            if item[1] is not None:
                callbacks.append(item[1])
        until = self._segments[-1].end + size + len(records) * HEADER_BYTES
        if size > SHORT_BYTES or until + HEADER_BYTES > self._segment_bytes or page_end(until) > self._size:
            return False
        try:
            began_s = self.sync_times.seconds()
            end, positions = self._write(records)
            self._in_flight = group = WrittenGroup(end, positions, size, callbacks)
            self.sync_times.begin(began_s)
            if not syncs.begin(self._handle, partial(self._short_synced, group)):
                self._in_flight = None
                self._enqueue(group)
        except Exception as error:
            self._in_flight = None
            if self.space.may_wait(error):
                return False  # the writer thread waits for space
            self._stop(error)
        return True

    def _short_synced(self, group: WrittenGroup, error: OSError | None) -> None:
        """Completes an asynchronous sync. Held items go first, because the callbacks may append more records."""
        self._in_flight = None
        try:
            self.sync_times.end()
            if error is not None:
                raise error
            self._mark_synced(group.end, group.positions)
            self._bytes_out += group.size
            if self._held:
                self._write_held()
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
                    self._syncs.soon(self._resume_if_idle)
                return True
            item = queue.get()
        return False

    def _execute(self, command: QueueItem) -> bool:
        """Returns False after a `Close`."""
        if isinstance(command, WrittenGroup):
            self._sync()
            self._mark_synced(command.end, command.positions)
            self._bytes_out += command.size
            for done in command.callbacks:
                done()
        elif isinstance(command, Release):
            self._release(command.index)
        elif isinstance(command, Roll):
            self._roll()
        elif isinstance(command, Recreate):
            self._recreate()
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
        start, offset = 0, self._segments[-1].end
        for at, record in enumerate(records):
            size = HEADER_BYTES + len(record[3])
            fits = offset + size + HEADER_BYTES <= self._segment_bytes or offset <= self._header_end
            if not fits or record[0] in _TRUNCATING:
                self._write_synced(records[start:at])
                start = at
                if not fits:
                    self._begin_segment()
                if record[0] in _TRUNCATING:
                    self.entry_map.truncate_after(record[2] if record[0] == _TRUNCATE else -1)
                offset = self._segments[-1].end
            offset += size
        self._write_synced(records[start:])

    def _write_synced(self, records: Sequence[Record]) -> None:
        """Writes and syncs one group, after which its entries are readable."""
        if not records:
            return
        start = self._segments[-1].end
        end, positions = self.space.retry(lambda: self._write(records))
        until = page_end(end)
        if until > self._size:
            # More large groups are likely to follow a large one, and each chunk has to reacquire the GIL.
            chunk_bytes = ZERO_FILL_BYTES if end - start < ZERO_FILL_BYTES else GROW_BYTES
            self.space.retry(lambda: self._grow(until, chunk_bytes))
        self._sync()
        self._mark_synced(end, positions)

    def _sync(self) -> None:
        self.sync_times.begin()
        self._files.datasync(self._handle)
        self.sync_times.end()

    # -- the caller and the thread

    def _write(self, records: Sequence[Record]) -> tuple[int, list[tuple[int, int]]]:
        """Writes a group that fits in the open segment. Returns its end and the (index, offset) of each entry."""
        segment = self._segments[-1]
        number, group = segment.number, segment.end
        offset = group
        parts: list[bytes] = []
        positions: list[tuple[int, int]] = []
        for record in records:
            data = encode(record, number, group)
            kind, raft_term, index, _ = record
            if kind >= FIRST_ENTRY_KIND:
                positions.append((index, offset))
                self._last = (index, raft_term)
            elif kind in _TRUNCATING:
                self._last = (index, raft_term)
            elif kind in self._carried:
                self._carried[kind] = record
            parts.append(data)
            offset += len(data)
        parts.append(_ZEROS[: page_end(offset) - offset])
        write_all(self._files, self._handle, b"".join(parts), group)
        return offset, positions

    def _mark_synced(self, end: int, positions: list[tuple[int, int]]) -> None:
        """Updates the segment end and the entry index after a group has been synced."""
        segment = self._segments[-1]
        segment.end = end
        self._synced_end.note(segment.number, end)
        self.synced_groups += 1
        note, number = self.entry_map.note, segment.number
        for index, offset in positions:
            note(index, number, offset)

    def _stop(self, error: Exception) -> None:
        """Marks the log as failed. A bug leaves the on-disk state as uncertain as a failed sync does."""
        if self.failed is not None:
            return
        if isinstance(error, OSError):
            failed = fatal_error(error, self._directory)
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
                _log.critical("the failure callback of the log raised an exception", exc_info=True)

    def _grow(self, until: int, chunk_bytes: int) -> None:
        """Zero-fills the file one step ahead of `until`, the end of what has been written."""
        size = max(until, min(self._size + GROW_BYTES, self._segment_bytes))
        write_zeros(self._files, self._handle, until, size, chunk_bytes)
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
        if self._segments[-1].end > self._header_end:
            self._begin_segment()

    def _recreate(self) -> None:
        """Later records go into a new segment, which the processes that have the deleted file open will find."""
        try:
            recreate_segment(self._files, self._handle, self._segments[-1])
        except OSError as error:  # not fatal, since that would keep the rows from being flushed
            _log.error("the deleted file %s cannot be written again: %s", self._segments[-1].path, error)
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
        path = self._directory / segment_name(number, index + 1)
        if self._released.reuse(path):
            handle = self._files.open(path, writable=True)
        else:
            handle = self.space.retry(lambda: self._files.open(path, writable=True, create=True))
        if self._handle >= 0:
            self._files.close(self._handle)
        self._handle, self._size = handle, self._files.size(handle)
        self._files.sync_directory(self._directory)
        head = SegmentHeader(self.log_id, time.time_ns() // 1_000_000, before.end if before else 0)
        first = Record(Kind.SEGMENT, raft_term, index, head.encode())
        segment = Segment(number, index + 1, path, 0)
        self.paths[number] = path
        self._segments.append(segment)
        self._write_synced([first, *filter(None, self._carried.values())])
        self._header_end = segment.end
        return segment

    def _free_space(self) -> None:
        """Frees space while the thread waits for it, by running early any release that is still queued."""
        self._released.stop_recycling()
        self._release(self._release_index)

    def _release(self, index: int) -> None:
        """Removes segments oldest first, syncing each removal before the next so that a crash leaves no gap."""
        self._released.trim()
        while len(self._segments) > 1 and self._segments[1].first_index <= index:
            segment = self._segments[0]
            self.entry_map.release_before(segment.number + 1)
            self._released.add(segment, has_usual_size=segment.end <= self._segment_bytes)
            del self._segments[0]
            del self.paths[segment.number]
            self._files.sync_directory(self._directory)
