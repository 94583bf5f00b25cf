"""Fixtures for a proxy and its upstream server: a second RewindDB, or a real RethinkDB if RETHINKDB is set."""

import pytest

from integration.kit.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess


@pytest.fixture(scope="module")
def behind(tmp_path_factory):
    """The upstream server."""
    directory = tmp_path_factory.mktemp("behind") / "data"
    server = RethinkDB(directory) if BINARY else ServerProcess(directory)
    yield server
    server.kill()


@pytest.fixture(scope="module")
def front(behind, tmp_path_factory):
    """The proxy. The first of its two upstream addresses is unreachable."""
    directory = tmp_path_factory.mktemp("front")
    (directory / "settings.yaml").write_text(
        f"driver: {{upstream: {{servers: '127.0.0.1:1, 127.0.0.1:{behind.port}'}}}}\n"
    )
    server = ServerProcess(directory / "data", "--config", str(directory / "settings.yaml"))
    yield server
    server.kill()
