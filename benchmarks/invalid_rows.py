"""The cost of refusing a large row that violates a schema, beside accepting one: python -m benchmarks.invalid_rows.

Only the last value of the row differs. Each check runs in a new process that may use 1 GiB.
"""

from __future__ import annotations

import json
import multiprocessing
import resource
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from typing import Any, Final

import click
import psutil

from benchmarks.tables import print_columns, print_row
from rewinddb.model.row_schema import RowSchema

MAX_BYTES: Final = 1 << 30
NULL: Final = {"type": "null"}
EVENT: Final = {
    "oneOf": [
        {"required": ["kind", "n"], "properties": {"kind": {"const": f"k{number}"}, "n": {"type": "number"}}}
        for number in range(10)
    ]
}


def events(size: int, last: bytes) -> bytes:
    return b'[%b{"kind":"k9","n":%b}]' % (b'{"kind":"k1","n":1},' * (size // 20), last)


def nested(schema: Any, levels: int) -> Any:
    return nested({"anyOf": [{"items": {"properties": {"a": schema}}}, NULL]}, levels - 1) if levels else schema


SHAPES: Final[dict[str, tuple[Any, Callable[[int, bytes], bytes]]]] = {  # a field's schema, and a builder of its value
    "a list of a tagged union": ({"items": EVENT}, events),
    "the same, five lists deep": (
        nested({"items": EVENT}, 5),
        lambda size, last: b'[{"a":' * 5 + events(size, last) + b"}]" * 5,
    ),
    "a map of numbers": (
        {"additionalProperties": {"type": "number"}},
        lambda size, last: b'{%b"z":%b}' % (b"".join(b'"%015d":1,' % key for key in range(size // 20)), last),
    ),
}


def check(text: str, row: bytes) -> tuple[float, float, bool]:
    """Returns the CPU milliseconds and the additional megabytes of a process's first check, and whether it passed."""
    resource.setrlimit(resource.RLIMIT_DATA, (MAX_BYTES, MAX_BYTES))
    schema = RowSchema(text)
    before, began_s = psutil.Process().memory_info().rss, time.process_time()
    is_valid = schema.problem(row) is None
    elapsed_s = time.process_time() - began_s
    return 1000 * elapsed_s, (1024 * resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) / 1e6, is_valid


@click.command(help=__doc__)
@click.option("--rounds", default=5, help="Measurements of each row, in turns.")
def main(rounds: int) -> None:
    print_columns("Nullable field", "MB", "Valid: ms", "Invalid: ms", "Valid: MB of memory", "Invalid: MB of memory")
    for name, (schema, build) in SHAPES.items():
        text = json.dumps({"properties": {"a": {"anyOf": [schema, NULL]}}})
        for megabytes in 1, 10:
            rows = {b'{"a":%b}' % build(megabytes * 10**6, last): last == b"1" for last in (b"1", b'"1"')}
            costs: dict[bool, list[tuple[float, float]]] = {True: [], False: []}
            for row in [*rows] * rounds:
                with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as process:
                    milliseconds, memory, is_valid = process.submit(check, text, row).result()
                assert is_valid == rows[row]
                costs[is_valid].append((milliseconds, memory))
            medians = (statistics.median(one[at] for one in side) for at in (0, 1) for side in costs.values())
            print_row(name, str(megabytes), *medians)


if __name__ == "__main__":
    main()
