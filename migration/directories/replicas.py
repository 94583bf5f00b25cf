"""Chooses, for each key range of a table, the copy that has every acknowledged write.

A superblock has the version of each of its ranges. The copy on the table's current branch with the highest counter is
the newest. It has every write if the copies at hand include one from each set of voters that can acknowledge a write.

A directory that was copied long ago looks current unless another one knows better: see `has_run_since`.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, pairwise
from pathlib import Path
from typing import NamedTuple

from rewinddb.migration.directories.records import NO_BRANCH, Contract, Region, TableState, Version
from rewinddb.migration.directories.tree_keys import END, START
from rewinddb.migration.directories.trees import HASH_SHARDS, KeyRange


@dataclass
class TableCopy:
    """A readable file of a table.

    Attributes:
        versions: of each hash shard; None if its superblock is destroyed.
        is_behind: another directory has a later state of the table's Raft group.
        is_outdated: its server is known to have run after this directory was last written.
    """

    path: Path
    server_id: str | None
    versions: list[list[tuple[Region, Version]] | None]
    stored_bytes: int
    is_behind: bool = False
    is_outdated: bool = False


class RangeProblem(NamedTuple):
    """`voters` are the servers whose current directories would help."""

    keys: KeyRange
    problem: str
    voters: frozenset[str]
    is_missing: bool = False


@dataclass
class ShardSources:
    """The ranges of one hash shard to read from each file, and those that are missing or in doubt."""

    ranges: dict[Path, list[KeyRange]] = field(default_factory=dict)
    problems: list[RangeProblem] = field(default_factory=list)


class _Range(NamedTuple):
    """Keys on which all copies and the Raft state are uniform. A copy without a superblock has the version None."""

    keys: KeyRange
    contract: Contract | None
    branch: str | None
    versions: list[tuple[TableCopy, Version | None]]


def choose_sources(
    state: TableState | None, copies: Sequence[TableCopy], shard: int, avoided: Collection[Path] = ()
) -> ShardSources:
    """`state` is the newest one, if any directory has it. Files in `avoided` lose against equally new ones."""
    sources = ShardSources()
    for one in _ranges(state, copies, shard):
        holders = [(copy, version) for copy, version in one.versions if _holds(copy, version, one)]
        voters = frozenset(chain.from_iterable(one.contract.voters if one.contract else ()))
        if not holders:
            if one.branch != NO_BRANCH:  # otherwise it has never had a primary replica, and so no rows
                sources.problems.append(
                    RangeProblem(one.keys, "no directory has a readable copy", voters, is_missing=True)
                )
            continue
        best, version = max(holders, key=lambda holder: (*_rank(holder[1], one.branch), holder[0].path not in avoided))
        ranges = sources.ranges.setdefault(best.path, [])
        is_adjacent = bool(ranges) and ranges[-1][1] == one.keys[0]
        ranges.append((ranges.pop()[0], one.keys[1]) if is_adjacent else one.keys)
        if version is None:
            continue  # reading it reports the damage
        current = {copy.server_id for copy, known in holders if known is not None and not copy.is_outdated}
        if not current or (best.is_behind and version.branch != one.branch):
            sources.problems.append(RangeProblem(one.keys, f"the copy in {best.path.parent} is outdated", voters))
        elif state is not None and one.contract is not None and not _has_every_write(state, one.contract, current):
            sources.problems.append(RangeProblem(one.keys, "acknowledged writes may be missing", voters))
    return sources


def has_run_since(copy: TableCopy, own: TableState, state: TableState) -> bool:
    """Whether the newest `state` proves that the copy's server ran after it had stored the state `own`.

    It did if it was the only replica, without which nothing changes, or if it has begun a branch as the primary one.
    """
    if not copy.is_behind:
        return False
    return own.servers == {copy.server_id} or any(
        one.contract is not None and one.contract.primary == copy.server_id and version.branch != one.branch
        for shard in range(HASH_SHARDS)
        for one in _ranges(state, [copy], shard)
        if (version := one.versions[0][1]) is not None
    )


def _ranges(state: TableState | None, copies: Sequence[TableCopy], shard: int) -> Iterator[_Range]:
    contracts = _in_shard([(one.region, one) for one in state.contracts.values()] if state else [], shard)
    branches = _in_shard(list(state.branches.items()) if state else [], shard)
    regions = [*contracts, *branches, *(entry for copy in copies for entry in copy.versions[shard] or ())]
    edges = {START, END, *(edge for region, _ in regions for edge in (region.left, region.right) if edge < END)}
    for left, right in pairwise(sorted(edges)):
        versions = [
            (copy, None if (stored := copy.versions[shard]) is None else _at(stored, left) or Version(NO_BRANCH, 0))
            for copy in copies
        ]
        yield _Range((left, right), _at(contracts, left), _at(branches, left), versions)


def _in_shard[T](values: list[tuple[Region, T]], shard: int) -> list[tuple[Region, T]]:
    return [(region, value) for region, value in values if region.is_in_shard(shard)]


def _at[T](values: Sequence[tuple[Region, T]], key: bytes) -> T | None:
    return next((value for region, value in reversed(values) if region.left <= key < region.right), None)


def _holds(copy: TableCopy, version: Version | None, one: _Range) -> bool:
    """A server that was killed just after creating a table may be its only replica, and have no branch yet."""
    if version is None or version.branch != NO_BRANCH:
        return True
    return not copy.is_behind and one.contract is not None and one.contract.replicas == [copy.server_id]


def _rank(version: Version | None, current_branch: str | None) -> tuple[bool, int]:
    return (False, -1) if version is None else (version.branch == current_branch, version.counter)


def _has_every_write(state: TableState, contract: Contract, servers: Collection[str | None]) -> bool:
    is_single = state.config.settings["write_acks"] == "single"
    return all(
        sum(voter in servers for voter in voters) >= (len(voters) if is_single else (len(voters) + 1) // 2)
        for voters in contract.voters
    )
