"""The JSON fields of vault listings, restore plans, verifications and drills."""

import random
from pathlib import Path
from typing import Any

import pytest
from msgspec import to_builtins

from rewinddb.backup.recovery.checks.drill import drill
from rewinddb.backup.recovery.checks.verify import FILES, ROWS, verify
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents, mark_name
from rewinddb.backup.vaults.lifecycle.holds import hold
from rewinddb.backup.vaults.planning.inventory import list_vault
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.log.effect import PUT_ROW, Kind
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.random_history import CLUSTER, History
from tests.backup.vault_kit import OfflineVault

ROW = b'{"id":%d}'
ROW_BYTES = len(ROW % 1)


def nothing(*summary: Any) -> None:
    pass


@pytest.fixture
def vault(tmp_path: Path) -> Vault:
    """A full backup at entry 4, one of a table at entry 6, and a log of 8 entries followed by an idle mark."""
    history, vault = History(tmp_path / "server", random.Random(1)), OfflineVault(f"file://{tmp_path}/vault")
    vault.claim(CLUSTER, 1)
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    for table_id, name in ((1, "orders"), (2, "notes")):
        history.write((int(Kind.CREATE_TABLE), table_id, f"t{table_id}", "d", name, "id", {}))
    for number in range(1, 6):
        rows = [(PUT_ROW, table_id, primary_key_bytes(number), ROW % number) for table_id in range(1, 2 + number % 2)]
        history.write(*rows)
        if number == 1:
            hold(vault, history.image(vault))
        elif number == 3:
            history.image(vault, "shop.orders")
    history.ship(vault)
    history.close()
    vault.put(mark_name(IdleMark(8, 20_000)), b"")
    return vault


def bytes_in(vault: Vault, folder: str) -> int:
    """Returns the stored size, without manifests."""
    return sum(size for name, size in vault.names(folder) if not name.endswith(("/manifest", "/finished")))


def test_vault_listing(vault: Vault) -> None:
    summary = to_builtins(list_vault(vault))
    assert all(image.pop("seconds") >= 0 for image in summary["images"])
    assert summary.pop("disks") and summary.pop("lifetime")  # they depend on the machine

    def table(name: str, rows: int) -> dict[str, Any]:
        return {"db": "shop", "table": name, "rows": rows, "bytes": rows * ROW_BYTES}

    def image(log_index: int, rows: int, *tables: dict[str, Any], **more: Any) -> dict[str, Any]:
        name = f"image-{log_index}"
        stored = bytes_in(vault, f"images/{name}")
        sizes = {"rows": rows, "bytes": rows * ROW_BYTES, "stored_bytes": stored, "index_bytes": 0}
        sizes |= {"kept_tables": []}
        fields = {"image": name, "log_index": log_index, "time_ms": log_index * 1000, "parent": None}
        fields |= {"kind": "full", "depends_on": None, "damage": None}
        return {**fields, **sizes, "tables": list(tables), **more}

    assert summary == {
        "url": vault.url,
        "cluster_id": CLUSTER,
        "encrypted": False,
        "histories": [],
        "images": [
            image(4, 2, table("orders", 1), table("notes", 1), selection=[], held=True),
            image(6, 3, table("orders", 3), selection=["shop.orders"], held=False),
        ],
        "ranges": [{"first_index": 4, "last_index": 8, "first_ms": 4000, "last_ms": 20_000}],
        "reaches": [{"selection": ["shop.orders"], "since_ms": 6000}, {"selection": [], "since_ms": 4000}],
        "log": {
            "slices": len(list_contents(vault).segments),
            "bytes": bytes_in(vault, "log"),
            "first_index": 1,
            "last_index": 8,
        },
        "stored_bytes": bytes_in(vault, "images") + bytes_in(vault, "log"),
        "damaged": [],
    }


def test_restore_plan(vault: Vault, tmp_path: Path) -> None:
    vault.put("images/torn/manifest", b"nothing of the kind")
    planned = plan_from_vault(vault, parse_recovery_target("1970-01-01T00:00:07.500Z", 0))
    segments = list_contents(vault).segments
    assert planned.as_plain() == {
        "moment": "1970-01-01T00:00:07.500Z",
        "image": "image-4",
        "image_log_index": 4,
        "image_time": "1970-01-01T00:00:04.000Z",
        "image_rows": 2,
        "image_bytes": 2 * ROW_BYTES,
        "last_log_index": 8,
        "until_time": "1970-01-01T00:00:07.500Z",
        "log_slices": len(segments),
        "stored_bytes": bytes_in(vault, "images/image-4") + bytes_in(vault, "log"),
        "damaged": ["images/torn/manifest"],
    }
    assert [line.partition(" (The")[0] for line in planned.describe()] == [
        "recovery target: 1970-01-01T00:00:07.500Z",
        "install base backup image-4 (log index 4, 2 rows)",
        *(f"replay {one.name}: entries {max(one.first_index, 5)} to {one.last_index}" for one in segments),
        "stop before the first entry that is later than the target time",
        "skipped as damaged: images/torn/manifest",
    ]
    assert plan_from_vault(vault, parse_recovery_target("latest", 0)).as_plain()["until_time"] is None


@pytest.mark.slow
def test_verification_and_drill_reports(vault: Vault, tmp_path: Path) -> None:
    stored = bytes_in(vault, "images") + bytes_in(vault, "log")
    names = [name for folder in ("images", "log") for name, _ in vault.names(folder)]
    objects = sum(not name.endswith(("/manifest", "/finished")) for name in names)
    summary = {
        "images": 2,
        "slices": len(list_contents(vault).segments),
        "objects": objects,
        "bytes": stored,
        "problems": [],
    }
    assert to_builtins(verify(vault, FILES, nothing).summary()) == {**summary, "depth": FILES, "rows": 5, "notes": []}
    whole = to_builtins(verify(vault, ROWS, nothing, tmp_path / "scratch").summary())
    assert whole == {**summary, "depth": ROWS, "rows": 5 + 2, "notes": []}
    tried = to_builtins(drill(vault, tmp_path / "scratch", nothing))
    assert tried.pop("restore_seconds") > tried.pop("index_seconds") >= 0
    assert tried == {
        "image": "image-4",
        "log_index": 8,
        "time_ms": 8000,
        "rows": 5 + 3,
        "bytes": 2 * ROW_BYTES,
        "entries": 4,
        "indexes": 0,
        "compared_with_log": False,
        "problems": [],
    }
