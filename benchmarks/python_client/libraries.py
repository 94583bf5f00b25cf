"""Measures one library's calls: python -m benchmarks.python_client.libraries NAME PORT

For each job that a line of standard input names, it prints the microseconds of CPU time for a call or a row. These
include building the query, and the kernel's share of sending it. Each library has a process of its own, because
`import rewinddb` also makes the official driver faster.
"""

import asyncio
import sys
import time
from collections.abc import Callable
from inspect import isawaitable
from itertools import count, islice
from typing import Any, Final, NamedTuple

HOST: Final = "127.0.0.1"
JOBS: Final = ("get", "insert", "row of a batch", "row of a scan")
CALLS: Final = 100
BATCH_ROWS: Final = 200
SCAN_ROWS: Final = 2000
type Row = dict[str, Any]


class Library(NamedTuple):
    """Calls on an empty table. Each returns its result, or something to await."""

    insert: Callable[[Row], Any]
    insert_many: Callable[[list[Row]], Any]
    get: Callable[[int], Any]
    scan: Callable[[], Any]


def make_row(number: int) -> Row:
    return {
        "id": number,
        "tenant": f"tenant-{number % 50}",
        "title": f"The title of task {number}",
        "state": "open",
        "owner": "ann@example.org",
        "is_done": False,
        "priority": number % 5,
        "hours": number / 8 + 0.1,
        "created": 1_772_366_400 + number,
        "note": "Some text of about the length of a sentence.",
    }


async def _completed(result: Any) -> Any:
    return await result if isawaitable(result) else result


async def _reql(name: str, port: int) -> Library:
    from rethinkdb import r

    if "driver" in name:
        r.set_loop_type("asyncio" if "asyncio" in name else None)
        conn = await _completed(r.connect(HOST, port))
    else:
        import rewinddb

        conn = getattr(rewinddb, name)(f"rethinkdb://{HOST}:{port}")
    await _completed(r.table_create(table := name.replace(" ", "_")).run(conn))
    tasks = r.table(table)

    async def read_cursor() -> list[Row]:
        return [row async for row in await tasks.run(conn)]

    def insert(rows: Any) -> Any:
        return tasks.insert(rows).run(conn)

    scan = {"driver": lambda: list(tasks.run(conn)), "asyncio driver": read_cursor}.get(name, lambda: tasks.run(conn))
    return Library(insert, insert, lambda key: tasks.get(key).run(conn), scan)


def _psycopg(port: int) -> Library:
    """A column for each field, and rows as dicts, as the other libraries return them."""
    import psycopg
    from psycopg.rows import dict_row

    conn = psycopg.connect(host=HOST, port=port, user="bench", dbname="desk", autocommit=True, row_factory=dict_row)
    types = {int: "bigint", str: "text", bool: "boolean", float: "float8"}
    columns = ", ".join(f"{name} {types[type(value)]}" for name, value in make_row(0).items())
    conn.execute(f"CREATE TABLE tasks ({columns}, PRIMARY KEY (id))")
    insert = f"INSERT INTO tasks VALUES ({', '.join(f'%({name})s' for name in make_row(0))})"
    return Library(
        lambda row: conn.execute(insert, row),
        lambda rows: conn.cursor().executemany(insert, rows),
        lambda key: conn.execute("SELECT * FROM tasks WHERE id = %s", [key]).fetchone(),
        lambda: conn.execute("SELECT * FROM tasks").fetchall(),
    )


def _pymongo(port: int) -> Library:
    from pymongo import MongoClient

    tasks: Any = MongoClient(HOST, port, directConnection=True).desk.tasks
    return Library(
        tasks.insert_one, tasks.insert_many, lambda key: tasks.find_one({"_id": key}), lambda: list(tasks.find())
    )


async def _microseconds(call: Callable[[Any], Any], arguments: Any, rows_per_call: int = 1) -> float:
    first, *others = arguments
    is_async = isawaitable(result := call(first))  # this call warms up
    await _completed(result)
    started_s = time.process_time()
    for argument in others:
        await call(argument) if is_async else call(argument)
    return (time.process_time() - started_s) * 1e6 / len(others) / rows_per_call


async def serve(name: str, port: int) -> None:
    others = {"psycopg": _psycopg, "PyMongo": _pymongo}
    library = others[name](port) if name in others else await _reql(name, port)
    numbers = count()

    def new_rows(size: int) -> list[Row]:
        rows = [make_row(number) for number in islice(numbers, size)]
        return [{"_id": row.pop("id"), **row} for row in rows] if name == "PyMongo" else rows

    await _completed(library.insert_many(rows := new_rows(SCAN_ROWS)))
    assert await _completed(library.get(1)) == rows[1] and len(await _completed(library.scan())) == SCAN_ROWS
    assert ("rewinddb" in sys.modules) == name.endswith("Client")
    jobs = {
        "get": lambda: _microseconds(library.get, range(CALLS)),
        "insert": lambda: _microseconds(library.insert, new_rows(CALLS)),
        "row of a batch": lambda: _microseconds(
            library.insert_many, [new_rows(BATCH_ROWS) for _ in range(3)], BATCH_ROWS
        ),
        "row of a scan": lambda: _microseconds(lambda _: library.scan(), range(3), SCAN_ROWS),
    }
    for line in sys.stdin:
        sys.stdout.write(f"{await jobs[line.strip()]()}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(serve(sys.argv[1], int(sys.argv[2])))
