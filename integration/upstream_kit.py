"""A server in front of another one: a second RewindDB, or a real RethinkDB where RETHINKDB names its binary."""

import pytest

from integration.rethinkdb_process import BINARY, RethinkDB
from rewinddb.app.server_process import ServerProcess


@pytest.fixture(scope="module")
def behind(tmp_path_factory):
    """The server behind the port."""
    folder = tmp_path_factory.mktemp("behind") / "data"
    server = RethinkDB(folder) if BINARY else ServerProcess(folder)
    yield server
    server.kill()


@pytest.fixture(scope="module")
def front(behind, tmp_path_factory):
    """The server in front of it; the first address that it knows is that of a dead server."""
    folder = tmp_path_factory.mktemp("front")
    (folder / "settings.yaml").write_text(
        f"driver: {{upstream: {{servers: '127.0.0.1:1, 127.0.0.1:{behind.port}'}}}}\n"
    )
    server = ServerProcess(folder / "data", "--config", str(folder / "settings.yaml"))
    yield server
    server.kill()
