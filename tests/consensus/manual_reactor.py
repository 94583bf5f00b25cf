"""A reactor that the test advances by hand, and Raft members with in-memory disks and links.

Time passes only when the test advances it. Calls from other threads are awaited without sleeping.
"""

import heapq
from collections import deque
from itertools import count
from queue import Empty, SimpleQueue

from twisted.internet.defer import fail, succeed

from rewinddb.consensus.core import RaftConfig
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState
from rewinddb.consensus.node import Node
from rewinddb.model.errors import Overloaded
from tests.wal.lossy_disk import FOLDER, LossyDisk

SEGMENT_BYTES = 4000


class DelayedCall:
    def __init__(self, call):
        self.call = call

    def active(self):
        return self.call is not None

    def cancel(self):
        self.call = None


class ManualReactor:
    """Implements `consensus.ports.Reactor`, and `soon` and `in_thread` of the node."""

    def __init__(self):
        self.now = 1e6  # a machine with a long uptime
        self._order = count()
        self._later = []
        self._soon = deque()
        self._posted = SimpleQueue()
        self.members = []
        self.taken = 0

    def seconds(self):
        return self.now

    def callLater(self, delay, call, *args):
        later = DelayedCall(lambda: call(*args))
        heapq.heappush(self._later, (self.now + delay, next(self._order), later))
        return later

    def callFromThread(self, call, *args):
        self._posted.put(lambda: call(*args))

    def soon(self, call):
        self._soon.append(call)

    def in_thread(self, call):
        try:
            return succeed(call())
        except Exception as error:
            return fail(error)

    def iterate(self):
        """Runs one iteration. Returns whether anything was due."""
        self.taken += 1
        due = list(self._soon)
        self._soon.clear()
        while not self._posted.empty():
            due.append(self._posted.get())
        for call in due:
            call()
        return bool(due)

    def until(self, condition):
        """Iterates until `condition()` holds, without advancing time."""
        while not condition():
            if not self.iterate():
                self._wait()

    def settle(self):
        """Iterates until nothing is due and no member waits for its disk."""
        while self.iterate() or any(member.waits_for_disk for member in self.members):
            if not self._soon and self._posted.empty() and any(member.waits_for_disk for member in self.members):
                self._wait()

    def end(self):
        """Stops all members and closes their logs, even after a failure."""
        ended = [member.node.stop(drain_s=0.0) for member in self.members]
        self.settle()
        assert all(each.called for each in ended)

    def _wait(self):
        try:
            self._posted.get(timeout=60)()
        except Empty:
            raise AssertionError("nothing happens any more") from None

    def advance(self, seconds):
        """Advances time and runs everything that becomes due."""
        self.settle()
        end = self.now + seconds
        while self._later and self._later[0][0] <= end:
            self.now, _, later = heapq.heappop(self._later)
            if later.active():
                call, later.call = later.call, None
                call()
            self.settle()
        self.now = end


def cached_indexes(store, disk):
    """The log indexes that `store` serves without reading from `disk`."""
    cached = []
    for index in range(store.first_index(), store.last_index() + 1):
        read_calls = disk.read_calls
        store.entries(index, index + 1, 1)
        if disk.read_calls == read_calls:
            cached.append(index)
    return cached


class Machine:
    """A state machine that records its payloads. `durable` is the state that survives a crash."""

    def __init__(self, durable=(0, ())):
        self.applied_index, self.payloads = durable[0], list(durable[1])
        self.durable = durable
        self.stalls = 0
        self.error = None
        self.calls = 0

    def apply(self, entries):
        if self.error is not None:
            raise self.error
        if self.stalls:
            self.stalls -= 1
            raise Overloaded("the engine stalls")
        self.calls += 1
        for log_index, payload in entries:
            assert log_index == self.applied_index + 1
            self.applied_index = log_index
            if payload:
                self.payloads.append(payload)

    def flush(self):
        self.durable = (self.applied_index, tuple(self.payloads))
        return self.applied_index


class Links:
    """Delivers messages between `members`, except for those in `cut`."""

    def __init__(self, reactor):
        self.reactor = reactor
        self.members = {}
        self.cut = set()

    def send(self, messages):
        for message in messages:
            if not {message.to, message.sender} & self.cut:
                self.reactor.soon(lambda message=message: self._deliver(message))

    def _deliver(self, message):
        member = self.members.get(message.to)
        if member is not None and message.to not in self.cut:
            member.node.on_message(message)


class Member:
    """A node with its disk and state machine. `crash` followed by `begin` restarts it."""

    def __init__(self, reactor, member_id=1, voters=(1,), links=None, disk=None, starts=True, **options):
        self.reactor, self.id, self.links, self.options = reactor, member_id, links, options
        self.disk = disk or LossyDisk()
        self.starts = starts
        self.machine = Machine()
        self.fatal, self.leadership = [], []
        reactor.members.append(self)
        if links is not None:
            links.members[member_id] = self
        self.begin(voters)

    @property
    def waits_for_disk(self):
        return self.node.failed is None and self.node._is_running and bool(self.node._pending)

    def begin(self, voters=()):
        self.machine = Machine(self.machine.durable)
        self.store = LogStore(FOLDER, self.machine.applied_index, files=self.disk, segment_bytes=SEGMENT_BYTES)
        if voters:
            self.store.bootstrap(ConfState(voters=tuple(voters)))
        self.node = Node(
            RaftConfig(self.id),
            self.store,
            self.machine,
            self.links,
            reactor=self.reactor,
            soon=self.reactor.soon,
            in_thread=self.reactor.in_thread,
            **self.options,
        )
        self.node.on_fatal = self.fatal.append
        self.node.on_leadership = self.leadership.append
        if self.starts:
            self.node.start()

    def crash(self, rng):
        """Simulates a power loss: only synced and flushed data survives."""
        self.node.on_fatal = None
        self.node.fail(AssertionError("the power is gone"))
        self.store._writer.close()
        self.disk = self.disk.after_power_loss(rng)
