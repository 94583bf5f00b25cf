"""The server raises its open file limit, and connections cannot take the last descriptors."""

import resource
import subprocess
import sys

import pytest

from rewinddb.operating_system.open_files import MIN_LIMIT, WARN_EVERY_S, DescriptorBudget

CODE = """
import resource, sys
from rewinddb.operating_system.open_files import raise_open_file_limit
resource.setrlimit(resource.RLIMIT_NOFILE, (50, int(sys.argv[1])))
raise_open_file_limit()
print(*resource.getrlimit(resource.RLIMIT_NOFILE))
"""


def allowed(max_files):
    command = [sys.executable, "-c", CODE, str(max_files)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def test_the_limit_is_raised_as_far_as_the_system_allows():
    assert resource.getrlimit(resource.RLIMIT_NOFILE)[1] >= 3000
    assert allowed(3000).stdout.split() == ["3000", "3000"]


@pytest.mark.slow
def test_too_low_limit_is_rejected():
    output = allowed(MIN_LIMIT - 1).stderr
    assert f"is {MIN_LIMIT - 1}" in output and f"at least {MIN_LIMIT}" in output
    assert "LimitNOFILE" in output


@pytest.mark.parametrize("max_files", [MIN_LIMIT, 256, 1024, 65_536])
def test_descriptors_are_reserved_for_server_and_members(max_files, caplog):
    now = [0.0]
    budget = DescriptorBudget(lambda: max_files, lambda: now[0])
    refused = next(number for number in range(max_files) if budget.refusal(number))
    assert max_files // 4 < refused < max_files * 3 // 4
    assert f"only {max_files} open files" in budget.refusal(refused)
    assert budget.refusal(refused, may_use_reserve=True) is None
    assert budget.refusal(max_files - 1, may_use_reserve=True)
    assert [f"may have {max_files} open files" in record.getMessage() for record in caplog.records] == [True]
    now[0] += WARN_EVERY_S
    budget.refusal(refused)
    assert len(caplog.records) == 2


def test_next_descriptor_is_probed_before_accept():
    assert DescriptorBudget(lambda: 1 << 20).refusal() is None
    assert DescriptorBudget(lambda: 3).refusal() is not None
