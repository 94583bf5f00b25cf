"""An in-memory reactor with a manual clock, whose connections can be slowed, cut or corrupted."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from twisted.internet.error import ConnectionAborted, ConnectionDone
from twisted.internet.task import Clock, LoopingCall
from twisted.python import failure

from rewinddb.consensus.peers import IncomingFactory, PeerLinks

Failure: Any = failure.Failure


class Pipe:
    """The transport for one end of a connection."""

    def __init__(self, wires: MemoryNetwork) -> None:
        self._wires = wires
        self.other: Pipe
        self.protocol: Any = None
        self.producer: Any = None
        self.is_open = True
        self.buffer = b""
        self.bend: Callable[[bytes], bytes] = lambda data: data
        """Transforms bytes in flight."""

    def write(self, data: bytes) -> None:
        if self.is_open:
            self.buffer += data
            if len(self.buffer) > self._wires.buffer_bytes and self.producer is not None:
                self.producer.pauseProducing()
            self._wires.callLater(0, self._pass_on)

    def _pass_on(self) -> None:
        if not self.buffer or self._wires.is_stuck or not self.other.is_open:
            return
        part, self.buffer = self.buffer[: self._wires.part_bytes], self.buffer[self._wires.part_bytes :]
        self.other.protocol.dataReceived(self.bend(part))
        if self.buffer:
            self._wires.callLater(0, self._pass_on)
        elif self.is_open and self.producer is not None:
            self.producer.resumeProducing()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self.producer = producer

    def getPeer(self) -> SimpleNamespace:
        return SimpleNamespace(host="192.0.2.1")

    def loseConnection(self) -> None:
        """Closes after all data is written."""
        if self.is_open and self.buffer and not self._wires.is_stuck:
            self._wires.callLater(0, self.loseConnection)
        else:
            self._close(ConnectionDone())

    def abortConnection(self) -> None:
        self._close(ConnectionAborted())

    def _close(self, reason: Exception) -> None:
        for end in (self, self.other):
            if end.is_open:
                end.is_open = False
                end.protocol.connected = 0
                self._wires.callLater(0, end.protocol.connectionLost, Failure(reason))


class MemoryNetwork(Clock):
    """The reactor subset used by links. `let_pass` runs everything that is due."""

    def __init__(self) -> None:
        super().__init__()
        self.rightNow = 1e6  # a machine with a long uptime
        self.ports: dict[int, Any] = {}
        self.pipes: list[tuple[Pipe, Pipe]] = []
        self.part_bytes = 1 << 16
        self.buffer_bytes = 1 << 16
        self.is_stuck = False

    def repeat(self, interval_s: float, call: Callable[[], object]) -> SimpleNamespace:
        calls = LoopingCall(call)
        calls.clock = self
        calls.start(interval_s, now=False)
        return SimpleNamespace(active=lambda: calls.running, cancel=calls.stop)

    def listen(self, port: int, links: PeerLinks) -> None:
        self.ports[port] = IncomingFactory(links)

    def connect(self, host: str, port: int, dialer: Any, tls: Any, timeout_s: float) -> SimpleNamespace:
        call = self.callLater(0, self._connect, port, dialer)
        return SimpleNamespace(cancel=lambda: call.active() and call.cancel())

    def _connect(self, port: int, factory: Any) -> None:
        if port not in self.ports:
            factory.on_connect_failed("Connection refused")
            return
        caller, called = Pipe(self), Pipe(self)
        caller.other, called.other = called, caller
        self.pipes.append((caller, called))
        for pipe, maker in ((called, self.ports[port]), (caller, factory)):
            pipe.protocol = maker.buildProtocol(None)
        for pipe in (called, caller):
            pipe.protocol.makeConnection(pipe)

    def let_pass(self, seconds: float = 0.0, step: float = 0.05) -> None:
        self._iterate()
        while seconds > 0:
            self.advance(min(step, seconds))
            seconds -= step
            self._iterate()

    def _iterate(self) -> None:
        for _ in range(10_000):
            calls: list[Any] = list(self.getDelayedCalls())
            if not any(call.getTime() <= self.seconds() for call in calls):
                return
            self.advance(0)
        raise AssertionError("the wires never come to rest")
