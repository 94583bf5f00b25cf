"""`ServerProcess` judges a start by the server's whole output, however late it reads that output."""

import sys

import pytest

from rewinddb.app.server_process import ServerProcess, StartupFailed

READY = 'Listening for client driver connections on port 1\nServer ready, "a" 8c3ca3d3-4825-419d-9c08-fb00f0aa5931'


class LateReader(ServerProcess):
    """Reads no output until the process has exited and the wait for the start has begun."""

    def _read(self):
        with self._changed:
            self._changed.wait_for(lambda: hasattr(self, "exit_code"))
        super()._read()

    def _wait_until_ready(self, deadline_s):
        with self._changed:
            self.exit_code = self._process.wait(deadline_s)
            self._changed.notify_all()
        super()._wait_until_ready(deadline_s)


def serve(data_dir, output):
    return LateReader(data_dir, command=[sys.executable, "-c", f"print({output!r})"])


def test_server_that_exits_after_its_ready_line_has_started(tmp_path):
    server = serve(tmp_path, READY)
    assert (server.port, server.wait()) == (1, 0)


def test_server_that_exits_without_a_ready_line_has_failed(tmp_path):
    with pytest.raises(StartupFailed, match="no space"):
        serve(tmp_path, "no space")
