"""`make bench` rewrites exactly the blocks that it measures."""

import re

import click
import pytest

from benchmarks import headlines
from benchmarks.report import BACKUPS, PARTS, QUERIES, README, replace_block
from benchmarks.scale.serving import print_comparison, print_header
from benchmarks.tables import read_rows
from integration import ROOT


@pytest.mark.parametrize("page", [README, QUERIES, BACKUPS])
def test_each_part_has_a_block_and_each_block_a_part(page):
    parts = ["headlines"] if page == README else [name for name, part in PARTS.items() if part.page == page]
    blocks = re.findall(r"<!-- bench: (\w+) -->.*?<!-- end -->", (ROOT / page).read_text(encoding="utf-8"), re.DOTALL)
    assert sorted(blocks) == sorted(parts)


def test_only_the_named_block_changes():
    page = "a <!-- bench: one -->\nold\n<!-- end --> b <!-- bench: two -->kept<!-- end -->"
    assert replace_block(page, "one", r"\1") == page.replace("\nold\n", r"\1")
    with pytest.raises(click.ClickException):
        replace_block(page.replace("<!-- end -->", "", 1), "one", "")


@pytest.mark.parametrize(
    ("other", "cells"),
    [
        ({}, "12,300 | 987 |  | "),
        ({"RethinkDB": [5000]}, "12,300 (2.5x) | 987 (0.2x) | 2 of 4 workloads | range (0.1x)"),
    ],
)
def test_headline_quotes_the_table(capsys, other, cells):
    print_header(["query"], ["per s"], ["RewindDB", *other])
    for label, rate in (("get", 12_345), ("range", 500), ("update", 987), ("scan", 50_000)):
        print_comparison([label], {"RewindDB": [rate], **other})
    assert headlines.speed_row("disk", read_rows(capsys.readouterr().out), "get", "update") == f"| disk | {cells} |"
