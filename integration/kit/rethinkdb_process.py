"""A real RethinkDB process, available if the environment variable RETHINKDB names its binary."""

import os
import signal
import subprocess
from contextlib import suppress

from rethinkdb import r
from rethinkdb.errors import ReqlAuthError

from integration.kit.clusters import free_port
from integration.kit.waiting import wait_until

BINARY = os.environ.get("RETHINKDB")
START_S = 60


class RethinkDB:
    """Can be restarted on the same port. `join` is a server whose cluster it joins. `login` suits `flags`."""

    def __init__(self, folder, join=None, name=None, cache_mb=200, port=None, flags=(), login=None):
        self.folder = folder
        self.port, self.cluster_port = port or free_port(), free_port()
        self._join = join
        self._flags, self._login = flags, login or {}
        self._cache_mb = cache_mb
        self._name = name or folder.name
        self.start()

    def start(self):
        new = [] if self.folder.exists() else ["--server-name", self._name]
        joined = [] if self._join is None else ["--join", f"127.0.0.1:{self._join.cluster_port}"]
        self.process = subprocess.Popen(
            [
                BINARY,
                *("--directory", str(self.folder), "--bind", "127.0.0.1", "--cache-size", str(self._cache_mb)),
                *("--driver-port", str(self.port), "--cluster-port", str(self.cluster_port)),
                *("--no-http-admin", "--no-update-check", *new, *joined, *self._flags),
            ],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        wait_until(self._is_listening, "the start of RethinkDB", START_S, pause_s=0.1)

    def _is_listening(self):
        assert self.process.poll() is None, "RethinkDB ended"
        with suppress(ReqlAuthError):
            self.connect().close()
        return True

    def connect(self, **options):
        return r.connect(host="127.0.0.1", port=self.port, **(self._login | options))

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(START_S)
