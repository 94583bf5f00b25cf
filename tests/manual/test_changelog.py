"""The changelog describes the version that the package reports."""

import re

from rewinddb.server import VERSION
from tests.manual.reference import ROOT


def test_newest_changelog_section_is_the_current_version():
    versions = re.findall(
        r"^## (?!Unreleased$)(.+)$", (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), re.MULTILINE
    )
    assert versions[0] == VERSION
