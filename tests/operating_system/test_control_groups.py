"""The number of cores available to a process."""

import os

import pytest

from rewinddb.operating_system.control_groups import core_count


def with_group(root, line, files):
    """Creates the /proc and /sys files of a process in one cgroup."""
    (root / "proc/self").mkdir(parents=True)
    (root / "proc/self/cgroup").write_text(line)
    for name, text in files.items():
        file = root / "sys/fs/cgroup" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)


@pytest.mark.parametrize(
    ("line", "files", "cores"),
    [
        ("0::/\n", {"cpu.max": "300000 100000\n"}, 3),  # a container
        ("0::/\n", {"cpu.max": "150000 100000\n"}, 1),
        ("0::/\n", {"cpu.max": "50000 100000\n"}, 1),
        ("0::/\n", {"cpu.max": "max 100000\n"}, 8),
        ("0::/system.slice/db\n", {"system.slice/db/cpu.max": "200000 100000\n"}, 2),  # a service
        ("0::/box/inner\n", {"box/cpu.max": "200000 100000\n", "box/inner/cpu.max": "max 100000\n"}, 2),
        ("4:cpu,cpuacct:/a\n", {"cpu/a/cpu.cfs_quota_us": "200000\n", "cpu/a/cpu.cfs_period_us": "100000\n"}, 2),
        ("4:cpu,cpuacct:/a\n", {"cpu/a/cpu.cfs_quota_us": "-1\n", "cpu/a/cpu.cfs_period_us": "100000\n"}, 8),
    ],
)
def test_cgroup_quota_limits_cores(tmp_path, monkeypatch, line, files, cores):
    monkeypatch.setattr(os, "sched_getaffinity", lambda process: set(range(8)), raising=False)
    with_group(tmp_path, line, files)
    assert core_count(tmp_path) == cores


def test_affinity_counts_without_cgroups(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda process: {1, 3}, raising=False)
    assert core_count(tmp_path) == 2
