"""A vault that a restart of its machine would delete is not reported as working."""

import tempfile

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.vaults import add_vault, done
from integration.kit.waiting import wait_until


@pytest.mark.own_vaults
@pytest.mark.not_deployed("it kills its server before it deletes the vault")
@pytest.mark.no_recovery_check("its vault is deleted")
def test_vault_in_memory_fails_its_check_and_is_an_issue(start, tmp_path):
    server = start()
    conn, address = server.connect(), f"127.0.0.1:{server.port}"
    issues = r.db("rethinkdb").table("current_issues").filter({"type": "backup_vault_temporary"})["info"]["vault"]
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        add_vault(conn, (tmp_path / "vault").as_uri())
        add_vault(conn, f"file://{memory}", "memory")
        done(conn, "backups")
        assert wait_until(lambda: list(issues.run(conn))) == ["memory"]
        run_cli("vault", "check", "main", "-c", address)
        for words in (("memory", "-c", address), ("--vault", f"file://{memory}")):
            assert "is on lasting storage: FAILED" in run_cli("vault", "check", *words, expect=1).stdout
        server.kill()
