"""`rewinddb restore --data-dir` restores a vault into a new cluster's data directory, without a server."""

import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.cli.restore import restore as restore_command
from rewinddb.cli.restore import restore_point_in_time
from tests.backup.random_history import History, random_history
from tests.backup.vault_kit import OfflineVault


@pytest.fixture
def history(tmp_path: Path) -> History:
    """A vault with three images and the log to the last entry."""
    made = random_history(tmp_path, OfflineVault(f"file://{tmp_path}/vault"), 9, entries=200)
    made.close()
    return made


def restore(folder: Path, *arguments: str, code: int = 0) -> Any:
    """Returns the command's JSON document, or its text output if there is none."""
    done = CliRunner().invoke(
        restore_point_in_time, ["--vault", f"file://{folder}/vault", "--json", "--quiet", *arguments]
    )
    assert done.exit_code == code, done.output
    return json.loads(done.stdout) if code in (0, 2) and done.stdout else done.output


def damage_newest_image(folder: Path) -> str:
    newest = max(list_contents(OfflineVault(f"file://{folder}/vault")).images, key=lambda image: image.log_index)
    block = next(table for table in newest.tables if table.blocks).blocks[0].name
    (folder / "vault" / block).write_bytes(b"damaged")
    return newest.image


@pytest.mark.slow
@pytest.mark.parametrize("index", [150, 200])
def test_target_is_restored_into_new_directory(tmp_path: Path, history: History, index: int) -> None:
    result = restore(tmp_path, "--to", f"index:{index}", "--data-dir", str(tmp_path / "new"))
    then = history.states[index]
    assert result["rows"] == sum(len(table.rows) for table in then.tables.values())
    names = sorted(f"{then.databases[table.database]}.{table.name}" for table in then.tables.values())
    assert (result["log_index"], result["restored"], result["not_restored"]) == (index, names, [])
    assert (tmp_path / "new" / "rows").is_dir()
    assert result["next_vault"] != f"file://{tmp_path}/vault"


@pytest.mark.slow
def test_damaged_backup_falls_back_to_previous(tmp_path: Path, history: History) -> None:
    damaged = damage_newest_image(tmp_path)
    result = restore(tmp_path, "--to", "latest", "--data-dir", str(tmp_path / "new"))
    assert result["rows"] == sum(len(table.rows) for table in history.states[200].tables.values())
    assert result["plan"]["image"] != damaged
    assert list(tmp_path.glob("new*")) == [tmp_path / "new"]


@pytest.mark.slow
def test_dry_run_creates_nothing(tmp_path: Path, history: History) -> None:
    result = restore(tmp_path, "--to", "index:150", "--data-dir", str(tmp_path / "new"), "--dry-run")
    assert result["image"] and not (tmp_path / "new").exists()


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["--replace"], "--data-dir restores everything"),
        (["-i", "shop"], "--data-dir restores everything"),
        (["--table-prefix", "old_"], "--data-dir restores everything"),
        (["--to", "soon"], "soon"),
    ],
)
def test_invalid_options_are_rejected(tmp_path: Path, arguments: list[str], why: str) -> None:
    result = restore(tmp_path, "--to", "latest", "--data-dir", str(tmp_path / "new"), *arguments, code=2)
    assert why in result["error"] and not (tmp_path / "new").exists()


@pytest.mark.parametrize(("words", "instead"), [(["--replace"], "--force"), (["--db-suffix=_old"], "--as")])
def test_archive_with_an_option_of_the_other_form_is_told_its_own(words: list[str], instead: str) -> None:
    result = CliRunner().invoke(restore_command, ["monday.tar.gz", *words])
    assert result.exit_code == 2 and f"To load an archive, use {instead}" in result.stderr
