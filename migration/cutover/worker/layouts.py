"""Chooses the shards and replicas of a table that reverse replication creates at the source. Pure."""

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any

Layout = list[dict[str, Any]]
"""The field `shards` of a row of `table_config`."""


def shape_of(layout: Layout) -> tuple[int, int]:
    """The number of shards, and the number of replicas of the shard that has the fewest."""
    return len(layout), min(len(shard["replicas"]) for shard in layout)


def usual_layout(layouts: Sequence[Layout]) -> Layout | None:
    """One of the most common shape; among equally common shapes, the one with the most replicas."""
    counts = Counter(map(shape_of, layouts))
    return max(layouts, key=lambda one: (counts[shape_of(one)], *reversed(shape_of(one))), default=None)


def with_shards(layout: Layout, shards: int) -> Layout:
    """The same replica sets for another number of shards."""
    return [layout[at % len(layout)] for at in range(shards)]


def fits(layout: Layout, servers: Collection[str]) -> bool:
    """Whether all its replicas are among these servers."""
    return all(name in servers for shard in layout for name in shard["replicas"])
