"""A real RethinkDB process, available if the environment variable RETHINKDB names its binary."""

import os
import signal
import subprocess
import time

from rethinkdb import r
from rethinkdb.errors import ReqlAuthError, ReqlError

from integration.kit.clusters import free_port

BINARY = os.environ.get("RETHINKDB")
START_S = 60


class RethinkDB:
    """Can be restarted on the same port. `join` is a server whose cluster it joins."""

    def __init__(self, folder, join=None, name=None, cache_mb=200, port=None):
        self.folder = folder
        self.port, self.cluster_port = port or free_port(), free_port()
        self._join = join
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
                *("--no-http-admin", "--no-update-check", *new, *joined),
            ],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        ends = time.monotonic() + START_S
        while True:
            try:
                self.connect().close()
                return
            except ReqlAuthError:
                return
            except ReqlError:
                assert self.process.poll() is None, "RethinkDB ended"
                assert time.monotonic() < ends, "RethinkDB does not start"
                time.sleep(0.1)

    def connect(self, **options):
        return r.connect(host="127.0.0.1", port=self.port, **options)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        self.process.wait(START_S)
