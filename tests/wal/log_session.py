"""A test session of a log, from opening to a close or crash, and a model of its contents.

Every step waits for the writer, so failures are reproducible.
"""

from queue import SimpleQueue

from rewinddb.model.errors import RewindError
from rewinddb.wal.reader import EntryReader, open_log
from rewinddb.wal.record import FIRST_ENTRY_KIND, Kind, Record
from rewinddb.wal.writer import LogWriter
from tests.wal.lossy_disk import FOLDER

SEGMENT_BYTES = 6000
ANSWERED = object()


class ManualSyncer:
    """Asynchronous syncs that complete on demand. The test acts as the event loop and runs `calls`."""

    is_completion_thread = True

    def __init__(self, files):
        self.files = files
        self.in_flight = None
        self.has_room = True
        self.started = 0
        self.calls = SimpleQueue()
        self.soon = self.calls.put

    def begin(self, handle, ended):
        assert self.in_flight is None
        if not self.has_room:
            return False
        self.started += 1
        self.in_flight = handle, ended
        return True

    def wait(self):
        while self.in_flight is not None:
            (handle, ended), self.in_flight = self.in_flight, None
            try:
                self.files.datasync(handle)
            except OSError as error:
                ended(error)
            else:
                ended(None)


class Nobody:
    """Stands in for the syncer when the thread does all syncs."""

    def __init__(self):
        self.calls = SimpleQueue()

    def wait(self):
        pass


def state_after(state, record):
    """The state after one more record. A state is the first index and (raft_term, payload) by index."""
    first_index, entries = state
    if record.kind == Kind.RESTART:
        return record.log_index + 1, {}
    if record.kind == Kind.TRUNCATE:
        return first_index, {index: entry for index, entry in entries.items() if index <= record.log_index}
    if record.kind >= FIRST_ENTRY_KIND:
        return first_index, {**entries, record.log_index: (record.raft_term, record.payload)}
    return state


class LogSession:
    has_kernel = False  # set by the fixture `whoever_syncs`

    def __init__(self, files, segment_bytes=SEGMENT_BYTES, has_kernel=None):
        self.files = files
        if has_kernel is not None:
            self.has_kernel = has_kernel
        self.kernel = ManualSyncer(files) if self.has_kernel else Nobody()
        self.opened = open_log(FOLDER, files)
        log_state = self.opened.log_state
        self.last = (log_state.last_index, log_state.last_term)
        self.first_index = log_state.first_index
        self.entries = {
            record.log_index: (record.raft_term, record.payload)
            for record in self.read(log_state.first_index, log_state.last_index + 1)
        }
        self.failures = []
        self.writer = LogWriter(
            self.opened,
            files=files,
            segment_bytes=segment_bytes,
            max_spares=2,
            syncs=self.kernel if self.has_kernel else None,
            on_failure=self._failed,
        )
        self.writer.start()

    def _failed(self, error):
        self.failures.append(error)
        self.kernel.calls.put(ANSWERED)

    def read(self, low, high, max_bytes=1 << 40):
        paths = {segment.number: segment.path for segment in self.opened.segments}
        return EntryReader(self.opened.log_state.map, paths, self.files).read(low, high, max_bytes)

    def append(self, records):
        """Whether `records` were acknowledged."""
        try:
            self.writer.append(records, lambda: self.kernel.calls.put(ANSWERED))
        except RewindError:
            return False
        self.kernel.wait()
        while (call := self.kernel.calls.get(timeout=60)) is not ANSWERED:
            call()
            self.kernel.wait()
        if self.failures:
            return False
        for record in records:
            self.first_index, self.entries = state_after((self.first_index, self.entries), record)
        return True

    def settle(self):
        """Waits until the writer is idle."""
        return self.append([Record(Kind.HARD_STATE, 1, 0, bytes(8))])

    def end(self):
        self.writer.close()
        return self.failures
