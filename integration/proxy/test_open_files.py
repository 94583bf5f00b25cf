"""When connections exhaust the file descriptors, the server keeps running, refuses more and names the limit."""

import os
import resource
import socket
import threading
import time
from contextlib import ExitStack, suppress

import psutil
import pytest
from rethinkdb import errors, r

from integration.kit.raw_driver import LOG_IN
from integration.kit.readers import DEADLINE_S, PROCESSES, readers_of
from integration.kit.vaults import add_vault, done
from integration.kit.waiting import wait_until
from rewinddb.operating_system.open_files import ENGINE_SHARE, RESERVED
from rewinddb.server.readers.placement import INITIAL_QUERIES
from tests import pem

pytestmark = pytest.mark.not_deployed("it limits the open files of one server")


def port_of(server, kind):
    return next(int(line.split()[-1]) for line in server.lines if f"{kind} connections on port" in line)


def flood(port, count, over):
    """Holds as many idle connections as the server accepts, until the test ends."""
    held = []
    while not over.wait(0.2):
        while len(held) < count:
            try:
                held.append(socket.create_connection(("127.0.0.1", port), 10))
                held[-1].sendall(LOG_IN[:8])
            except OSError:
                break
        for idle in held[: count // 4]:
            idle.close()
        del held[: count // 4]
    for idle in held:
        idle.close()


@pytest.mark.parametrize("flags", [(), ("--readers", "1")], ids=["alone", "with a reader"])
@pytest.mark.parametrize("limit", [128, 256])
def test_connections_cannot_exhaust_file_descriptors(start, tmp_path, limit, flags):
    server = start(
        *("--cache-bytes", "30000000", *flags),
        limit=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit)),
    )
    conn = server.connect()
    r.table_create("t").run(conn)
    add_vault(conn, (tmp_path / "vault").as_uri())
    over = threading.Event()
    ports = [port_of(server, kind) for kind in ("intracluster", "client driver", "administrative HTTP")]
    crowds = [threading.Thread(target=flood, args=(port, limit, over)) for port in ports]
    for crowd in crowds:
        crowd.start()
    try:
        time.sleep(0.5)
        rows = 0
        for _ in range(40):
            rows += r.table("t").insert([{"text": os.urandom(20_000).hex()} for _ in range(15)]).run(conn)["inserted"]
        done(conn)
        assert r.table("t").count().run(conn) == rows == 600
        with pytest.raises((errors.ReqlDriverError, OSError)):
            for _ in range(limit):
                crowds.append(server.connect())
    finally:
        over.set()
        for crowd in crowds[: len(ports)]:
            crowd.join()
    assert f"this process may have {limit} open files" in server.output
    assert server.is_running
    for conn in crowds[len(ports) :]:
        conn.close()
    wait_until(server.connect, "a new connection once the server has noticed the closed ones").close()


def test_bursts_of_http_connections_stay_within_the_descriptor_budget(start):
    server = start(limit=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128)))
    address, process = ("127.0.0.1", port_of(server, "administrative HTTP")), psutil.Process(server.pid)
    with ExitStack() as held:
        for _ in range(4):
            process.suspend()  # so that it accepts the whole burst in one event loop iteration
            for _ in range(40):
                held.enter_context(socket.create_connection(address, 10))
            process.resume()
            time.sleep(0.5)
        assert process.num_fds() <= 128 - 128 // ENGINE_SHARE - RESERVED


def connect_until_refused(server, held, options):
    connections = []
    with suppress(errors.ReqlDriverError):
        while True:
            connections.append(held.enter_context(server.connect(**options)))
    return connections


@pytest.mark.own_placement
@pytest.mark.parametrize("uses_tls", [False, True], ids=["plain", "TLS"])
def test_connections_that_leave_readers_stay_within_the_descriptor_budget(start, tmp_path, uses_tls):
    flags, options = ["--readers", "4"], {}
    if uses_tls:
        certificate_file, key_file = pem.make(tmp_path)
        config = tmp_path / "tls.yaml"
        config.write_text(f"driver: {{tls: {{certificate_file: {certificate_file}, key_file: {key_file}}}}}")
        flags += ["--config", str(config)]
        options = {"ssl": {"ca_certs": str(certificate_file)}}
    server = start(*flags, limit=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256)))
    with server.connect(**options) as conn, ExitStack() as held:
        r.table_create("t").run(conn)
        wait_until(lambda: len(readers_of(conn)) == 4, "the readers", DEADLINE_S)
        connections = connect_until_refused(server, held, options)
        for _ in range(INITIAL_QUERIES + 2):  # readers pass connections that only write to the server
            for connection in connections:
                assert r.table("t").insert({}).run(connection, durability="soft")["inserted"] == 1
        descriptors = [psutil.Process(row["pid"]).num_fds() for row in PROCESSES.run(conn)]
        assert len(descriptors) == 5
        assert max(descriptors) <= 256 - 256 // ENGINE_SHARE
        assert len(connections) > 256 // 2  # more than one process admits
