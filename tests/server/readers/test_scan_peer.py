"""The protocol by which two processes run parts of each other's scans."""

import msgspec
from twisted.internet.task import Clock

from rewinddb.model.errors import NotLeader
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.readers.messages import ScanPartRequest, ScanPartResult
from rewinddb.server.readers.scan_peer import DECLINE_BACKOFF_S, IGNORED_QUERIES, ScanPeer, SpareCapacity

PART = ScanPartRequest(b"[]", "admin", 1.0, (3, 0), 0, (b"a", b"b"), 1)


class Pair:
    """Two peers. `query_count` is the number of queries from the remote peer's own clients."""

    def __init__(self):
        self.reactor = Clock()
        fibers = FiberPool(self.reactor, self.reactor.seconds)
        self.query_count = 0
        self.is_open = True
        self.here = ScanPeer(lambda message: self.carry(self.there, message), None, SpareCapacity(fibers, int), fibers)
        spare_capacity = SpareCapacity(fibers, lambda: self.query_count)
        self.there = ScanPeer(lambda message: self.carry(self.here, message), self.do, spare_capacity, fibers)
        self.began, self.ended, self.answers = [], [], []

    def carry(self, to, message):
        if self.is_open:
            body = msgspec.msgpack.decode(msgspec.msgpack.encode(message))
            self.reactor.callLater(0, to.handle_message, body)
        return self.is_open

    def do(self, part, fibers):
        self.began.append(part)
        if part.user == "behind":
            raise NotLeader("this reader is behind")
        try:
            fibers.sleep(1.0)
        finally:
            self.ended.append(part)
        return ScanPartResult(b"\x07", (b"aa", b"b"))

    def request_part(self, part=PART):
        return self.here.request_part(part, self.answers.append)

    def run_reactor(self, seconds=0.0):
        for _ in range(4):
            self.reactor.advance(0)
        self.reactor.advance(seconds)
        for _ in range(4):
            self.reactor.advance(0)


def test_peer_runs_a_part():
    pair = Pair()
    pair.request_part()
    pair.run_reactor()
    assert pair.began == [PART] and pair.answers == []
    pair.run_reactor(1.0)
    assert pair.answers == [ScanPartResult(b"\x07", (b"aa", b"b"))]


def test_busy_peer_declines():
    pair = Pair()
    pair.reactor.advance(1.0)
    pair.query_count = 1000
    pair.request_part()
    pair.run_reactor()
    assert pair.answers == [None] and pair.began == []
    assert not pair.here.is_free
    pair.reactor.advance(DECLINE_BACKOFF_S)
    assert pair.here.is_free
    pair.request_part()
    pair.run_reactor(1.0)
    assert pair.answers[1:] == [ScanPartResult(b"\x07", (b"aa", b"b"))]


def test_peer_declines_as_soon_as_it_becomes_busy():
    pair = Pair()
    for _ in range(1, 5):
        pair.request_part()
        pair.run_reactor(0.001)
        pair.query_count += 1
    assert pair.answers == [None] and len(pair.began) == IGNORED_QUERIES + 1


def test_lagging_reader_declines():
    pair = Pair()
    pair.request_part(msgspec.structs.replace(PART, user="behind"))
    pair.run_reactor()
    assert pair.answers == [None]


def test_stop_interrupts_a_part():
    pair = Pair()
    number = pair.request_part()
    pair.run_reactor()
    pair.here.stop(number)
    pair.run_reactor()
    assert pair.ended == [PART] and pair.answers == []


def test_lost_peer_fails_its_parts():
    pair = Pair()
    pair.request_part()
    pair.run_reactor()
    pair.here.lost()
    pair.there.lost()
    pair.run_reactor()
    assert pair.answers == [None] and pair.ended == [PART]
    pair.is_open = False
    assert pair.request_part() is None
