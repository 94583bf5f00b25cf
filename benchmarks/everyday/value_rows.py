"""Deterministic test data for `value_queries`: website visits, and shops with areas and images."""

import random
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from rethinkdb import r

SHOPS: Final = 60
_DAY: Final = datetime(2024, 2, 10, tzinfo=UTC)
_PAGES: Final = ["/", "/shop/lamps", "/shop/chairs/oak", "/cart", "/account/orders", "/help/returns", "/blog/2024/oak"]
_AGENTS: Final = [
    "Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/124.0",
    "Mozilla/5.0 (Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15 Version/17.3 Safari/605.1.15",
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64) Chrome/122.0.0.0 Safari/537.36",
    "curl/8.5.0",
]
_DAYS: Final = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"]


def _visit(number: int, rng: random.Random) -> dict[str, Any]:
    at = _DAY + timedelta(seconds=number * 41, milliseconds=rng.randrange(1000))
    query = f"?page={rng.randrange(1, 9)}&sort={rng.choice(['price', 'name'])}" if rng.random() < 0.6 else ""
    return {
        "id": f"v{number * 2654435761 % (1 << 32):08x}",
        "at": at,
        "stamp": at.strftime("%Y-%m-%dT%H:%M:%S") + rng.choice(["+00:00", "Z", "+01:00"]),
        "url": f"https://shop.example.org{rng.choice(_PAGES)}{query}",
        "agent": rng.choice(_AGENTS),
        "ip": ".".join(str(rng.randrange(256)) for _ in range(4)),
        "status": rng.choice([200, 200, 200, 301, 404, 500]),
        "took_ms": rng.expovariate(0.02),
        "bytes": rng.randrange(40_000_000),
        "flags": rng.randrange(256),
        "session": {
            "user": f"u{rng.randrange(400):03}",
            "cart": [rng.randrange(200) for _ in range(rng.randrange(9))],
        },
        "events": [
            {"name": rng.choice(["scroll", "click", "play"]), "x": rng.random(), "y": rng.random(), "after": after}
            for after in range(rng.randrange(7))
        ],
        "scores": {name: round(rng.random(), 3) for name in ("speed", "layout", "input", "memory")},
    }


def _shop(number: int, rng: random.Random) -> dict[str, Any]:
    longitude, latitude = rng.uniform(5, 15), rng.uniform(45, 55)
    corners = [(0.0, 0.0), (0.3, 0.02), (0.34, 0.25), (0.1, 0.3), (-0.05, 0.2)]
    return {
        "id": number,
        "name": f"Shop {number}",
        "place": r.point(longitude, latitude),
        "area": r.polygon(*(r.point(longitude + x, latitude + y) for x, y in corners)),
        "route": r.line(*(r.point(longitude + step * 0.1, latitude + step * 0.05) for step in range(6))),
        "logo": r.binary(rng.randbytes(900)),
        "hours": {day: {"from": rng.randrange(7, 11), "to": rng.randrange(16, 22)} for day in _DAYS},
        "sales": {f"2024-{month:02}": rng.randrange(100_000) / 100 for month in range(1, 13)},
        "staff": [{"name": f"Person {rng.randrange(900)}", "rate": rng.randrange(20, 60)} for _ in range(8)],
    }


def tables(visits: int) -> dict[str, list[dict[str, Any]]]:
    """The rows of each table."""
    rng = random.Random(13)
    return {
        "visits": [_visit(number, rng) for number in range(visits)],
        "shops": [_shop(number, rng) for number in range(SHOPS)],
    }


INDEXES: Final[dict[str, dict[str, dict[str, Any]]]] = {"shops": {"place": {"geo": True}, "area": {"geo": True}}}
