"""Latency of long queries for one client, with and without reader processes: python -m benchmarks.long_queries.

The two servers are measured in turns, and must return the same results. Each process is pinned to a core, because the
kernel may put two on one core when the machine has other load.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import click
from rethinkdb import r

from benchmarks.closed_loop import encode
from benchmarks.load.dataset import CITIES, TABLE
from benchmarks.load.generator import frames
from benchmarks.load.workloads import Target
from benchmarks.readers import both_servers
from benchmarks.scale.serving import in_turns
from benchmarks.tables import print_columns, print_row

IS_RARE: Final = r.row["field0"] < ","  # one row in 66, which no index finds
OLD: Final = TABLE.filter(r.row["age"] > 30)
QUERIES: Final[dict[str, Any]] = {
    "filter, count": OLD.filter(IS_RARE).count(),
    "group, count": TABLE.group("city").count(),
    "reduce": TABLE["age"].reduce(lambda one, other: one + other),
    "map_reduce": TABLE.map(lambda row: {"n": 1, "ages": row["age"], "most": row["visits"]}).reduce(
        lambda one, other: {
            "n": one["n"] + other["n"],
            "ages": one["ages"] + other["ages"],
            "most": r.max([one["most"], other["most"]]),
        }
    ),
    "group, map, reduce": TABLE.group("city").map(lambda row: row["age"]).reduce(lambda one, other: one + other),
    "group, ungroup, sort": TABLE.group("city").sum("age").ungroup().order_by(r.desc("reduction")).limit(5),
    "concat_map, group, count": TABLE.concat_map(lambda row: row["tags"]).group(lambda tag: tag).count(),
    "between by index, sum": TABLE.between(CITIES[10], CITIES[35], index="city").sum("age"),
    "between by index, filter, count": TABLE.between(CITIES[10], CITIES[35], index="city")
    .filter(r.row["age"] > 30)
    .count(),
    "get_all by index, sum": TABLE.get_all(*CITIES[:5], index="city").sum("age"),
    "order_by index, map, sum": TABLE.order_by(index="created").map(r.row["age"]).sum(),
    "sort, limit 10": TABLE.order_by("age").limit(10),
    "filter, merge, pluck, sort, limit 10": OLD.merge({"double": r.row["age"] * 2})
    .pluck("id", "double", "city")
    .order_by(r.desc("double"), "city")
    .limit(10),
    "sort, limit 5000": TABLE.order_by("age").limit(5000),
    "pluck, sort": TABLE.pluck("id", "age", "city").order_by("age", "city"),
    "sort": TABLE.order_by("age", "city"),
    "filter with few hits": TABLE.filter((r.row["age"] == 30) & (r.row["visits"] == 0) & IS_RARE),
    "filter with no hits": TABLE.filter(r.row["visits"] == 7),
    "filter, limit 10": TABLE.filter((r.row["age"] == 30) & IS_RARE).limit(10),
    "filter, coerce_to array": TABLE.filter((r.row["age"] == 30) & IS_RARE).coerce_to("array"),
}


def _latency_ms(target: Target, query: Any) -> tuple[float]:
    return (1000 / target.replay(frames([encode(query)]), count=4).rate,)


@click.command(help=__doc__)
@click.option("--readers", default=1)
@click.option("--rows", default=50_000)
@click.option("--rounds", default=5, help="Measurements of each server; the median is printed.")
@click.option("--only", multiple=True, type=click.Choice(list(QUERIES)))
def main(readers: int, rows: int, rounds: int, only: Sequence[str]) -> None:
    with both_servers(readers, rows, 0, is_pinned=True) as targets:
        for target in targets.values():
            target.prepare()
        print_columns("query", "alone", "with readers", "speedup")
        for label in only or QUERIES:
            query = QUERIES[label]
            targets["readers"].check(query, targets["alone"].run(query))
            measures = {name: partial(_latency_ms, target, query) for name, target in targets.items()}
            [alone_ms], [parallel_ms] = in_turns(measures, rounds).values()
            print_row(label, alone_ms, parallel_ms, alone_ms / parallel_ms)


if __name__ == "__main__":
    main()
