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
    "docs/backup.md": {  # the server takes the first base backup itself
        "Nothing is restorable from this vault yet. Take its first base backup with:\n": "",
        "    rewinddb backup --vault main\n": "",
        "    full, because the vault has no earlier backup of this selection\n": "",
    },
    "docs/branches.md": {"dropped in 7 days.": "dropped in 7 days, unless it is used."},
    "docs/point-in-time-recovery.md": {  # a small restore in place writes rows, and drops no table
        "1 changed, 0 deleted\n$": "1 changed, 0 deleted\n...\n$",
        "2 rows, 44 B in 0.51 seconds, 4 rows/s\n": "...\n",
        'restores.insert({"undrop": "test.contacts", "replace": True, "wait": True}).run(conn)\n': "",
    },
    "docs/quick-start.md": {
        "3 rows reverted.\n": "3 rows reverted.\n...\n",  # the report names each table
        "install base backup 20260301T120642Z-30-996665 (log index 30, 4 rows)\n": "",  # it is not the first one
    },
    "docs/undo.md": {"60 rows would be reverted.": "59 rows would be reverted, 1 partly reverted.\n..."},
    "docs/script-rules.md": {
        'rename(3, "Cy")': 'rename(3, "Cy").run()',  # a returned write needs `.run()`
        'apply(r.table("pets").get(key).delete())': 'print("would delete", key)',  # a dry run builds no write
        '"`delete` in line 6 (2 times)" in': '"would delete 4" in',
    },
    "docs/standby.md": {
        "admin@c:28015\n": 'admin@c:28015 || echo "exit code $?"\n',  # a rescue with conflicts is incomplete
        "  test.orders 1\nrestore successful": "  test.orders 1\n...\nexit code 1",
        "guide.machine(machine).server.wait_until_promoted()": (  # only a test step has changed
            "from integration.kit.standbys import wait_until_promoted; "
            "wait_until_promoted(guide.machine(machine).server)"
        ),
    },
    "docs/rethinkdb-options.md": {  # `serve` no longer initializes the directory of a RethinkDB configuration file
        "$ rewinddb serve --config-file": (
            "$ rewinddb create --config-file /etc/rethinkdb/instances.d/default.conf\n...\n"
            "$ rewinddb serve --config-file"
        ),
    },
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
