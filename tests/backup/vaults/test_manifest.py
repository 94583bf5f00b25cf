"""Names and descriptions of images and slices mean what they meant, or are refused."""

import re

import pytest
from msgspec import to_builtins

from rewinddb.backup.vaults.manifest import (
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


def test_the_name_of_a_slice_tells_its_entries_and_times():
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
def test_other_names_are_no_slices(name):
    assert parse_segment_name(name) is None


def test_a_merged_slice_has_the_first_time_and_the_latest_one():
    parts = [SliceName(3, 4, 50, 60), SliceName(5, 5, 900, 900), SliceName(6, 9, 20, 70)]
    assert merged_name(parts) == SliceName(3, 9, 50, 900)


@pytest.mark.parametrize("indexes", [[], [3], [3, 4], [4, 5], [3, 5], [3, 5, 4], [2, 3, 4, 5], [3, 4, 5, 6]])
def test_a_slice_holds_the_entries_of_its_name(indexes):
    def decoded(indexes, **fields):
        part = ArchivedSegment("c", [(index, 7, 1, b"data") for index in indexes], **fields)
        return decode_segment(encode_segment(part), SliceName(3, 5, 0, 0))

    assert decoded([3, 4, 5]) == ArchivedSegment("c", [(index, 7, 1, b"data") for index in (3, 4, 5)])
    with pytest.raises(UnfitArchive, match="does not hold the entries that its name says"):
        decoded(indexes)
    with pytest.raises(UnfitArchive, match="has format 2; this version reads 1"):
        decoded([3, 4, 5], format=2)


def test_what_is_no_slice_and_no_manifest_is_said_to_be_none():
    with pytest.raises(UnfitArchive, match="is not one"):
        decode_segment(b"\x80", SliceName(3, 5, 0, 0))
    with pytest.raises(UnfitArchive, match="The manifest m is not one"):
        decode(b"{}", "m")


def test_an_image_is_shown_with_its_sums_and_its_duration():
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
        "seconds": 2.5,
        "selection": ["shop"],
        "parent": "i2",
        "tables": [
            {"db": "shop", "table": "a", "rows": 3, "bytes": 30},
            {"db": "shop", "table": "b", "rows": 1, "bytes": 10},
        ],
    }


def test_the_name_of_an_image_tells_when_it_was_begun():
    """What is left of an unfinished one is deleted by that."""
    assert re.fullmatch(r"20260301T120000Z-17-[0-9a-f]{6}", image_name(1_772_366_400_999, 17))
