"""A program that follows the manual of the previous release works with this build, or has an upgrade step.

The pages and their test steps come from git, and run as today's do in `test_guides.py`.
"""

import re
import subprocess

import pytest

from integration import ROOT
from integration.kit.releases import PREVIOUS
from integration.kit.server_watch import expect_exit
from integration.manual.guide import Guide
from tests.manual.steps import merge, steps_file

pytestmark = pytest.mark.release

INTENDED_BREAKS: dict[str, dict[str, str]] = {
    "docs/retention.md": {"the newest 1 always stay": "the policy always keeps the newest backup"},
}
"""By page, each text of its examples or test steps that no longer works, and what the upgrade notes replace it with."""


def pages_with_examples():
    """A clone that lacks the release gets one case, which fails with the remedy."""
    search = ["git", "grep", "-lE", "^```(sh|console|python)", PREVIOUS.commit, "--", "README.md", ":(glob)docs/*.md"]
    found = subprocess.run(search, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    return re.findall(r":(.+)", found) or ["README.md"]


@pytest.fixture(scope="module")
def manual(tmp_path_factory):
    directory = tmp_path_factory.mktemp("manual")
    PREVIOUS.extract(directory, "README.md", "docs", "integration/manual/steps")
    return directory


@pytest.mark.needs("jq")
@pytest.mark.parametrize("page", pages_with_examples())
def test_examples(page, manual, tmp_path, monkeypatch, request):
    files = manual / page, manual / steps_file(page).relative_to(ROOT)
    texts = [file.read_text(encoding="utf-8") if file.exists() else "" for file in files]
    for broken, replacement in INTENDED_BREAKS.get(page, {}).items():
        assert any(broken in text for text in texts), f"{page} does not have {broken!r}"
        texts = [text.replace(broken, replacement) for text in texts]
    expect_exit("This server was removed from its cluster")
    Guide(tmp_path, monkeypatch, request.addfinalizer, manual=manual).run(page, merge(*texts))
