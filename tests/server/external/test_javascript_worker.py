"""The JavaScript worker's wire protocol."""

import json
import socket
import subprocess
import sys

from rewinddb.server.external.javascript import WORKER
from tests.platforms import needs_linux

CALLS = 400


def framed(document: object) -> bytes:
    raw = json.dumps(document).encode()
    return len(raw).to_bytes(4, "big") + raw


@needs_linux("SOCK_SEQPACKET for local sockets")
def test_replies_are_batched() -> None:
    """Each write wakes the server. A SOCK_SEQPACKET socket preserves the boundaries between writes."""
    ours, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours, subprocess.Popen([sys.executable, "-I", str(WORKER)], stdin=subprocess.PIPE, stdout=its) as worker:
        its.close()
        ours.settimeout(60)
        assert ours.recv(1 << 20) == framed([])
        assert worker.stdin is not None
        worker.stdin.write(framed([1, "(function (n) { return n + 1; })", [[n] for n in range(CALLS)], 5000, 100]))
        worker.stdin.close()
        messages = list(iter(lambda: ours.recv(1 << 20), b""))
    assert b"".join(messages) == b"".join(framed(["value", str(n + 1)]) for n in range(CALLS))
    assert len(messages) < CALLS / 10
