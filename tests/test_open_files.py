"""A server may have more files open than a shell allows at first, and connections do not take the last ones."""

import resource
import subprocess
import sys

import pytest

from rewinddb.open_files import MIN_LIMIT, WARN_EVERY_S, DescriptorBudget

CODE = """
import resource, sys
from rewinddb.open_files import raise_open_file_limit
resource.setrlimit(resource.RLIMIT_NOFILE, (50, int(sys.argv[1])))
raise_open_file_limit()
print(*resource.getrlimit(resource.RLIMIT_NOFILE))
"""


def allowed(most):
    command = [sys.executable, "-c", CODE, str(most)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_the_limit_is_raised_as_far_as_the_system_allows():
    assert resource.getrlimit(resource.RLIMIT_NOFILE)[1] >= 3000
    assert allowed(3000).stdout.split() == ["3000", "3000"]


def test_a_limit_that_no_server_can_work_with_is_named():
    told = allowed(MIN_LIMIT - 1).stderr
    assert f"may have only {MIN_LIMIT - 1} open files, and needs {MIN_LIMIT}" in told
    assert "LimitNOFILE" in told


@pytest.mark.parametrize("most", [MIN_LIMIT, 256, 1024, 65_536])
def test_some_files_are_kept_from_connections_and_the_last_of_them_for_members(most, caplog):
    now = [0.0]
    places = DescriptorBudget(lambda: most, lambda: now[0])
    refused = next(number for number in range(most) if places.refusal(number))
    assert most // 4 < refused < most * 3 // 4
    assert f"only {most} open files" in places.refusal(refused)
    assert places.refusal(refused, is_member=True) is None
    assert places.refusal(most - 1, is_member=True)
    assert [f"may have {most} open files" in record.getMessage() for record in caplog.records] == [True]
    now[0] += WARN_EVERY_S
    places.refusal(refused)
    assert len(caplog.records) == 2


def test_the_next_file_is_asked_for_where_a_connection_has_none_yet():
    assert DescriptorBudget(lambda: 1 << 20).refusal() is None
    assert DescriptorBudget(lambda: 3).refusal() is not None
