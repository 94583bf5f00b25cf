"""Stored names, manifests and segments keep their meaning or are rejected."""

import re

import pytest
from msgspec import to_builtins

from rewinddb.backup.vaults.format.manifest import (
    ArchivedSegment,
    ImageBlock,
    SliceName,
    TableImage,
    decode,
    decode_segment,
    encode,
    encode_segment,
    image_name,
    merged_name,
    parse_segment_name,
    summarize_image,
)
from rewinddb.model.errors import UnfitArchive
from tests.backup.vault_kit import image_at

NAME = "log/000000000000000a-00000000000000ff-000000000010-000000001000"


def test_segment_name_holds_its_entries_and_times():
    assert parse_segment_name(NAME, 77) == SliceName(10, 255, 16, 4096, 77)
    assert SliceName(10, 255, 16, 4096, 77).name == NAME
    assert parse_segment_name(SliceName(5, 5, 0, 0).name) == SliceName(5, 5, 0, 0, 0)


@pytest.mark.parametrize(
    "name",
    [
        NAME.removeprefix("log/"),
        NAME.replace("log/", "log/old/"),
        NAME[:-1],
        NAME + "0",
        NAME + "-000000000000",
        NAME.replace("ff", "fg"),
        NAME.replace("ff", "09"),
    ],
)
def test_other_names_are_not_segments(name):
    assert parse_segment_name(name) is None


def test_merged_segment_has_the_first_and_the_latest_time():
    parts = [SliceName(3, 4, 50, 60), SliceName(5, 5, 900, 900), SliceName(6, 9, 20, 70)]
    assert merged_name(parts) == SliceName(3, 9, 50, 900)


@pytest.mark.parametrize("indexes", [[], [3], [3, 4], [4, 5], [3, 5], [3, 5, 4], [2, 3, 4, 5], [3, 4, 5, 6]])
def test_segment_must_hold_the_entries_in_its_name(indexes):
    def decoded(indexes, **fields):
        part = ArchivedSegment("c", [(index, 7, 1, b"data") for index in indexes], **fields)
        return decode_segment(encode_segment(part), SliceName(3, 5, 0, 0))

    assert decoded([3, 4, 5]) == ArchivedSegment("c", [(index, 7, 1, b"data") for index in (3, 4, 5)])
    with pytest.raises(UnfitArchive, match="does not hold the entries that its name says"):
        decoded(indexes)
    with pytest.raises(UnfitArchive, match="has format 2; this version reads 1"):
        decoded([3, 4, 5], format=2)


def test_malformed_segment_or_manifest_is_rejected():
    with pytest.raises(UnfitArchive, match="is malformed"):
        decode_segment(b"\x80", SliceName(3, 5, 0, 0))
    with pytest.raises(UnfitArchive, match="The manifest m is malformed"):
        decode(b"{}", "m")


def test_summary_has_totals_and_duration():
    blocks = (ImageBlock("a", 1, 10, 7, "s"), ImageBlock("b", 2, 20, 8, "s", "h"))
    tables = (
        TableImage(1, "u", "shop", "a", 3, 30, "", blocks),
        TableImage(2, "v", "shop", "b", 1, 10, "", blocks[:1]),
    )
    image = image_at(9, "shop", tables=tables, began_ms=9500, ended_ms=12_000, parent="i2", left_out=((3, "x.y"),))
    assert decode(encode(image), "m") == image
    assert to_builtins(summarize_image(image)) == {
        "image": "i9",
        "log_index": 9,
        "time_ms": 9000,
        "rows": 4,
        "bytes": 40,
        "stored_bytes": 22,
        "index_bytes": 0,
        "kept_tables": [],
        "seconds": 2.5,
        "selection": ["shop"],
        "parent": "i2",
        "kind": "full",
        "depends_on": None,
        "tables": [
            {"db": "shop", "table": "a", "rows": 3, "bytes": 30},
            {"db": "shop", "table": "b", "rows": 1, "bytes": 10},
        ],
    }


def test_image_name_holds_its_start_time():
    """Unfinished backups are deleted by that time."""
    assert re.fullmatch(r"20260301T120000Z-17-[0-9a-f]{6}", image_name(1_772_366_400_999, 17))
