"""deploy/haproxy.cfg in a network of its own, with a name server whose records change."""

import re
import socket
import sys
from contextlib import ExitStack, closing

import certifi
import pytest

from integration import ROOT
from integration.kit.faults.named_hosts import Namespace
from integration.kit.programs import running
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("haproxy", "networks")

NAME_SERVER = """
import pathlib, socket, sys
from twisted.names import dns
listener = socket.socket(type=socket.SOCK_DGRAM)
listener.bind(("127.0.0.1", 53))
(folder := pathlib.Path(sys.argv[1])).joinpath("listening").touch()
while True:
    packet, client = listener.recvfrom(4096)
    (request := dns.Message()).fromStr(packet)
    [query] = request.queries
    record = folder / str(query.name)
    reply = dns.Message(request.id, answer=1, recAv=1, rCode=dns.OK if record.is_symlink() else dns.ENAME)
    reply.queries = [query]
    if record.is_symlink() and query.type == dns.A:
        reply.answers = [dns.RRHeader(query.name.name, payload=dns.Record_A(str(record.readlink())))]
    listener.sendto(reply.toStr(), client)
"""


def test_balancer_starts_without_a_name_and_follows_its_addresses(tmp_path_factory):
    tmp_path = tmp_path_factory.mktemp("lb")  # a short path, for HAProxy's socket

    def publish(name, address):
        (tmp_path / "record").symlink_to(address)
        (tmp_path / "record").replace(tmp_path / f"{name}.example.org")

    def addresses():
        with socket.socket(socket.AF_UNIX) as admin:
            admin.connect(str(tmp_path / "admin.sock"))
            admin.sendall(b"show servers state\n")
            return dict(re.findall(r" (db\d) (\S+) ", admin.makefile().read()))

    settings = (ROOT / "deploy/haproxy.cfg").read_text().replace("/etc/rewinddb/ca.pem", certifi.where())
    (tmp_path / "haproxy.cfg").write_text(settings.replace("/run/haproxy", str(tmp_path)))
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    publish("db1", "127.0.0.11")
    publish("db2", "127.0.0.12")
    with ExitStack() as stack:
        network = stack.enter_context(closing(Namespace("unshare", "-rnm")))
        network.run('ip link set lo up; mount --bind "$1" /etc/resolv.conf', tmp_path / "resolv.conf")
        name_server = *network.inside, sys.executable, "-c", NAME_SERVER, tmp_path
        stack.enter_context(running(*name_server, is_ready=(tmp_path / "listening").exists))
        stack.enter_context(
            running(*network.inside, "haproxy", "-db", "-f", tmp_path / "haproxy.cfg", is_ready=addresses)
        )
        assert addresses() == {"db1": "127.0.0.11", "db2": "127.0.0.12", "db3": "-"}
        publish("db3", "127.0.0.13")
        publish("db1", "127.0.0.21")
        expected = {"db1": "127.0.0.21", "db2": "127.0.0.12", "db3": "127.0.0.13"}
        wait_until(lambda: addresses() == expected, "the new addresses")
