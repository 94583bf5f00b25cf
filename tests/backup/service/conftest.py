"""The small world with backups, for tests of several parts at once."""

import pytest

from tests.backup.service.fake_server import FakeServer


@pytest.fixture
def world(tmp_path, monkeypatch):
    """One server; `world.again()` gives the server that is started next on the same folder."""
    worlds = []

    def start():
        if worlds:
            worlds[-1].stop()
        worlds.append(FakeServer(tmp_path, monkeypatch))
        worlds[-1].again = start
        return worlds[-1]

    yield start()
    worlds[-1].stop()
