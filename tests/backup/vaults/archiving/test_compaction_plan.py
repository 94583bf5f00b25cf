"""Which segments are merged: few remain, and each byte is written only a few times, at any rate of writes."""

import random
from copy import replace

import pytest

from rewinddb.backup.vaults.archiving.compaction_plan import (
    LARGE_BYTES,
    MAX_MERGE_SEGMENTS,
    MERGED_BYTES,
    MIN_MERGE_SEGMENTS,
    due_merges,
    find_runs,
)
from rewinddb.backup.vaults.format.manifest import merged_name
from tests.backup.vault_kit import segment_name

MANY, MOST = MIN_MERGE_SEGMENTS, MAX_MERGE_SEGMENTS


def sized(first, last, size):
    return replace(segment_name(first, last), stored_bytes=size)


def due(segments):
    return [group for run in find_runs(segments) for group in due_merges(run)]


def spans(groups):
    return [(group[0].first_index, group[-1].last_index) for group in groups]


@pytest.mark.parametrize(
    ("sizes", "merged"),
    [
        ([], []),
        ([9] * (MANY - 1), []),
        ([9] * MANY, [(1, MANY)]),
        ([9] * (MOST + MANY), [(1, MOST), (MOST + 1, MOST + MANY)]),
        ([9] * MANY + [None, 9], [(1, MANY)]),
        ([9, None] + [9] * MANY, [(3, MANY + 2)]),
        ([540] * 5 + [9] * MANY, [(6, MANY + 5)]),  # the earlier merges are not written again
        ([540] * 30 + [9] * 30, [(1, 60)]),
        (([9] * 29 + [9000]) * 21, [(1, MOST)]),  # no group grows enough, but the run must not become endless
        ([LARGE_BYTES] + [9] * MANY, [(2, MANY + 1)]),
        ([9, 9, LARGE_BYTES], [(1, 2)]),
        ([9, LARGE_BYTES, 9, LARGE_BYTES], []),
        ([9, 9, None, LARGE_BYTES], []),  # the gap may be repaired
        ([MERGED_BYTES // 16] * 16, []),  # the next one may be small enough to fit
        ([MERGED_BYTES // 16] * 40, [(1, 16), (17, 32)]),
    ],
)
def test_groups_that_are_due(sizes, merged):
    """`sizes` are those of segments with one entry each; None is a gap."""
    assert spans(due([sized(at, at, size) for at, size in enumerate(sizes, 1) if size])) == merged


def test_segments_wait_while_one_of_their_run_has_parts():
    waiting = [sized(1, 1, 9), sized(2, 3, 18), sized(4, 4, 9), sized(5, 5, 9), sized(6, 6, LARGE_BYTES)]
    assert due([*waiting, sized(2, 2, 9)]) == [] and spans(due(waiting)) == [(1, 5)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_any_mix_of_sizes_is_written_at_most_four_times_and_leaves_few_segments(seed):
    rng = random.Random(seed)
    typical, spread = rng.choice((150, 1000, 20_000, 1_000_000)), rng.choice((0, 0.5, 2))
    segments, log, rewritten = [], 0, 0
    for index in range(1, 12_000):
        segments.append(sized(index, index, 130 + int(typical * rng.lognormvariate(0, spread))))
        log += segments[-1].stored_bytes
        if index % 60 == 0:
            for group in due(segments):
                merged = replace(merged_name(group), stored_bytes=sum(one.stored_bytes for one in group))
                assert 1 < len(group) == len(segments[segments.index(group[0]) : segments.index(group[-1]) + 1])
                assert merged.stored_bytes <= MERGED_BYTES
                segments[segments.index(group[0]) : segments.index(group[-1]) + 1] = [merged]
                rewritten += merged.stored_bytes
            ends = [at for at, one in enumerate(segments) if one.stored_bytes >= LARGE_BYTES]
            del segments[: max(ends, default=0)]
            assert len(segments) <= MOST + MANY
    assert rewritten <= 3 * log
