"""The channel to a branch's process."""

import os
import socket
from multiprocessing import Pipe

from rewinddb.branches.process import receive_socket, send_socket


def test_socket_passes_over_a_non_blocking_channel_without_a_reply():
    (ours, theirs), (kept, passed) = Pipe(), socket.socketpair()
    with ours, theirs, kept, passed:
        for end in (ours, theirs):
            os.set_blocking(end.fileno(), False)
        send_socket(ours, passed)
        ours.send("next")
        with receive_socket(theirs) as received:
            received.send(b"x")
        assert (kept.recv(1), theirs.recv(), ours.poll()) == (b"x", "next", False)
        ours.close()
        assert receive_socket(theirs) is None
