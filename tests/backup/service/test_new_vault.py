"""A vault that holds a backup is never created again, even if it vanishes before it has received any log."""

import pytest

from tests.backup.service.fake_server import SYSTEM, FakeServer


@pytest.mark.slow
def test_vault_that_vanishes_after_its_first_backup_is_unavailable(tmp_path, monkeypatch):
    server = FakeServer(tmp_path, monkeypatch)
    try:
        with monkeypatch.context() as slow_start:
            slow_start.setattr(server.service.archiver, "tick", lambda: None)
            server.ask(SYSTEM.table("vaults").insert({"name": "main", "url": server.url("main")}))
            assert server.do("backups")["state"] == "successful"
            (tmp_path / "main").rename(tmp_path / "away")
        server.until(lambda: server.vault()["state"] != "starting")
        assert server.vault()["state"] == "unavailable"
        assert not (tmp_path / "main" / "vault.json").exists()
    finally:
        server.stop()
