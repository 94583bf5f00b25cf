"""A reader applies the server's log and switches checkpoints without repeating changes."""

import threading
from itertools import count

import pytest

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import Entry, EntryKind
from rewinddb.model.errors import NoSpace, Overloaded, RewindError
from rewinddb.model.log.effect import encode
from rewinddb.server.readers.log_follower import LogFollower
from rewinddb.storage.engine import WriteSet, scan
from rewinddb.storage.machine import Machine
from rewinddb.wal.log_tail import EntriesGone
from tests.memory_engine import MemoryEngine
from tests.state_hash import state_hash
from tests.storage.storage_log import NEW_DATABASE, index_function, new_table, put


class Server:
    """Writes a log, and applies it."""

    def __init__(self, folder):
        self.store = LogStore(folder, segment_bytes=1 << 20)
        self.machine = Machine(MemoryEngine(), index_function)
        self.write([NEW_DATABASE, new_table(1)])

    def write(self, effects, kind=EntryKind.NORMAL):
        index, synced = self.store.last_index() + 1, threading.Event()
        payload = encode(effects, 1000) if effects else b""
        self.store.append([Entry(index, 1, kind, payload)], None, synced.set)
        assert synced.wait(60)
        self.store.mark_synced()
        self.machine.apply([(index, payload)])
        return index

    def put(self, key, number, size=0):
        return self.write([put(1, key, n=number, text="x" * size)])

    def checkpoint(self):
        """A copy of the applied state."""
        engine, copied = MemoryEngine(), WriteSet()
        for key, value in scan(self.machine.engine, b"", b"\xff" * 9):
            copied.put(key, value)
        engine.write(copied, self.machine.applied_index)
        return engine


@pytest.fixture
def server(tmp_path):
    made = Server(tmp_path)
    yield made
    made.store.close()


def follow(server):
    machine = Machine(MemoryEngine(), index_function)
    reported = []
    machine.watched.add(1)
    machine.on_changes = lambda index, time_ms, changes: reported.append(index)
    return LogFollower(machine, server.store.directory, (0, server.store.term_runs(0, 1 << 40))), machine, reported


def test_applies_up_to_the_requested_index(server):
    second = server.put(b"a", 1)
    server.write([], EntryKind.CONF_CHANGE)
    last = server.put(b"a", 2)
    follower, machine, reported = follow(server)
    assert follower.follow(second)
    assert (follower.applied_index, reported) == (second, [second])
    assert follower.follow(last)
    assert state_hash(machine.store) == state_hash(server.machine.store)
    assert reported == [second, last]
    follower.close()


class SmallEngine(MemoryEngine):
    """On a disk that may be full."""

    is_full = False

    def write(self, changes, applied_index):
        if self.is_full:
            raise NoSpace("No space left on device")
        super().write(changes, applied_index)


def test_resumes_after_a_full_disk(server):
    last = server.put(b"a", 1)
    engine = SmallEngine()
    machine = Machine(engine, index_function)
    follower = LogFollower(machine, server.store.directory, (0, server.store.term_runs(0, 1 << 40)))
    engine.is_full = True
    assert not follower.follow(last)
    assert not follower.follow(last)
    last = server.put(b"b", 2)
    engine.is_full = False
    assert follower.follow(last)
    assert state_hash(machine.store) == state_hash(server.machine.store)
    follower.close()


def test_applies_in_bounded_steps(server):
    last = [server.put(b"%d" % number, number, 1000) for number in range(40)][-1]
    follower, machine, reported = follow(server)
    steps = 1
    while not follower.follow(last, 5000):
        steps += 1
    assert steps > 5 and len(reported) == 40
    assert machine.store.count(1) == 40
    follower.close()


@pytest.mark.parametrize("is_ahead", [True, False])
def test_checkpoint_switch_repeats_no_changes(server, is_ahead):
    first = server.put(b"a", 1)
    follower, machine, reported = follow(server)
    follower.follow(first)
    follower.begin_switch()
    second = server.put(b"a", 2)
    engine = server.checkpoint()
    third = server.put(b"a", 3)
    if is_ahead:
        follower.follow(third)
    old = follower.switch(engine, is_gap=False)
    assert old is not engine and machine.engine is engine
    follower.follow(third)
    assert reported == [first, second, third]
    assert state_hash(machine.store) == state_hash(server.machine.store)
    follower.close()


def test_log_gap_is_resolved_by_a_new_checkpoint(server):
    follower, machine, reported = follow(server)
    first = server.put(b"a", 1)
    follower.follow(first)
    for number in range(40):
        last = server.put(b"%d" % number, number, 100_000)
    server.store.release_before(last)
    assert server.store.first_index() > first + 1
    server.store.close()  # by now the files are gone
    server.store = LogStore(server.store.directory, last)
    with pytest.raises(EntriesGone):
        while not follower.follow(last):
            pass
    follower.begin_switch()
    follower.switch(server.checkpoint(), is_gap=True)
    assert follower.follow(last)
    assert state_hash(machine.store) == state_hash(server.machine.store)
    assert reported == sorted(set(reported)) and reported[-1] < last
    follower.close()


def test_switch_that_makes_no_progress_fails(server):
    machine = Machine(MemoryEngine(), index_function)

    def refuse(entries):
        raise Overloaded("The storage engine is stalled.")

    machine.apply = refuse
    follower = LogFollower(machine, server.store.directory, (1, [(1, 1)]), count().__next__)
    with pytest.raises(RewindError, match="entry 1 was not applied"):
        follower.switch(server.checkpoint(), is_gap=False)
