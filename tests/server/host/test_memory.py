"""Available memory and the automatic cache size."""

import logging
import resource
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.server.host import memory
from rewinddb.server.host.memory import GIB, available_bytes, cache_size
from tests.platforms import needs_linux

MIB = 1 << 20


def make_group(folder, names, limit, used, inactive, active=0):
    """Creates a cgroup directory. `names` are those of the limit file, the usage file and the prefix of counters."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / names[0]).write_text(f"{limit}\n")
    (folder / names[1]).write_text(f"{used}\n")
    (folder / "memory.stat").write_text(
        f"anon 5\n{names[2]}inactive_file {inactive}\n{names[2]}active_file {active}\nfile 9\n"
    )


def with_groups(root, text):
    (root / "proc/self").mkdir(parents=True)
    (root / "proc/self/cgroup").write_text(text)


@pytest.fixture
def machine(monkeypatch):
    """Sets the memory that the machine has available."""

    def available(size):
        monkeypatch.setattr(memory, "available_bytes", lambda: size)

    return available


@pytest.mark.parametrize(
    ("available", "size"),
    [(24 * GIB, 23 * GIB // 2), (3 * GIB, GIB), (GIB + 300 * MIB, 150 * MIB), (GIB, 100 * MIB), (50 * MIB, 100 * MIB)],
)
def test_auto_cache_size(machine, available, size):
    machine(available)
    assert cache_size("auto") == size


def test_explicit_size_is_used_with_a_warning_if_too_large(machine, caplog):
    machine(4 * GIB)
    with caplog.at_level(logging.WARNING):
        assert cache_size(3 * GIB) == 3 * GIB
    assert not caplog.messages
    assert cache_size(3 * GIB + MIB) == 3 * GIB + MIB
    assert [record.args for record in caplog.records] == [("3.2 GB", "4.3 GB")]
    assert cache_size(5 * GIB) == 5 * GIB
    assert [record.args for record in caplog.records[1:]] == [("5.4 GB", "4.3 GB")]


@pytest.fixture
def system(monkeypatch):
    """Simulates 5 GiB of available memory. Returns the resource limits, which a test can set."""
    limits = {}
    monkeypatch.setattr(memory.psutil, "virtual_memory", lambda: SimpleNamespace(available=5 * GIB))
    monkeypatch.setattr(memory.resource, "getrlimit", lambda kind: (limits.get(kind, resource.RLIM_INFINITY), 0))
    return limits


def test_machine_memory_without_limits(system, tmp_path):
    assert available_bytes(tmp_path) == 5 * GIB


@needs_linux("/proc/self/statm")
@pytest.mark.parametrize("kind", [resource.RLIMIT_DATA, resource.RLIMIT_AS])
def test_rlimit_headroom(system, kind, tmp_path):
    system[kind] = 1  # already exceeded
    assert available_bytes(tmp_path) == 0
    system[kind] = 1 << 60
    assert available_bytes(tmp_path) == 5 * GIB


@pytest.mark.parametrize(
    ("names", "top", "line"),
    [
        (memory.V2, "sys/fs/cgroup", "0::/box/inner\n"),
        (memory.V1, "sys/fs/cgroup/memory", "7:cpu,cpuacct:/other\n4:memory:/box/inner\n"),
    ],
)
def test_tightest_cgroup_applies_and_page_cache_counts_as_free(tmp_path, names, top, line):
    with_groups(tmp_path, line)
    top = tmp_path / top
    make_group(top / "box/inner", names, "max" if names is memory.V2 else 1 << 62, 10 * MIB, MIB)
    make_group(top / "box", names, 64 * MIB, 40 * MIB, 10 * MIB)
    make_group(top, names, 512 * MIB, 40 * MIB, 10 * MIB)
    assert available_bytes(tmp_path) == 34 * MIB


def test_container_cgroup_at_the_root(tmp_path):
    with_groups(tmp_path, "0::/\n")
    make_group(tmp_path / "sys/fs/cgroup", memory.V2, 48 * MIB, 8 * MIB, 0)
    assert available_bytes(tmp_path) == 40 * MIB


def test_cgroup_over_its_limit_has_no_headroom(tmp_path):
    with_groups(tmp_path, "0::/\n")
    make_group(tmp_path / "sys/fs/cgroup", memory.V2, 8 * MIB, 9 * MIB, 0)
    assert available_bytes(tmp_path) == 0


def test_cgroup_path_outside_the_namespace_terminates(tmp_path):
    """The kernel reports such a path for a process that was moved out of its cgroup namespace."""
    with_groups(tmp_path, "0::/../elsewhere\n")
    assert available_bytes(tmp_path) > 0


@pytest.mark.parametrize(("used_mib", "cached_mib", "workers"), [(0, 0, 3), (900, 0, 1), (1500, 0, 0), (2000, 1100, 1)])
def test_workers_fit_the_container(system, tmp_path, used_mib, cached_mib, workers):
    with_groups(tmp_path, "0::/\n")
    make_group(tmp_path / "sys/fs/cgroup", memory.V2, 2 * GIB, used_mib * MIB, 0, cached_mib * MIB)
    assert memory.workers_that_fit(8, tmp_path) == workers


V1_STAT = "rss 1\nshmem 1\ntotal_cache {files}\ntotal_rss {anon}\ntotal_rss_huge {anon}\ntotal_shmem {shared}\n"
V2_STAT = "anon {anon}\nfile {files}\nshmem {shared}\nanon_thp {anon}\ninactive_anon {anon}\nslab_reclaimable 77\n"


@pytest.mark.parametrize("setting", ["auto", GIB])
@pytest.mark.parametrize(
    ("names", "top", "line", "stat"),
    [
        (memory.V2, "sys/fs/cgroup", "0::/box/inner\n", V2_STAT),
        (memory.V1, "sys/fs/cgroup/memory", "4:memory:/box/inner\n", V1_STAT),
    ],
)
def test_container_counts_all_processes_but_no_page_cache(system, tmp_path, names, top, line, stat, setting):
    with_groups(tmp_path, line)
    box = tmp_path / top / "box"
    make_group(box / "inner", names, "max" if names is memory.V2 else 1 << 62, 0, 0)
    make_group(box, names, 512 * MIB, 300 * MIB, 0, active=300 * MIB)
    process = memory.ProcessMemory(setting, tmp_path, (clock := Clock()).seconds)
    assert process.max_bytes == (448 * MIB if setting == "auto" else GIB)
    for anon_mib, spare_mib in ((100, 340), (450, -10)):
        (box / "memory.stat").write_text(stat.format(anon=anon_mib * MIB, shared=8 * MIB, files=50 * MIB))
        assert process.container_spare_bytes() == spare_mib * MIB
        clock.advance(0.1)


@pytest.mark.parametrize("file", ["memory.max", "memory.high"])
def test_limit_that_changes_is_followed(system, tmp_path, file):
    with_groups(tmp_path, "0::/\n")
    make_group(box := tmp_path / "sys/fs/cgroup", memory.V2, "max", 0, 0)
    process = memory.ProcessMemory("auto", tmp_path, (clock := Clock()).seconds)
    for limit_mib in (512, 256, 1024):
        (box / file).write_text(f"{limit_mib * MIB}\n")
        clock.advance(memory.LIMITS_INTERVAL_S)
        assert process.max_bytes == process.container_spare_bytes() + 5 == limit_mib * MIB * 7 // 8
    assert memory.available_bytes(tmp_path) == 1024 * MIB


def test_counters_are_read_again_before_others_can_use_up_the_spare_memory(system, tmp_path):
    with_groups(tmp_path, "0::/\n")
    make_group(box := tmp_path / "sys/fs/cgroup", memory.V2, 2 * GIB, 0, 0)
    process = memory.ProcessMemory("auto", tmp_path, (clock := Clock()).seconds)
    spare = process.container_spare_bytes()
    (box / "memory.stat").write_text(f"anon {2 * GIB}\n")
    clock.advance(0.4)
    assert process.container_spare_bytes() == spare
    clock.advance(0.05)
    assert process.container_spare_bytes() < 0
