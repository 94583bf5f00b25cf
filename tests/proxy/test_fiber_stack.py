"""A fiber may use sockets, wherever it was started and resumed. The failure is a crash, so it runs in a process."""

import subprocess
import sys

import pytest

PROGRAM = """
import operator, socket, types, uvloop
from rewinddb.proxy.fibers import FiberPool

loop, (ours, theirs), waiting = uvloop.new_event_loop(), socket.socketpair(), []
pool = FiberPool(types.SimpleNamespace(callLater=loop.call_later))

def use_socket(depth):
    loop.add_writer(theirs, print)
    loop.remove_writer(theirs)
    return depth if depth == 100 else operator.call(use_socket, depth + 1)

def work():
    theirs.send(b"x")
    pool.wait_for(waiting.append)
    print(use_socket(0))
    loop.stop()

loop.add_reader(ours, lambda: ours.recv(1) and waiting[0]())
loop.call_later(0.001, pool.run_task, work)
loop.run_forever()
"""


@pytest.mark.slow
def test_fiber_from_a_timer_can_use_sockets_when_a_socket_event_resumes_it():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (0, "100\n", "")
