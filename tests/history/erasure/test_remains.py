"""Until when a vault keeps the bytes of erased rows."""

from typing import Any

import pytest

from rewinddb.backup.service.documents import VaultDocument
from rewinddb.backup.vaults.lifecycle.retention import DAY_MS
from rewinddb.backup.vaults.planning.inventory import ListedImage, VaultListing
from rewinddb.history.erasure.remains import in_deleted_objects, in_vault
from rewinddb.server.jobs.documents import Timestamp

IMAGES = [ListedImage(image=f"day{day}", log_index=day, time_ms=day * DAY_MS, held=day == 1) for day in (1, 5, 8)]


@pytest.mark.parametrize(
    ("retention", "day", "until"),
    [
        (None, None, "no retention policy"),
        ({"keep_images": 3}, None, "3 newer backups"),
        ({"keep_days": 30}, 38, "1 newer backup"),
        ({"window_days": 7}, 17, "1 newer backup"),
        ({"window_days": 7, "keep_days": 30, "minimum_images": 2}, 38, "2 newer backups"),
    ],
)
def test_earliest_expiry_follows_retention(retention: dict[str, Any] | None, day: int | None, until: str) -> None:
    vault = VaultDocument(id="v", name="main", url="file:///v", retention=retention)
    held, rest = in_vault(vault, VaultListing(url=vault.url, images=IMAGES), 10 * DAY_MS)
    assert (held.what, held.not_before) == ("base backup day1", None)
    assert rest.what.startswith("2 base backups")
    assert rest.not_before == (None if day is None else Timestamp.at(day * DAY_MS))
    assert until in rest.until


@pytest.mark.parametrize("scheme", ["s3", "s3a", "gs", "gcs", "abfs", "abfss", "az", "simplecache::s3", "hdfs"])
def test_object_store_may_keep_deleted_objects(scheme: str) -> None:
    [kept] = in_deleted_objects(VaultDocument(id="v", name="main", url=f"{scheme}://bucket/v"))
    assert kept.where == "vault main" and f"{scheme}://bucket/v" in kept.what and "you delete" in kept.until


@pytest.mark.parametrize("url", ["file:///v", "local:///v", "ssh://host/v", "sftp://host/v"])
def test_directory_keeps_no_deleted_objects(url: str) -> None:
    assert not list(in_deleted_objects(VaultDocument(id="v", name="main", url=url)))
