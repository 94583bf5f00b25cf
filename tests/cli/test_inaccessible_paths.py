"""A path that cannot be examined is named with the reason, and never called missing."""

import errno
import os

import pytest
from click.testing import CliRunner

from rewinddb.cli.main import main


@pytest.mark.parametrize(
    "command",
    [
        "standby promote --data-dir loop/data",
        "standby status --data-dir loop/data",
        "repair --data-dir loop/data",
        "serve --config expecting.yaml --check-config",
        "serve --driver-tls-cert loop/cert --driver-tls-key loop/key --check-config",
        "restore loop/all.tar.gz",
        "vault key loop/key --add",
    ],
)
def test_error_is_not_taken_for_absence(tmp_path, monkeypatch, command):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "loop").symlink_to("loop")  # root may enter any directory
    (tmp_path / "expecting.yaml").write_text("server: {expect_data: true, data_dir: loop/data}")
    result = CliRunner().invoke(main, command.split(), catch_exceptions=False)
    assert result.exit_code and "loop/" in result.stderr and os.strerror(errno.ELOOP) in result.stderr
