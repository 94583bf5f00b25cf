"""Requests for the statistics of other members."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from twisted.internet.task import Clock

from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.monitoring.member_rpc import RPC_TIMEOUT_S, MemberRpc


class Item:
    fiber: Any = None


class ThreeMembers:
    """Members 1 to 3 on the servers a to c. Messages wait until they are delivered; member 1 is the caller."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.pool = FiberPool(self.clock, self.clock.seconds)
        self.wire: list[tuple[int, int, bytes]] = []
        self.unlinked: set[int] = set()
        self.ends = {me: MemberLinks(self, me) for me in (1, 2, 3)}
        self.inquiries = {me: MemberRpc(end) for me, end in self.ends.items()}
        for me in (1, 2, 3):
            self.inquiries[me].publish("names", lambda about, me=me: {about: f"of {me}"})

    def deliver(self, silent: int = 0) -> None:
        while self.wire:
            sender, receiver, message = self.wire.pop(0)
            if receiver != silent:
                self.ends[receiver].hearers[message[:2]](sender, message)

    def call(self, subject: str, *server_ids: str) -> list[Any]:
        """Returns a list that receives the results."""
        out: list[Any] = []
        env = SimpleNamespace(fibers=self.pool)

        def work(item: Item) -> Any:
            return self.inquiries[1].call(env, subject, "x", server_ids)

        self.pool.run(work, Item(), lambda item, results, error: out.append(results if error is None else error))
        return out


class MemberLinks:
    """One member's links."""

    def __init__(self, three: ThreeMembers, me: int) -> None:
        self._three = three
        self._me = me
        self.members = {member: SimpleNamespace(server_id=name) for member, name in ((1, "a"), (2, "b"), (3, "c"))}
        self.hearers: dict[bytes, Callable[[int, bytes], None]] = {}

    def send(self, member: int, message: bytes) -> bool:
        if member in self._three.unlinked:
            return False
        self._three.wire.append((self._me, member, message))
        return True

    def add_handler(self, kind: bytes, hear: Callable[[int, bytes], None]) -> None:
        self.hearers[kind] = hear


def test_all_called_members_respond() -> None:
    three = ThreeMembers()
    out = three.call("names", "b", "c")
    assert not out
    three.deliver()
    assert out == [{"b": {"x": "of 2"}, "c": {"x": "of 3"}}]
    assert three.call("names") == [{}]
    assert not three.wire


def test_silent_member_is_omitted_after_timeout() -> None:
    three = ThreeMembers()
    out = three.call("names", "b", "c")
    three.deliver(silent=3)
    assert not out
    three.clock.advance(RPC_TIMEOUT_S)
    assert out == [{"b": {"x": "of 2"}}]
    late = three.call("names", "b")
    MemberLinks(three, 3).send(1, b"\xc1T\x92\x01\xa1x")  # a late response to the first request
    three.deliver()
    assert late == [{"b": {"x": "of 2"}}]


def test_unreachable_member_is_not_awaited() -> None:
    three = ThreeMembers()
    three.unlinked = {2, 3}
    assert three.call("names", "b", "c") == [{}]


def test_unknown_subject_gets_no_response() -> None:
    three = ThreeMembers()
    out = three.call("weather", "b")
    three.deliver()
    three.clock.advance(RPC_TIMEOUT_S)
    assert out == [{}]
