"""The rows of the table `orders`. Each follows from its number, so that any result can be checked."""

import json
import random
from base64 import b64encode
from hashlib import shake_128
from typing import Any, Final
from uuid import UUID

from rethinkdb import r

ORDERS: Final = r.table("orders")
OTHER: Final = r.table("other")  # has the rows 0 and 1, for the queries of an application that is not affected
INDEXES: Final = ("customer", "created")
UNIQUE_INDEX: Final = "email"
FIRST_EPOCH_S: Final = 1_600_000_000
TOTALS: Final = 1000
SAMPLES: Final = 50


def order(number: int) -> dict[str, Any]:
    noise = shake_128(str(number).encode()).digest(156)
    return {
        "id": str(UUID(bytes=noise[:16])),
        "email": f"{noise[16:24].hex()}@example.com",
        "customer": int.from_bytes(noise[24:26]),
        "created": {"$reql_type$": "TIME", "epoch_time": FIRST_EPOCH_S + number, "timezone": "+00:00"},
        "status": "open",
        "total": number % TOTALS + 1,
        "note": b64encode(noise[27:]).decode(),
    }


def as_term(value: object) -> Any:
    """Sends a value as JSON text, which the driver encodes much faster than a tree of terms."""
    return r.json(json.dumps(value, separators=(",", ":")))


def check_orders(conn: Any, numbers: range, table: Any = ORDERS) -> None:
    """Asserts that a table has these orders: by their count and their sum, and by samples through every index."""
    assert table.count().run(conn) == len(numbers)
    assert table.sum("total").run(conn) == sum(number % TOTALS + 1 for number in numbers)
    for expected in map(order, random.sample(numbers, min(SAMPLES, len(numbers)))):
        for index in ("id", UNIQUE_INDEX, *INDEXES):
            found = table.get_all(as_term(expected[index]), index=index).filter({"id": expected["id"]})
            assert list(found.run(conn, time_format="raw")) == [expected], (index, expected)
