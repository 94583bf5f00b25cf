"""Makes a connection of the driver's asyncio loop type survive a cancelled query, when imported.

The driver sets the result of the cancelled future, takes the InvalidStateError for a broken socket, and closes the
connection with all its queries. Here a task that is never cancelled waits for that future.
"""

import asyncio
from contextlib import suppress
from typing import Any, Final

from rethinkdb.asyncio_net import net_asyncio
from rethinkdb.errors import ReqlError

from rewinddb.driver_patches import CURRENT_SSL

_run_query: Final = net_asyncio.ConnectionInstance.run_query


async def _run_shielded(self: Any, query: Any, noreply: bool) -> Any:
    if noreply:
        return await _run_query(self, query, noreply)
    result = asyncio.get_running_loop().create_future()

    async def run() -> None:
        try:
            value = await _run_query(self, query, noreply)
        except Exception as error:
            if not result.cancelled():
                result.set_exception(error)
            return
        if not result.cancelled():
            result.set_result(value)
        elif isinstance(value, net_asyncio.AsyncioCursor):  # nobody will read it
            with suppress(ReqlError):
                await value.close()

    # An eager task sends the query at once, and so in the order of the calls. The driver's future keeps it alive.
    asyncio.Task(run(), loop=result.get_loop(), eager_start=True)
    return await result


net_asyncio.ConnectionInstance.run_query = _run_shielded
net_asyncio.ssl = CURRENT_SSL
