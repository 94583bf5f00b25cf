"""What the commands say that a vault protects and keeps, and `rewinddb vault update`."""

import json
import re
import shlex

import pytest
import yaml

from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM, done, vault
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.own_vaults, pytest.mark.not_deployed("its servers begin without a vault")]


def paste(command):
    return run_cli(*shlex.split(command)[1:])


def test_printed_commands_protect_the_data_and_bound_the_vault(start, tmp_path):
    server = start()
    conn, at = server.connect(), f"--connect=127.0.0.1:{server.port}"
    added = run_cli("vault", "add", "main", tmp_path / "vault", at)
    assert added.stdout.endswith("vault main added\n")
    assert list(SYSTEM.table("backups")["state"].run(conn)) == ["successful"]
    assert "retention: everything is kept" in run_cli("backups", at).stdout
    assert "vault update" in run_cli("vault", "add", "main", tmp_path / "other", at, expect=1).stderr

    refused = run_cli("expire", "--vault", "main", "--window-days", "14", at, expect=2)
    updated = paste(re.search("`(.*)`", refused.stderr)[1])
    assert "would delete 0 base backups" in paste(updated.stderr.splitlines()[-1]).stdout
    run_cli("vault", "update", "main", "--keep-full", "1", at)
    assert "any time of the last 14 days, and all since the latest 1 full" in run_cli("vault", "list", at).stdout
    run_cli("vault", "update", "main", "--window-days", "0", at, expect=1)
    run_cli("vault", "update", "main", at, expect=2)
    assert vault(conn)["retention"] == {"window_days": 14, "keep_full": 1}

    run_cli("vault", "update", "main", "--window-days", "none", at)
    newest = done(conn, full=True)["images"][0]["image"]
    wait_until(lambda: SYSTEM.table("vault_contents").get("main")["images"]["image"].run(conn) == [newest])
    assert json.loads(run_cli("vault", "update", "main", "--keep-full=none", "--json", at).stdout)["retention"] is None

    run_cli("vault", "remove", "main", at)
    run_cli("vault", "add", "main", tmp_path / "vault", at)
    assert vault(conn)["state"] == "ok"


def test_update_of_a_declared_vault_points_to_the_settings(start, tmp_path):
    declared = {"name": "main", "url": (tmp_path / "vault").as_uri(), "retention": {"window_days": 14}}
    (file := tmp_path / "settings.yaml").write_text(yaml.safe_dump({"backup": {"vaults": [declared]}}))
    server = start("--config", str(file))
    conn, at = server.connect(), f"--connect=127.0.0.1:{server.port}"
    wait_until(lambda: SYSTEM.table("vaults").count().run(conn))
    assert "settings file" in run_cli("vault", "update", "main", "--window-days", "30", at).stderr
    assert "settings file" not in run_cli("vault", "update", "main", "--window-days", "14", at).stderr
