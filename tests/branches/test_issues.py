"""The issues that branches report."""

from pathlib import Path
from types import SimpleNamespace

from rewinddb.branches.disk import LARGE_BYTES, BranchSize
from rewinddb.branches.service import branch_issues


class Branches(list):
    space_left, used_bytes, max_bytes = 1, 5_000_000, 6_000_000


def branch(name, state="asleep", size=BranchSize(1, 5)):  # noqa: B008
    return SimpleNamespace(
        record=SimpleNamespace(name=name, port=28100), size=size, state=state, folder=Path("/b") / name
    )


def issues_of(branches):
    return [(issue.kind, issue.about) for issue in branch_issues(branches)]


def test_issues_match_branch_states():
    assert issues_of(Branches([branch("a"), branch("b", "awake")])) == []
    found = Branches(
        [branch("large", size=BranchSize(LARGE_BYTES, 5)), branch("failed", "failed"), branch("taken", "port taken")]
    )
    assert issues_of(found) == [
        ("branch_is_a_copy", "large"),
        ("branch_failed", "failed"),
        ("branch_port_taken", "taken"),
    ]
    found = Branches([branch("a")])
    found.space_left = 0
    assert issues_of(found) == [("branches_full", "")]
