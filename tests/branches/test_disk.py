"""The disk usage and limits of branches."""

import os

from rewinddb.branches.disk import LARGE_BYTES, BranchSize, disk_for_branch, disk_limit, measure_branches
from rewinddb.server.data.disk_space import measure


def test_shared_files_are_free_or_counted_once(tmp_path):
    for name in ("rows", "a", "b"):
        (tmp_path / name / "deep").mkdir(parents=True)
    (tmp_path / "rows" / "1.sst").write_bytes(b"x" * 100_000)
    (tmp_path / "a" / "deep" / "own").write_bytes(b"x" * 50_000)
    os.link(tmp_path / "rows" / "1.sst", tmp_path / "a" / "1.sst")
    os.link(tmp_path / "a" / "deep" / "own", tmp_path / "b" / "own")
    branches = {"a": tmp_path / "a", "b": tmp_path / "b"}
    total, sizes = measure_branches([tmp_path / "rows", tmp_path / "none"], branches)
    assert 50_000 <= total < 60_000
    assert sizes["b"] == BranchSize(0, total)  # dropping one of them frees nothing
    assert sizes["a"].own == 0 and 150_000 <= sizes["a"].shared < 170_000
    (
        tmp_path / "rows" / "1.sst"
    ).unlink()  # as after a compaction on the server: the file now counts against the branch
    assert measure_branches([tmp_path / "rows"], branches)[1]["a"] == BranchSize(sizes["a"].shared - total, total)


def test_mostly_unshared_needs_size_and_share():
    assert BranchSize(LARGE_BYTES, LARGE_BYTES).is_mostly_unshared
    assert not BranchSize(LARGE_BYTES, LARGE_BYTES + 1).is_mostly_unshared
    assert not BranchSize(LARGE_BYTES - 1, 0).is_mostly_unshared


def test_free_space_respects_limit_and_reserve(tmp_path):
    free, size = measure(tmp_path)
    assert disk_for_branch(lambda: 5)(tmp_path) == (5, size)
    left, _ = disk_for_branch(lambda: size)(tmp_path)
    assert left < free  # though other programs may have freed some since
    assert disk_limit(tmp_path, 7) == 7
    assert disk_limit(tmp_path, "auto") == size // 4
