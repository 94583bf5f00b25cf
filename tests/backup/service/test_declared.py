"""`--check-config` validates the declared vaults and schedules."""

import pytest
from click.testing import CliRunner

from rewinddb.cli.serve import serve

MAIN = "vaults: [{name: main, url: 'file://HERE/v'}]\n  "


@pytest.mark.parametrize(
    ("section", "expected"),
    [
        ("schedules: [{name: a, cron: '0 3 * * *', tables: [created.later]}]", ": valid."),
        ("schedules: [{name: a, cron: daily at three}]", "backup.schedules[0]"),
        ("schedules: [{name: a, cron: '0 3 * * *'}, {name: a, cron: '0 4 * * *'}]", "backup.schedules[1]"),
        ("schedules: [{name: 2026-01-01}]", "quotes"),
        ("schedules: [{name: a, cron: '0 3 * * *', vaults: [main]}]", "`main` is not in backup.vaults"),
        (MAIN + "schedules: [{name: a, cron: '0 3 * * *', vault: main}]", ": valid."),
        (MAIN + "schedules: [{name: a, cron: '0 3 * * *', action: sync, vault: main, to: far}]", "`far` is not in"),
        ("vaults: [main]", "a section"),
        ("vaults: [{url: 'file://HERE/v'}]", "`name`"),
        ("vaults: [{name: a, url: 'file://HERE/v', keyfile: k}]", "`keyfile`"),
        ("vaults: [{name: a, url: 'file://HERE/v', key_file: ''}]", "`key_file` is empty"),
        ("vaults: [{name: a, url: 'file://HERE/v', key_file: HERE/missing}]", "missing"),
        ("vaults: [{name: a, url: 'file://HERE/v', retention: {window_days: 0}}]", "`window_days`"),
        ("vaults: [{name: a, url: 'file://HERE/v', options: {secret: s}}]", "looks like a secret"),
        ("vaults: [{name: a, url: 'file://HERE/v'}, {name: b, url: 'file://HERE/v/'}]", "`url` of its own"),
    ],
)
def test_entries_are_checked(tmp_path, section, expected):
    file = tmp_path / "settings.yaml"
    file.write_text(f"backup:\n  {section.replace('HERE', str(tmp_path))}")
    flags = [f"--config={file}", f"--data-dir={tmp_path}/data", "--driver-port=0", "--cluster-port=0", "--no-http"]
    result = CliRunner().invoke(serve, [*flags, "--check-config"])
    assert expected in f"{result.output}{result.exception}"
    assert list(tmp_path.iterdir()) == [file]
