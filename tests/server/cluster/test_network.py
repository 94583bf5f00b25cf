"""The links between members on real sockets of uvloop, with and without TLS."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
import uvloop

from rewinddb.consensus.connections import CLOSED_BEFORE_HANDSHAKE, PEER_TLS_MISSING
from rewinddb.consensus.link_protocol import LinkIdentity, LinkLimits
from rewinddb.model.listen_address import ListenAddress
from rewinddb.server.cluster.links import ClusterLinks
from rewinddb.server.cluster.network import LoopNetwork
from rewinddb.server.host.loop_timers import LoopTimers
from rewinddb.server.host.tls import FileCertificate
from tests import pem
from tests.consensus.peer_kit import Ear


class Pair:
    """Member 1 dials member 2. Equal names stand for the same certificate, and None for no TLS."""

    def __init__(self, folder):
        self.loop, self.folder, self.links, self.received = uvloop.new_event_loop(), folder, [], []

    def open(self, *names, host="127.0.0.1"):
        timers, ear = LoopTimers(self.loop), Ear()
        files = {name: list(map(str, pem.make(self.folder, name))) for name in set(names) if name}
        self.dialer, self.listener = self.links = [
            ClusterLinks(
                LinkIdentity("town", number, f"server-{number}", b"secret"),
                lambda: ear,
                reactor=LoopNetwork(timers),
                tls=name and FileCertificate(*files[name], files[name][0]),
                admit=lambda *_: "",
                on_query=lambda _, payload: self.received.append(payload),
                limits=LinkLimits(buffer_bytes=4 << 20),
            )
            for number, name in enumerate(names, 1)
        ]
        port = self.listener.listen_on_cluster_port([ListenAddress("127.0.0.1")], 0, None, timers, None)
        self.dialer.set_members({2: (host, port)})
        self.dialer.start()
        (self.status,) = self.dialer.status()
        self.run_until(lambda: self.status.is_up or self.status.problem)

    def run_until(self, condition):
        async def wait():
            while not condition():
                iterated = self.loop.create_future()
                self.loop.call_soon(iterated.set_result, None)
                await iterated

        with ThreadPoolExecutor(1) as thread:  # the reactor's loop may be running in this one
            thread.submit(self.loop.run_until_complete, asyncio.wait_for(wait(), 30)).result()

    def wires(self):
        return self.dialer._links[2].connection.transport._wire, self.listener.incoming[1].transport._wire


@pytest.fixture
def pair(tmp_path):
    yield (made := Pair(tmp_path))
    for links in made.links:
        links.stop()
    made.run_until(lambda: not made.listener.incoming and not made.status.is_up)
    made.loop.close()


@pytest.mark.parametrize("name", [None, "member"])
def test_member_that_stops_reading_costs_bounded_memory_and_loses_nothing_accepted(pair, name):
    pair.open(name, name, host="localhost")
    sending, receiving = pair.wires()
    receiving.pause_reading()
    sent = []

    def is_full():
        sent.append(bytes([len(sent) % 256]) * (300_000 if len(sent) % 2 else 1000))
        return not pair.dialer.send_query(2, sent[-1])

    pair.run_until(is_full)
    assert sending.get_write_buffer_size() < 300_000
    receiving.resume_reading()
    pair.run_until(lambda: len(pair.received) == len(sent) - 1)
    assert pair.received == sent[:-1]


def test_sockets_disable_nagle(pair):
    """Nagle's algorithm would add 40 ms to a write."""
    pair.open("member", "member")
    assert all(
        wire.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY) for wire in pair.wires()
    )


@pytest.mark.parametrize(
    ("names", "problems"),
    [
        (("member", "stranger"), ("certificate verify failed",)),
        (("member", None), (PEER_TLS_MISSING,)),
        ((None, "member"), (CLOSED_BEFORE_HANDSHAKE, "the peer uses TLS")),  # not every OpenSSL sends an alert
    ],
)
def test_mismatch_is_refused_with_its_reason(pair, names, problems):
    pair.open(*names)
    assert any(problem in pair.status.problem for problem in problems), pair.status.problem
    assert not pair.listener.incoming


def test_link_keeps_dialing_a_member_that_has_stopped(pair):
    pair.open("member", "member")
    pair.listener.stop()
    pair.run_until(lambda: "refused" in pair.status.problem)
    assert not pair.dialer.send_query(2, b"query")
