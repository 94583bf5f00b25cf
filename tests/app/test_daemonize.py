"""The PID file. `integration/app/test_daemon.py` starts real daemons."""

import os

import pytest

from rewinddb.app.daemonize import pid_file
from rewinddb.model.errors import RewindError
from rewinddb.server.host import start_notice

OWN = f"{os.getpid()}\n"


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setattr(start_notice, "_listeners", [])
    return tmp_path / "pid"


@pytest.mark.parametrize("left", ["", "not a number", "999999999\n", "9" * 30, pytest.param(OWN, id="own")])
def test_file_of_a_crashed_server_is_replaced(file, left):
    file.write_text(left)
    with pid_file(str(file)):
        assert file.read_text() == OWN
    assert not file.exists()


def test_file_of_a_running_server_is_refused_and_kept(file):
    with pid_file(str(file)):
        with pytest.raises(RewindError, match=f"process {os.getpid()}"), pid_file(str(file)):
            pass
        assert file.read_text() == OWN


def test_unlocked_file_of_a_live_process_is_replaced_only_by_a_server_that_has_started(file):
    file.write_text(other := f"{os.getppid()}\n")
    with pid_file(str(file)):
        pass
    assert file.read_text() == other
    start_notice._listeners.clear()
    with pid_file(str(file)):
        start_notice.notify_started()
        assert file.read_text() == OWN
