"""The CPU time of gets and inserts. With a baseline, both builds run throughout, and are measured in turns."""

from __future__ import annotations

import os
import random
import statistics
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any, Final

from benchmarks.closed_loop import encode, run
from benchmarks.large_table.built_table import BuiltTable, build_table
from benchmarks.large_table.orders import ORDERS, OTHER, as_term, order

ROUNDS: Final = 16  # after the first, which warms up
CLIENTS: Final = 16
HOT_ROWS: Final = 2000
BATCH_ROWS: Final = 100


def measure_queries(table: BuiltTable) -> None:
    numbers = count(table.rows)
    workloads: dict[str, tuple[Callable[[], Any], int, int]] = {  # (query, queries per round, rows per query)
        "get of a cached row": (lambda: _get(min(HOT_ROWS, table.rows)), 4000, 1),
        "get of any row": (lambda: _get(table.rows), 2000, 1),
        "insert into a small table": (lambda: OTHER.insert(order(next(numbers))), 500, 1),
        "insert of one row": (lambda: ORDERS.insert(order(next(numbers))), 400, 1),
        "insert in batches": (lambda: ORDERS.insert(as_term(_batch(numbers))), CLIENTS, BATCH_ROWS),
    }
    builds = [table, *([_table_of_baseline(table)] if table.baseline else [])]
    with ExitStack() as stack:
        servers = [stack.enter_context(build.serve()).process for build in builds]
        for name, (make, queries, rows) in workloads.items():
            costs: list[list[float]] = [[] for _ in servers]
            for number in range(1 + ROUNDS):
                for server, own in list(zip(servers, costs, strict=True))[:: 1 if number % 2 else -1]:
                    _evict_from_page_cache(server.data_dir)
                    bodies = [encode(make()) for _ in range(queries)]
                    own.append(run(server.port, server.pid, bodies, CLIENTS, 0, queries).cpu_us / rows)
            table.report(f"{name}, CPU µs per row", statistics.median(costs[0][1:]))
            if table.baseline:
                ratios = [ours / theirs for ours, theirs in zip(*costs, strict=True)]
                table.report(f"{name}, % of the baseline's", 100 * statistics.median(ratios[1:]))


def _table_of_baseline(table: BuiltTable) -> BuiltTable:
    """The other build writes its own files. Otherwise both would pay for a slower file format."""
    own = replace(table, program=table.baseline, data_dir=table.data_dir.with_name(f"baseline-{table.rows}"))
    if not own.data_dir.exists():
        build_table(own)
    return own


def _evict_from_page_cache(data_dir: Path) -> None:
    """Otherwise the build whose files were written last would find more of them in memory."""
    for path in data_dir.glob("rows/*.sst"):
        with suppress(FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _get(rows: int) -> Any:
    return ORDERS.get(order(random.randrange(rows))["id"])


def _batch(numbers: Iterator[int]) -> list[dict[str, Any]]:
    return [order(next(numbers)) for _ in range(BATCH_ROWS)]
