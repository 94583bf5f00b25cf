"""Decides which servers a test process forks, and keeps their templates."""

import socket
import subprocess
import sys
import threading
from collections import Counter
from contextlib import contextmanager

import pytest

from integration import ROOT
from integration.kit.forking.client import fork_from, intercept_starts

FORKABLE_PROGRAMS = (
    ("rewinddb", "serve"),
    ("integration.kit.faults.altered_server", "by-readers"),
    ("integration.kit.faults.altered_server", "impatient"),
    ("integration.kit.faults.altered_server", "jumping"),
    ("integration.kit.faults.altered_server", "killing"),
    ("integration.kit.faults.pausing_server",),
)
"""What follows `python -m`. These also work if all modules have been imported before them."""
FORKABLE_RESTORE = ("-m", "rewinddb", "restore", "--to", "latest")
"""How tests read back a vault. The imports are nine tenths of its cost."""
FORKABLE_PATCHES = {
    "fast_aging",
    "fast_compaction",
    "fast_standby",
    "patient_supervisor",
    "promotion_steps",
    "small_caches",
}
"""The patches that do the same in every process: on import, they read no arguments and set no signal handlers."""
STARTUP_VARIABLES = (
    "PYTHON",
    "SERVER_PATCHES",
    "LANG",
    "LC_",
    "TZ",
    "MALLOC_",
    "OPENSSL_",
    "SSL_",
    "HOME",
    "TMPDIR",
    "FSSPEC_",
)
"""The prefixes of variables that take effect before or during the imports. A template has its forks' values."""
HASH_SEEDS = 2
MAX_TEMPLATES = 6  # of about 100 MB each
COMMAND_LINE_BYTES = 600


class Template:
    def __init__(self, environment):
        self.control, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        command = [sys.executable, "-m", "integration.kit.forking.template", " " * COMMAND_LINE_BYTES]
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
    """While `is_enabled`, this process forks the servers that it starts."""

    def __init__(self):
        self.is_enabled = False
        self._templates = {}  # the most recently used is last
        self._starts = Counter()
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
        variables = frozenset(one for one in request.environment.items() if one[0].startswith(STARTUP_VARIABLES))
        with self._lock:
            self._starts[variables] += 1
            key = variables, self._starts[variables] % HASH_SEEDS
            template = self._templates[key] = self._templates.pop(key, None) or Template(request.environment)
            if len(self._templates) > MAX_TEMPLATES:
                self._templates.pop(next(iter(self._templates))).close()
            return fork_from(template.control, request)


FORKED_SERVERS = pytest.StashKey[ForkedServers]()


def _is_forkable(request):
    words, variables = tuple(request.command[1:]), request.environment
    is_server = "serve" in words[:5] and any(words[: len(one) + 1] == ("-m", *one) for one in FORKABLE_PROGRAMS)
    return (
        (is_server or words[: len(FORKABLE_RESTORE)] == FORKABLE_RESTORE)
        and len(request.descriptors) == 3
        and not variables.keys() & {"LD_PRELOAD", "PYTHONSAFEPATH"}
        and FORKABLE_PATCHES.issuperset(variables.get("SERVER_PATCHES", "").split())
    )
