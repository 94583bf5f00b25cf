"""Test data for the everyday queries: a shop's orders, customers and products.

The rows are deterministic, so that both servers hold the same data and runs are comparable.
"""

import random
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from rethinkdb import r

from benchmarks.everyday import app_rows, value_rows

CUSTOMERS: Final = 600
PRODUCTS: Final = 200
FIRST_DAY: Final = datetime(2023, 1, 1, tzinfo=UTC)

_CITIES: Final = [
    ("Oslo", "NO", 10.75, 59.91), ("Malmö", "SE", 13.0, 55.6), ("Lyon", "FR", 4.83, 45.76),
    ("Porto", "PT", -8.61, 41.15), ("Kraków", "PL", 19.94, 50.06), ("Graz", "AT", 15.44, 47.07),
    ("Gent", "BE", 3.73, 51.05), ("Cork", "IE", -8.47, 51.9), ("Bari", "IT", 16.87, 41.12),
    ("Turku", "FI", 22.27, 60.45), ("Aarhus", "DK", 10.2, 56.16), ("Leeds", "GB", -1.55, 53.8),
]  # fmt: skip
_FIRST: Final = ["Ada", "Björn", "Chloé", "Dario", "Elif", "Femke", "Gus", "Hana", "Ivo", "Jana", "Kofi", "Lin"]
_LAST: Final = ["Aalto", "Berg", "Costa", "Dubois", "Eriksen", "Fischer", "Gallo", "Hughes", "Iversen", "Jansen"]
_THINGS: Final = ["lamp", "chair", "desk", "rug", "shelf", "mirror", "clock", "vase", "stool", "bench"]
_KINDS: Final = ["oak", "steel", "linen", "glass", "wool", "cork"]
_TAGS: Final = ["gift", "express", "fragile", "repeat", "b2b", "sale", "newsletter", "pickup", "insured", "bulky"]
_STATES: Final = ["new", "paid", "packed", "shipped", "delivered", "returned"]
_WORDS: Final = [
    "please", "leave", "the", "parcel", "with", "the", "neighbour", "at", "number", "nine", "if", "nobody", "opens",
    "ring", "twice", "bell", "is", "broken", "call", "before", "delivery", "thank", "you", "very", "much", "and",
    "have", "a", "nice", "day", "last", "box", "arrived", "late",
]  # fmt: skip


def _customer(number: int, rng: random.Random) -> dict[str, Any]:
    first, last = rng.choice(_FIRST), rng.choice(_LAST)
    city, country, _, _ = rng.choice(_CITIES)
    row = {
        "id": f"c{number:04}",
        "name": {"first": first, "last": last},
        "email": f"{first}.{last}{number}@{rng.choice(['example.com', 'mail.example.org', 'shop.example.net'])}",
        "city": city,
        "country": country,
        "since": FIRST_DAY - timedelta(days=rng.randrange(1500), seconds=rng.randrange(86_400)),
        "settings": {"language": country.lower(), "mail": {"news": rng.random() < 0.4, "offers": rng.random() < 0.2}},
    }
    if rng.random() < 0.3:
        row["company"] = f"{last} & {rng.choice(_LAST)}"
    return row


def _product(number: int, rng: random.Random) -> dict[str, Any]:
    kind, thing = rng.choice(_KINDS), rng.choice(_THINGS)
    return {
        "id": f"p{number:03}",
        "name": f"{kind} {thing}",
        "category": thing,
        "price": round(rng.uniform(5, 400), 2),
        "stock": rng.randrange(100),
        "sizes": rng.sample(["S", "M", "L", "XL"], rng.randrange(1, 5)),
    }


def _order(number: int, products: list[dict[str, Any]], rng: random.Random) -> dict[str, Any]:
    items = [
        {"sku": product["id"], "name": product["name"], "qty": rng.randrange(1, 6), "price": product["price"]}
        for product in rng.sample(products, rng.randrange(1, 6))
    ]
    city, country, longitude, latitude = rng.choice(_CITIES)
    placed = FIRST_DAY + timedelta(seconds=rng.randrange(2 * 365 * 86_400), milliseconds=rng.randrange(1000))
    status = rng.choice(_STATES)
    steps = _STATES[: _STATES.index(status) + 1]
    row = {
        "id": f"{number * 0x9E3779B97F4A7C15 % (1 << 64):016x}",
        "number": number,
        "customer": f"c{rng.randrange(CUSTOMERS):04}",
        "status": status,
        "placed": placed,
        "items": items,
        "total": round(sum(item["qty"] * item["price"] for item in items), 2),
        "currency": rng.choice(["EUR", "EUR", "EUR", "SEK", "GBP"]),
        "tags": rng.sample(_TAGS, rng.randrange(5)),
        "ship_to": {
            "name": f"{rng.choice(_FIRST)} {rng.choice(_LAST)}",
            "street": f"{rng.choice(_LAST)} street {rng.randrange(1, 200)}",
            "city": city,
            "country": country,
            "zip": f"{rng.randrange(100_000):05}",
        },
        "place": r.point(round(longitude + rng.uniform(-0.2, 0.2), 5), round(latitude + rng.uniform(-0.2, 0.2), 5)),
        "history": [{"at": placed + timedelta(hours=9 * at), "status": step} for at, step in enumerate(steps)],
        "note": " ".join(rng.choices(_WORDS, k=rng.randrange(4, 30))),
        "paid_with": rng.choice(["card", "invoice", None]),
    }
    if rng.random() < 0.25:
        row["discount"] = {"code": rng.choice(["SPRING", "HELLO", "VIP"]), "percent": rng.choice([5, 10, 20])}
    if rng.random() < 0.15:
        row["rating"] = rng.randrange(1, 6)
    return row


def tables(orders: int) -> dict[str, list[dict[str, Any]]]:
    """The rows of each table."""
    rng = random.Random(7)
    products = [_product(number, rng) for number in range(PRODUCTS)]
    return {
        "products": products,
        "customers": [_customer(number, rng) for number in range(CUSTOMERS)],
        "orders": [_order(number, products, rng) for number in range(orders)],
    }


INDEXES: Final[dict[str, dict[str, dict[str, Any]]]] = {
    "orders": {
        "customer": {},
        "status": {},
        "placed": {},
        "tags": {"multi": True},
        "status_placed": {"fields": ["status", "placed"]},
        "place": {"geo": True},
    },
    "customers": {"city": {}},
    **app_rows.INDEXES,
    **value_rows.INDEXES,
}


def load(conn: Any, orders: int) -> None:
    """Creates and fills the tables and their indexes in the connection's empty database."""
    others = (app_rows.tables(orders), value_rows.tables(orders))
    for name, rows in {**tables(orders), **others[0], **others[1]}.items():
        r.table_create(name).run(conn)
        for first in range(0, len(rows), 200):
            done = r.table(name).insert(rows[first : first + 200], durability="soft").run(conn)
            if done["errors"]:
                raise RuntimeError(done["first_error"])
    r.table("orders").index_create("skus", r.row["items"]["sku"], multi=True).run(conn)
    for name, indexes in INDEXES.items():
        for index, options in indexes.items():
            others = {key: value for key, value in options.items() if key != "fields"}
            by = [[r.row[field] for field in options["fields"]]] if "fields" in options else []
            r.table(name).index_create(index, *by, **others).run(conn)
        r.table(name).index_wait().run(conn)
