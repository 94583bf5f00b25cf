"""Rows of 1.3 KB: YCSB's ten fields of 100 random characters, and a few typed fields.

They are the same in every run, so that both servers get the same data and the results of queries can be checked.
"""

import random
import string
from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Any, Final

import orjson
from rethinkdb import r

from benchmarks.closed_loop import encode
from benchmarks.load.generator import frames

TABLE: Final = r.table("docs")
BATCH: Final = 200  # rows in one insert of a load
ROWS_PER_REF: Final = 10
KEY_TEXT: Final = '"user'  # occurs once in a row's JSON
CITIES: Final = [f"city {number:02}" for number in range(50)]
INDEXES: Final = {
    "city": r.row["city"],
    "ref": r.row["ref"],
    "created": r.row["created"],
    "city_age": [r.row["city"], r.row["age"]],
}


def key(number: int) -> str:
    """Returns a key that is spread pseudo-randomly over the table."""
    return f"{number * 0x9E3779B97F4A7C15 % (1 << 64):016x}"


def created(number: int) -> dict[str, object]:
    return {"$reql_type$": "TIME", "epoch_time": 1_577_836_800 + number, "timezone": "+00:00"}


def _array(items: Iterable[object]) -> list[object]:
    """The term MAKE_ARRAY."""
    return [2, list(items)]


def encode_each(make: Callable[[Any], Any], terms: Iterable[object]) -> list[bytes]:
    """Encodes `make(term)` for terms in wire format. It fills in a template, which is much faster than the driver."""
    head, tail = encode(make("PLACEHOLDER")).split(b'"PLACEHOLDER"')
    return [head + orjson.dumps(term) + tail for term in terms]


class Dataset:
    """The rows, in wire format, and the files of queries on them."""

    def __init__(self, count: int) -> None:
        self.count = count
        self._files: dict[str, str] = {}

    @cached_property
    def rows(self) -> list[dict[str, Any]]:
        rng = random.Random(42)
        pool = "".join(rng.choices(string.ascii_letters + string.digits + " .,-", k=1 << 20)).replace("user", "USER")

        def text(length: int) -> str:
            return pool[(start := rng.randrange(len(pool) - length)) : start + length]

        return [
            {
                **{f"field{at}": text(100) for at in range(10)},
                "id": f"user{key(number)}",
                "age": rng.randrange(18, 78),
                "city": rng.choice(CITIES),
                "ref": number // ROWS_PER_REF,
                "visits": 0,
                "created": created(number),
                "tags": _array([f"tag{number % 7}", f"tag{number % 11}", number % 13]),
                "address": {
                    "street": text(20),
                    "zip": f"{number % 100_000:05}",
                    "geo": {"lat": round(rng.uniform(-90, 90), 6), "lon": round(rng.uniform(-180, 180), 6)},
                },
            }
            for number in range(self.count)
        ]

    def column(self, field: str) -> list[Any]:
        return [row[field] for row in self.rows]

    def queries(self, name: str, make: Callable[[], Iterable[bytes]]) -> str:
        """A file of queries, which is written on the first call with its name."""
        if name not in self._files:
            self._files[name] = frames(make())
        return self._files[name]

    def for_each_key(self, name: str, make: Callable[[Any], Any]) -> str:
        return self.queries(name, lambda: encode_each(make, self.column("id")))

    def inserts(self, durability: str) -> str:
        batches = (_array(self.rows[at : at + BATCH]) for at in range(0, self.count, BATCH))
        return self.queries(
            durability, lambda: encode_each(lambda rows: TABLE.insert(rows, durability=durability), batches)
        )
