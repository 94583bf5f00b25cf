"""A pytest plugin that fails a test if one of its servers logs a traceback or exits unexpectedly.

It watches every `ServerProcess`, whichever fixture or helper starts it. An exit is expected if the test caused it with
`kill` or `stop`, collects it with `wait`, or gets it as `StartupFailed`. A test declares anything else beforehand:

    expect_exit("removed from its cluster")
    expect_traceback("Input/output error")
"""

import re
import signal
import time
from contextlib import suppress

import psutil
import pytest

from rewinddb.app.server_process import DEADLINE_S, ServerProcess
from tests.cpu_report import count_orphans

TRACEBACK = "Traceback (most recent call last)"
_LOG_RECORD = re.compile(r"\d{4}-\d\d-\d\d|\{")
_LAST_LINES = 60

_watches = {}  # by server
_expected_exits, _expected_tracebacks = [], []


def expect_exit(pattern):
    """In this test, servers may exit if the regular expression matches their last lines or "exited with code N"."""
    _expected_exits.append(pattern)


def expect_traceback(pattern):
    """In this test, servers may log tracebacks that the regular expression matches, or whose log message it matches."""
    _expected_tracebacks.append(pattern)


def running_servers():
    return [server for server in _watches if server.is_running]


def poll_pause(seconds):
    """Sleeps between two polls. Fails if a server has exited unexpectedly, since the wait would then be in vain."""
    for watch in list(_watches.values()):
        if problems := watch.unexpected_exit():
            raise AssertionError(problems[0])
    time.sleep(seconds)


def tracebacks(lines):
    """The tracebacks in a server's output, each with its log message and its chained exceptions."""
    found, end = [], 0
    for at, line in enumerate(lines):
        if at >= end and TRACEBACK in line:
            end = next((n for n in range(at + 1, len(lines)) if _LOG_RECORD.match(lines[n])), len(lines))
            found.append("\n".join(lines[at if _LOG_RECORD.match(line) else max(at - 1, 0) : end]))
    return found


def _undeclared(problems, patterns):
    return [text for text in problems if not any(re.search(pattern, text) for pattern in patterns)]


class _Watch:
    """expected_codes: the exit codes that the test has asked for, or None while it sees the code itself."""

    def __init__(self, server):
        self.server = server
        self.expected_codes = None
        self._checked_lines = 0

    def expect(self, *codes):
        if self.expected_codes is not None and self.server.is_running:
            self.expected_codes.update(codes)

    def unexpected_exit(self):
        code, expected = self.server._process.poll(), self.expected_codes
        if code is None or expected is None or code in expected:
            return []
        self.server._reader.join(1)  # its children may keep the pipe open
        heading = f"The server of {self.server.data_dir} exited with code {code}:"
        return _undeclared(["\n".join([heading, *self.server.lines[-_LAST_LINES:]])], _expected_exits)

    def new_tracebacks(self):
        if not self.server.is_running:
            self.server._reader.join(1)
        lines = self.server.lines[self._checked_lines :]
        self._checked_lines += len(lines)
        found = _undeclared(tracebacks(lines), _expected_tracebacks)
        return [f"The server of {self.server.data_dir} logged a traceback:\n{text}" for text in found[:3]]


def _count_descendants(pid):
    with suppress(psutil.NoSuchProcess):
        for child in psutil.Process(pid).children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                count_orphans(sum(child.cpu_times()[:4]))  # its own, and that of the children that it has reaped


@pytest.fixture(scope="session", autouse=True)
def watch_servers(pytestconfig):
    """Wraps the class itself, so that no test can start a server that is not watched."""
    plain = dict(vars(ServerProcess))
    counts_cpu = pytestconfig.getoption("--cpu-report", None) is not None

    def watch_of(server):
        return _watches.get(server) or _Watch(server)  # it may have exited in an earlier test

    def _wait_until_ready(server, deadline_s):
        watch = _watches[server] = _Watch(server)
        plain["_wait_until_ready"](server, deadline_s)
        watch.expected_codes = set()

    def kill(server):
        watch_of(server).expect(-signal.SIGKILL)
        if counts_cpu and server.is_running:
            _count_descendants(server.pid)
        plain["kill"](server)

    def stop(server, how=signal.SIGTERM, deadline_s=DEADLINE_S):
        watch = watch_of(server)
        watch.expect(-how if how == signal.SIGKILL else 0)
        expected = watch.expected_codes
        try:
            return plain["stop"](server, how, deadline_s)
        finally:
            watch.expected_codes = expected  # `stop` calls `wait`

    def wait(server, deadline_s=DEADLINE_S):
        watch_of(server).expected_codes = None
        return plain["wait"](server, deadline_s)

    with pytest.MonkeyPatch.context() as patch:
        for method in (_wait_until_ready, kill, stop, wait):
            patch.setattr(ServerProcess, method.__name__, method)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown():
    """Checks after the fixtures of all scopes have stopped their servers."""
    try:
        return (yield)
    finally:
        problems = []
        for server, watch in list(_watches.items()):
            if not server.is_running:
                problems += watch.unexpected_exit()
                del _watches[server]
            problems += watch.new_tracebacks()
        _expected_exits.clear()
        _expected_tracebacks.clear()
        if problems:
            advice = "If the test intends this, declare it: see integration/kit/server_watch.py."
            pytest.fail("\n\n".join([*problems, advice]), pytrace=False)
