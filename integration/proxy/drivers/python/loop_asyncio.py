"""Runs the scenario with asyncio: python loop_asyncio.py PORT."""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

from async_runner import AsyncRunner
from rethinkdb import r
from scenario import full_scenario


async def rows(cursor: Any) -> AsyncIterator[Any]:
    while await cursor.fetch_next():
        yield await cursor.next()


async def gather(calls: list[Callable[[], Awaitable[Any]]]) -> list[Any]:
    return list(await asyncio.gather(*(call() for call in calls)))


async def main(port: int) -> None:
    await AsyncRunner(lambda: r.connect(port=port), gather, rows).run(full_scenario())


if __name__ == "__main__":
    r.set_loop_type("asyncio")
    asyncio.run(main(int(sys.argv[1])))
