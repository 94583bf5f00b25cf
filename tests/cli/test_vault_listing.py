"""What `rewinddb backups` says of a vault: a proof counts for images that were there at that time, and still are."""

import pytest

from rewinddb.cli.vault_listing import format_vault, summarize_vault

DAY_MS = 86_400_000
VAULT = {
    "name": "main",
    "state": "ok",
    "error": None,
    "gap": 0.0,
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
    figures = dict.fromkeys(("rows", "bytes", "stored_bytes", "seconds", "log_index"), 1)
    return {**figures, "image": f"day-{day}", "time_ms": day * DAY_MS, "selection": [], "tables": [], "parent": None}


def proofs(*images, **vault):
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
    lines = format_vault(summarize_vault(contents, {**VAULT, **vault}, [VERIFIED]))
    return [line.strip() for line in lines if "verified" in line]


def test_a_proof_is_told_with_the_time_and_what_came_after_it():
    assert proofs(image(1)) == ["verified: 1970-01-03T00:00:00.000Z, successful, depth files"]
    [line] = proofs(image(1), image(3), image(4))
    assert line.endswith("depth files, 2 images since")


@pytest.mark.parametrize(
    ("images", "vault", "told"),
    [
        ([], {}, []),
        ([image(4)], {}, ["verified: not yet"]),
        ([image(1)], {"added": "1970-01-05T00:00:00.000Z"}, ["verified: not yet"]),
    ],
)
def test_a_proof_of_what_is_gone_is_none(images, vault, told):
    assert proofs(*images, **vault) == told
