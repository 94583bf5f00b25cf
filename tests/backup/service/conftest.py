"""A fake server with the backup service, for tests that involve several components."""

import pytest

from tests.backup.service.fake_server import FakeServer


@pytest.fixture
def world(tmp_path, monkeypatch):
    """One server. `world.again()` restarts it on the same data directory."""
    worlds = []

    def start():
        if worlds:
            worlds[-1].stop()
        worlds.append(FakeServer(tmp_path, monkeypatch))
        worlds[-1].again = start
        return worlds[-1]

    yield start()
    worlds[-1].stop()
