"""Errors in threads and servers fail a test: runs pytest on tests that have such errors."""

import re
import subprocess
import sys

from integration import DEADLINE_S, ROOT

SERVER = """
import signal, sys, traceback, uuid
signal.signal(signal.SIGTERM, lambda *_: sys.exit(3 if "unclean" in sys.argv else 0))
if "traceback" in sys.argv:
    try:
        1 / 0
    except ZeroDivisionError:
        traceback.print_exc()
print("Listening for client driver connections on port 1")
print('Server ready, "a"', uuid.uuid4())
while "exit" not in sys.argv:
    __import__("time").sleep(0.05)
"""
TESTS = f"""
import sys, threading
from integration.kit.waiting import wait_until
from integration.kit.server_watch import expect_exit, expect_traceback
from rewinddb.app.server_process import ServerProcess

def serve(*flags):
    return ServerProcess("data", *flags, command=[sys.executable, "-c", {SERVER!r}])

def test_requested_exits():
    serve().kill(), serve().stop(), serve("exit").wait()

def test_declared():
    expect_exit("code 0"), expect_traceback("ZeroDivisionError")
    server = serve("traceback", "exit")
    wait_until(lambda: not server.is_running)

def test_thread():
    thread = threading.Thread(target=lambda: 1 / 0)
    thread.start(), thread.join()

def test_traceback():
    expect_traceback("KeyError")
    serve("traceback").kill()

def test_unclean_stop():
    serve("unclean").stop()

def test_wait_until():
    with serve("exit"):
        wait_until(lambda: False, "nothing", deadline_s=1e6)

def test_after_failures():
    pass
"""


def test_background_errors_fail_their_test_and_end_its_waits(tmp_path):
    (tmp_path / "test_errors.py").write_text(TESTS)
    options = ["-c", "pyproject.toml", "-o", "addopts=", "-p", "no:twisted", "-p", "no:cacheprovider"]
    options += ["--basetemp", str(tmp_path / "temporary")]  # otherwise pytest deletes the files of earlier runs
    command = [sys.executable, "-m", "pytest", *options, "-p", "integration.conftest", str(tmp_path)]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE_S, check=False).stdout
    failed = set(re.findall(r"^(?:FAILED|ERROR) \S*::test_(\w+)", output, re.MULTILINE))
    assert failed == {"thread", "traceback", "unclean_stop", "wait_until"}, output
