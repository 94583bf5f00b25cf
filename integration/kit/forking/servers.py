"""Decides which servers a test process forks, and keeps their templates."""

import os
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import contextmanager

import pytest

from integration import ROOT
from integration.kit.forking.client import fork_from, intercept_starts

FORKABLE_PROGRAMS = {
    "rewinddb",
    "integration.kit.faults.altered_server",
    "integration.kit.faults.failing_sync",
    "integration.kit.faults.pausing_server",
    "integration.kit.faults.power_cut",
    "integration.kit.faults.proving_server",
}
"""What follows `python -m`. These also work if all modules have been imported before them."""
FORKABLE_PATCHES = {
    "constant_checks",
    "fast_aging",
    "fast_compaction",
    "fast_standby",
    "held_jobs",
    "patient_supervisor",
    "promotion_steps",
    "short_sweeps",
    "small_caches",
}
"""The patches that are worth a template. On import, they read no arguments and set no signal handlers."""
STARTUP_VARIABLES = (
    "PYTHON",
    "SERVER_PATCHES",
    "LANG",
    "LC_",
    "TZ",
    "MALLOC_",
    "OPENSSL_",
    "SSL_",
    "LD_PRELOAD",
    "TMPDIR",
    "FSSPEC_",
)
"""The prefixes of variables that take effect before or during the imports. A template has its forks' values."""
IMPORTS_S = (1.0, 3.0)  # how long a new interpreter takes to start a server
HASH_SEEDS = 2
MAX_TEMPLATES = 6  # of about 100 MB each
COMMAND_LINE_BYTES = 600


class Template:
    def __init__(self, environment):
        self.control, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        command = [sys.executable, "-m", "integration.kit.forking.template", " " * COMMAND_LINE_BYTES]
        environment = {name: value for name, value in environment.items() if name != "OWN_CLOCK"}
        with theirs:
            self._process = subprocess.Popen(
                command, stdin=theirs, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, cwd=ROOT, env=environment
            )
        if not self.control.recv(16):
            raise RuntimeError(f"The template of test servers failed:\n{self._process.communicate()[0].decode()}")

    def close(self):
        self.control.close()
        self._process.stdout.close()
        self._process.kill()
        self._process.wait()


class ForkedServers:
    """While `is_enabled`, this process forks the servers and commands that it starts."""

    def __init__(self):
        self.is_enabled = False
        self._templates = {}  # the most recently used is last
        self._starts = Counter()
        self.restart_delays = None  # with a `Random`, a restart takes as long as that of a new interpreter
        self._directories = set()
        self._lock = threading.RLock()
        if sys.platform == "linux":
            intercept_starts(self._fork)

    @contextmanager
    def enabled(self):
        """Forks even in a test that needs real starts: for processes that are not its subject."""
        was_enabled, self.is_enabled = self.is_enabled, True
        try:
            yield
        finally:
            self.is_enabled = was_enabled

    def close(self):
        self.is_enabled = False
        while self._templates:
            self._templates.popitem()[1].close()

    def _fork(self, request):
        if not self.is_enabled or not _is_forkable(request):
            return None
        variables = _startup_variables(request.environment)
        if "serve" in request.command:
            self._delay_restart(request.command)
        elif variables != _startup_variables(os.environ):
            return None  # a template costs as much as several commands
        with self._lock:
            self._starts[variables] += "serve" in request.command
            key = variables, self._starts[variables] % HASH_SEEDS
            template = self._templates[key] = self._templates.pop(key, None) or Template(request.environment)
            if len(self._templates) > MAX_TEMPLATES:
                self._templates.pop(next(iter(self._templates))).close()
            return fork_from(template.control, request)

    def _delay_restart(self, command):
        if self.restart_delays and "--data-dir" in command:
            directory = command[command.index("--data-dir") + 1]
            if directory in self._directories:
                time.sleep(self.restart_delays.uniform(*IMPORTS_S))
            self._directories.add(directory)


FORKED_SERVERS = pytest.StashKey[ForkedServers]()


def _is_forkable(request):
    variables = request.environment
    return (
        request.command[1] == "-m"
        and request.command[2] in FORKABLE_PROGRAMS
        and len(request.descriptors) == 3
        and "PYTHONSAFEPATH" not in variables
        and ("LD_PRELOAD" not in variables or "OWN_CLOCK" in variables)
        and FORKABLE_PATCHES.issuperset(variables.get("SERVER_PATCHES", "").split())
    )


def _startup_variables(environment):
    found = {one for one in environment.items() if one[0].startswith(STARTUP_VARIABLES)}
    return frozenset(found - {("PYTHONUNBUFFERED", "1"), ("PYTHONPATH", str(ROOT))})  # a fork applies these itself
