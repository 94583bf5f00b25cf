"""No entry of public_surface.txt disappears unnoticed."""

import subprocess
import sys

from integration import public_surface


def test_every_recorded_entry_exists():
    listed = subprocess.run([sys.executable, public_surface.__file__], stdout=subprocess.PIPE, text=True, check=True)
    recorded = set(public_surface.RECORD.read_text().splitlines())
    kinds = {"command", "flag", "exit", "json", "setting", "table", "field", "route", "metric", "python"}
    assert kinds <= {entry.split()[0] for entry in recorded}
    assert sorted(recorded - set(listed.stdout.splitlines())) == []
