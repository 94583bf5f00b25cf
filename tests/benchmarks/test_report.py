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
    parts = [name for name, part in PARTS.items() if part.page == page or (part.headline and page == README)]
    blocks = re.findall(r"<!-- bench: (\w+) -->.*?<!-- end -->", (ROOT / page).read_text(encoding="utf-8"), re.DOTALL)
    assert sorted(blocks) == sorted(parts)


def test_only_the_named_block_changes():
    page = "a <!-- bench: one -->\nold\n<!-- end --> b <!-- bench: two -->kept<!-- end -->"
    assert replace_block(page, "one", r"\1") == page.replace("\nold\n", r"\1")
    with pytest.raises(click.ClickException):
        replace_block(page.replace("<!-- end -->", "", 1), "one", "")


@pytest.mark.parametrize(
    ("other", "ending"), [({}, "."), ({"RethinkDB": [5000]}, ", 2.5 and 0.2 times RethinkDB's rate.")]
)
def test_headline_quotes_the_table(capsys, other, ending):
    print_header(["query"], ["per s"], ["RewindDB", *other])
    for label, rate in (("get", 12_345), ("lookup", 987)):
        print_comparison([label], {"RewindDB": [rate], **other})
    sentence = headlines.beyond_cache(read_rows(capsys.readouterr().out))
    assert sentence.endswith(f"12,300 gets or 987 index lookups per second{ending}")
