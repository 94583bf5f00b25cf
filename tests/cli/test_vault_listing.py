"""`rewinddb backups` shows a verification only while a base backup that it covered still exists."""

import pytest

from rewinddb.cli.vault_listing import format_vault, summarize_vault

DAY_MS = 86_400_000
VAULT = {
    "name": "main",
    "state": "ok",
    "error": None,
    "gap": 0.0,
    "retention": None,
    "shipped_index": 9,
    "required": True,
    "missing": None,
    "added": "1970-01-01T00:00:00.000Z",
}
VERIFIED = {
    "task": "verify",
    "vaults": ["main"],
    "finished": "1970-01-03T00:00:00.000Z",
    "depth": "files",
    "error": None,
    "result": {"main": {"problems": []}},
}


def image(day):
    counts = dict.fromkeys(("rows", "bytes", "stored_bytes", "seconds", "log_index"), 1)
    return {**counts, "image": f"day-{day}", "time_ms": day * DAY_MS, "selection": [], "tables": [], "parent": None}


def summarize(*images, **vault):
    contents = {
        "url": "file:///v",
        "cluster_id": "c",
        "encrypted": False,
        "stored_bytes": 1,
        "log": {"slices": 0},
        "ranges": [],
        "images": list(images),
        "damaged": [],
    }
    return summarize_vault(contents, {**VAULT, **vault}, [VERIFIED])


@pytest.mark.parametrize(("days", "newer"), [([1], 0), ([1, 3, 4], 2)])
def test_verification_counts_the_backups_taken_since(days, newer):
    summary = summarize(*map(image, days))
    check = summary["last_verification"]
    assert (check["time"], check["state"], check["newer_images"]) == (VERIFIED["finished"], "successful", newer)
    assert VERIFIED["finished"] in next(line for line in format_vault(summary) if "verified" in line)


@pytest.mark.parametrize(("days", "vault"), [([], {}), ([4], {}), ([1], {"added": "1970-01-05T00:00:00.000Z"})])
def test_verification_of_deleted_backups_is_not_shown(days, vault):
    assert summarize(*map(image, days), **vault)["last_verification"] is None
