"""Queries that join, group, sort and combine streams, over the data of `rows` and `app_rows`.

Results must be equal on every server.
"""

from datetime import timedelta
from typing import Any, Final

from rethinkdb import r

from benchmarks.everyday.app_queries import (
    CUSTOMERS,
    JOBS,
    MESSAGES,
    NEXT_DAY,
    NOON,
    ORDERS,
    PRODUCTS,
    READINGS,
    SENSORS,
    USERS,
    of_room,
)
from benchmarks.everyday.app_rows import FIRST_SECOND
from benchmarks.everyday.rows import FIRST_DAY
from benchmarks.everyday.wrappers import AnyOrder

YEAR: Final = FIRST_DAY + timedelta(days=365)


def orders_of(customer: Any) -> Any:
    return ORDERS.get_all(customer["id"], index="customer")


JOINED: Final[dict[str, Any]] = {
    "paid orders with customers": ORDERS.get_all("paid", index="status")
    .eq_join("customer", CUSTOMERS)
    .without({"right": ["id", "settings"]})
    .zip()
    .pluck("id", "number", "email", "total"),
    "joined twice": JOBS.get_all("mail", index="queue")
    .map(lambda one: {"job": one["id"], "user": one["payload"]["user"]})
    .eq_join("user", USERS)
    .without({"right": ["id", "profile"]})
    .zip()
    .eq_join("user", MESSAGES, index="author")
    .map(lambda pair: {"job": pair["left"]["job"], "room": pair["right"]["room"]})
    .distinct()
    .count(),
    "joined, filtered, sorted, a page": ORDERS.eq_join("customer", CUSTOMERS)
    .filter(lambda pair: pair["right"]["country"] == "SE")
    .zip()
    .order_by(r.desc("placed"), "id")
    .skip(20)
    .limit(20)
    .pluck("id", "placed", "email"),
    "joined and grouped": ORDERS.eq_join("customer", CUSTOMERS)
    .group(lambda pair: pair["right"]["country"])
    .sum(lambda pair: pair["left"]["total"])
    .ungroup()
    .order_by(r.desc("reduction")),
    "joined by an index": USERS.order_by(index="id")
    .limit(50)
    .eq_join("id", MESSAGES, index="author")
    .map(lambda pair: pair["right"].merge({"handle": pair["left"]["handle"]}))
    .count(),
    "joined by a computed key": SENSORS.eq_join(
        lambda one: [one["id"], FIRST_SECOND + timedelta(seconds=3)], READINGS, index="sensor_at"
    ).count(),
    "joined by a nested field": JOBS.filter({"state": "failed"}).eq_join(r.row["payload"]["user"], USERS).zip().count(),
    "customers and their orders": AnyOrder(
        CUSTOMERS.get_all("Oslo", index="city").merge(
            lambda one: {"orders": orders_of(one).pluck("id", "number", "total").coerce_to("array")}
        )
    ),
    "three levels": AnyOrder(
        CUSTOMERS.get_all("Turku", index="city").map(
            lambda one: {
                "customer": one["email"],
                "orders": orders_of(one)
                .map(
                    lambda order: {
                        "id": order["id"],
                        "items": order["items"].map(
                            lambda item: {
                                "qty": item["qty"],
                                "product": PRODUCTS.get(item["sku"]).pluck("name", "stock"),
                            }
                        ),
                    }
                )
                .coerce_to("array"),
            }
        )
    ),
    "rows of an array of keys": AnyOrder(
        MESSAGES.order_by(index="id")
        .limit(300)
        .merge(
            lambda one: {
                "mentions": USERS.get_all(r.args(one["mentions"])).pluck("id", "handle", "karma").coerce_to("array")
            }
        )
        .without("text")
    ),
    "keys first, then their rows": CUSTOMERS.get_all("Oslo", "Porto", index="city")["id"]
    .coerce_to("array")
    .do(lambda ids: ORDERS.get_all(r.args(ids), index="customer").pluck("id", "total")),
    "filtered by another table": ORDERS.filter(lambda one: CUSTOMERS.get(one["customer"])["city"] == "Graz").count(),
    "last message of each user": USERS.order_by(index="handle")
    .limit(40)
    .map(
        lambda one: {
            "handle": one["handle"],
            "last": MESSAGES.get_all(one["id"], index="author")
            .order_by(r.desc("sent"))
            .limit(1)
            .pluck("id", "sent")
            .coerce_to("array"),
        }
    ),
    "best sold products": PRODUCTS.merge(lambda one: {"orders": ORDERS.get_all(one["id"], index="skus").count()})
    .order_by(r.desc("orders"), "id")
    .limit(10)
    .pluck("id", "name", "orders"),
    "has one, as an ORM asks": USERS.get("u007").merge(
        lambda one: r.branch(
            one.has_fields("id"),
            {
                "latest": MESSAGES.get_all(one["id"], index="author")
                .order_by(r.desc("sent"))
                .limit(1)
                .coerce_to("array")
                .do(lambda found: r.branch(found.count() == 1, found.nth(0), None))
            },
            {},
        )
    ),
    "has many, as an ORM asks": AnyOrder(
        USERS.get("u011").do(
            lambda one: r.branch(
                one == None,  # noqa: E711
                None,
                one.merge(
                    {
                        "messages": MESSAGES.get_all(one["id"], index="author").coerce_to("array"),
                        "jobs": JOBS.filter(lambda job: job["payload"]["user"] == one["id"]).coerce_to("array"),
                    }
                ),
            )
        )
    ),
    "inner join of two tables": SENSORS.inner_join(
        SENSORS, lambda one, other: (one["kind"] == other["kind"]) & (one["id"] < other["id"])
    ).count(),
    "inner join with equal fields": PRODUCTS.inner_join(
        PRODUCTS.filter(r.row["price"] > 380), lambda one, other: one["category"] == other["category"]
    )
    .map(lambda pair: [pair["left"]["id"], pair["right"]["id"]])
    .count(),
    "outer join zipped": SENSORS.outer_join(
        PRODUCTS.filter(r.row["stock"] < 8), lambda one, other: one["limits"]["low"] == other["stock"]
    )
    .zip()
    .count(),
    "a room with its people": of_room("room21")
    .coerce_to("array")
    .do(
        lambda found: {
            "messages": found.count(),
            "people": USERS.get_all(r.args(found["author"].distinct())).order_by("handle")["handle"],
        }
    ),
    "lines of orders with products": ORDERS.between(["paid", r.minval], ["paid", r.maxval], index="status_placed")
    .concat_map(lambda one: one["items"].merge({"order": one["id"]}))
    .eq_join("sku", PRODUCTS)
    .map(lambda pair: {"order": pair["left"]["order"], "category": pair["right"]["category"]})
    .group("category")
    .count(),
    "a tree of answers": MESSAGES.order_by(index="id")
    .filter(r.row.has_fields("answers"))
    .limit(60)
    .map(
        lambda one: MESSAGES.get(one["answers"]).do(
            lambda before: {
                "id": one["id"],
                "before": before["id"],
                "first": r.branch(
                    before.has_fields("answers"), MESSAGES.get(before["answers"])["author"], before["author"]
                ),
            }
        )
    ),
}

GROUPED: Final[dict[str, Any]] = {
    "by two fields, as rows": ORDERS.group("status", "currency")
    .count()
    .ungroup()
    .map(lambda one: {"status": one["group"][0], "currency": one["group"][1], "count": one["reduction"]})
    .order_by("status", "currency"),
    "by a month": ORDERS.group([r.row["placed"].year(), r.row["placed"].month()]).sum("total").ungroup(),
    "by a field and a function": ORDERS.group("status", lambda one: one["items"].count()).avg("total"),
    "by an index with several values, sorted": ORDERS.group(index="tags")
    .count()
    .ungroup()
    .order_by(r.desc("reduction"), "group")
    .limit(5),
    "filtered, grouped, counted": MESSAGES.filter(r.row["likes"] > 20)
    .group("room")
    .count()
    .ungroup()
    .filter(lambda one: one["reduction"] > 20)
    .order_by("group"),
    "the three best of each group": PRODUCTS.group("category").order_by(r.desc("price"), "id").limit(3)["id"].ungroup(),
    "the newest of each group": ORDERS.group("customer")
    .max("placed")
    .ungroup()
    .map(lambda one: one["reduction"]["id"]),
    "names of each group": CUSTOMERS.group("city")["email"]
    .ungroup()
    .map(lambda one: {"city": one["group"], "emails": one["reduction"].order_by(lambda email: email)}),
    "mapped and reduced": READINGS.group("sensor").map(lambda one: one["value"]).reduce(lambda one, other: one + other),
    "several aggregates per group": READINGS.group("sensor")
    .map(lambda one: {"n": 1, "sum": one["value"], "least": one["value"]})
    .reduce(
        lambda one, other: {
            "n": one["n"] + other["n"],
            "sum": one["sum"] + other["sum"],
            "least": r.expr([one["least"], other["least"]]).min(),
        }
    )
    .ungroup()
    .map(lambda one: {"sensor": one["group"], "mean": one["reduction"]["sum"] / one["reduction"]["n"]}),
    "the whole groups as arrays": AnyOrder(SENSORS.group("kind").ungroup()),
    "groups within a range": READINGS.between(FIRST_SECOND, NOON, index="at").group("sensor").avg("value"),
    "grouped by a nested field": JOBS.has_fields("worker").group(r.row["worker"]["host"], "state").count(),
    "grouped elements": MESSAGES.concat_map(lambda one: one["mentions"])
    .group(lambda name: name)
    .count()
    .ungroup()
    .order_by(r.desc("reduction"), "group")
    .limit(10),
    "share of each group": ORDERS.count().do(
        lambda all: ORDERS.group("currency").count().ungroup().map(lambda one: [one["group"], one["reduction"] / all])
    ),
    "most frequent value": ORDERS.group("customer").count().ungroup().order_by("reduction", "group").nth(-1)["group"],
    "distinct in each group": MESSAGES.group("room")["author"].distinct().count(),
    "groups as an object": ORDERS.group("status")
    .count()
    .ungroup()
    .map(lambda one: [one["group"], one["reduction"]])
    .coerce_to("object"),
    "groups of groups": ORDERS.group("customer")
    .count()
    .ungroup()
    .group("reduction")
    .count()
    .ungroup()
    .order_by("group"),
    "grouped with a default": ORDERS.group(r.row["discount"]["code"].default("none")).count(),
    "grouped joined rows": JOBS.eq_join(lambda one: one["payload"]["user"], USERS)
    .group(lambda pair: pair["right"]["roles"][0])
    .count(),
    "merged groups": ORDERS.group("customer")
    .sum("total")
    .ungroup()
    .order_by(r.desc("reduction"))
    .limit(20)
    .merge(lambda one: CUSTOMERS.get(one["group"]).pluck("email", "city")),
}

SORTED: Final[dict[str, Any]] = {
    "filtered and sorted": ORDERS.filter({"status": "paid"}).order_by(r.desc("placed")).limit(25),
    "sorted by three": ORDERS.order_by("currency", r.desc("status"), "number").limit(40).pluck("id", "number"),
    "sorted by a nested field": ORDERS.order_by(r.row["ship_to"]["zip"], "id").skip(500).limit(20)["id"],
    "sorted by a time, backwards": MESSAGES.order_by(r.desc(lambda one: one["sent"])).limit(20).pluck("id", "sent"),
    "filtered along an index": ORDERS.order_by(index=r.desc("placed")).filter(r.row["total"] > 2500).limit(20)["id"],
    "filtered along an index, a page": ORDERS.order_by(index="placed")
    .filter({"currency": "SEK"})
    .skip(100)
    .limit(20)
    .pluck("id", "placed"),
    "a page of a search": ORDERS.filter(lambda one: one["ship_to"]["name"].match("(?i)^e"))
    .order_by("number")
    .slice(40, 60),
    "a slice of an index": MESSAGES.order_by(index="room_sent").slice(1000, 1020)["id"],
    "the tenth": PRODUCTS.order_by(r.desc("price")).nth(9)["name"],
    "the last": MESSAGES.order_by("sent").nth(-1)["id"],
    "least and greatest by an index": r.expr(
        [ORDERS.min(index="placed")["placed"], ORDERS.max(index="placed")["placed"]]
    ),
    "least and greatest": r.expr(
        [ORDERS.min("total")["id"], ORDERS.max(lambda one: one["items"].count())["total"] > 0]
    ),
    "samples": r.expr([ORDERS.sample(5).count(), ORDERS.filter({"status": "new"}).sample(3).count()]),
    "distinct pairs": ORDERS.pluck("status", "currency").distinct(),
    "distinct values, sorted": CUSTOMERS["name"]["last"].distinct().order_by(lambda name: name),
    "distinct along a compound index": JOBS.distinct(index="next").count(),
    "a whole table sorted": ORDERS.order_by("total", "id").pluck("id", "total"),
    "a whole table in an index's order": ORDERS.order_by(index="placed").pluck("id", "placed"),
    "between compound keys": READINGS.between(["s10", FIRST_SECOND], ["s12", NOON], index="sensor_at").count(),
    "between, then a filter": READINGS.between(FIRST_SECOND, NEXT_DAY, index="at")
    .filter(lambda one: (one["value"] > 20) & (one["battery"] < 20))
    .pluck("id", "sensor"),
    "latest first, of many keys": ORDERS.get_all("new", "paid", "packed", index="status")
    .order_by(r.desc("placed"))
    .limit(15)
    .pluck("id", "status"),
    "rows before and after": ORDERS.order_by(index="placed")
    .between(FIRST_DAY, YEAR, index="placed")
    .limit(30)
    .pluck("id", "placed"),
}

SEQUENCES: Final[dict[str, Any]] = {
    "a timeline of three tables": r.union(
        MESSAGES.get_all("u050", index="author").map(lambda one: {"at": one["sent"], "kind": "message"}),
        JOBS.filter(r.row["payload"]["user"] == "u050").map(lambda one: {"at": one["due"], "kind": "job"}),
        USERS.get_all("u050").map(lambda one: {"at": one["joined"], "kind": "joined"}),
    ).order_by(r.desc("at")),
    "union in an index's order": ORDERS.order_by(index="placed")
    .pluck("placed", "id")
    .union(MESSAGES.order_by(index="room_sent").limit(0), interleave=lambda one: one["placed"])
    .limit(500)
    .count(),
    "union of the same table": ORDERS.get_all("new", index="status")
    .union(ORDERS.get_all("c0007", index="customer"))
    .pluck("id")
    .distinct()
    .count(),
    "is there such a row": ORDERS.filter({"currency": "USD"}).is_empty(),
    "contains a row": CUSTOMERS.contains(lambda one: one["email"] == "nobody@example.com"),
    "contains a value": CUSTOMERS["city"].contains("Atlantis"),
    "email is taken": CUSTOMERS.filter({"email": "Ada.Berg17@example.com"}).is_empty().not_(),
    "one filter after the other": ORDERS.filter({"currency": "EUR"})
    .filter(r.row["total"] > 500)
    .filter(lambda one: one["tags"].contains("gift"))
    .pluck("id", "total")
    .order_by("total"),
    "a running total": ORDERS.order_by(index="placed").fold(
        0, lambda sum, one: sum + one["total"], emit=lambda before, one, after: [{"id": one["id"], "sum": after}]
    ),
    "changes from row to row": READINGS.get_all(*[80 * n for n in range(40)])
    .order_by("id")
    .fold(
        None,
        lambda before, one: one,
        emit=lambda before, one, after: r.branch(before == None, [], [one["value"] - before["value"]]),  # noqa: E711
    ),
    "a calendar with counts": r.range(30)
    .map(lambda n: r.expr(FIRST_DAY) + n * 86_400)
    .map(lambda day: {"day": day, "orders": ORDERS.between(day, day + 86_400, index="placed").count()}),
    "batches of rows": r.range(0, 10).map(lambda n: ORDERS.order_by(index="id").skip(n * 100).limit(100).sum("total")),
    "zipped arrays": r.map(["a", "b", "c"], r.range(3), lambda name, n: r.object(name, n)),
    "tags of all rows": ORDERS["tags"].concat_map(lambda tags: tags).distinct(),
    "elements with their rows": ORDERS.concat_map(
        lambda one: one["items"].map(lambda item: {"order": one["id"], "sku": item["sku"]})
    )
    .filter({"sku": "p007"})
    .pluck("order"),
    "many keys": ORDERS.get_all(*[f"{n * 0x9E3779B97F4A7C15 % (1 << 64):016x}" for n in range(500)]).pluck(
        "id", "total"
    ),
    "many keys of an index": MESSAGES.get_all(*[f"u{n:03}" for n in range(0, 300, 2)], index="author").count(),
    "several counts": r.expr(
        {"orders": ORDERS.count(), "users": USERS.count(), "new": ORDERS.filter({"status": "new"}).count()}
    ),
    "initial values of a feed": USERS.changes(include_initial=True).limit(400),
    "initial values of a filtered feed": ORDERS.filter({"status": "new"})
    .changes(include_initial=True)
    .limit(300)["new_val"]["status"],
    "initial value of a row": USERS.get("u001").changes(include_initial=True).limit(1)["new_val"]["id"],
    "initial values of the newest": of_room("room07")
    .order_by(index=r.desc("room_sent"))
    .limit(20)
    .changes(include_initial=True)
    .limit(20)["new_val"]["id"],
    "sum of an array of tables' sums": r.expr([ORDERS.sum("total"), PRODUCTS.sum("price")]).sum(),
    "every tenth": ORDERS.order_by(index="id")["number"].filter(lambda n: n % 10 == 0).count(),
    "search by a pattern, with a total": ORDERS.filter(lambda one: one["note"].match("parcel"))
    .coerce_to("array")
    .do(lambda found: {"total": found.count(), "rows": found.order_by("number").slice(0, 10)["id"]}),
}

FAMILIES: Final[dict[str, dict[str, Any]]] = {
    "joined streams": JOINED,
    "grouped streams": GROUPED,
    "sorted streams": SORTED,
    "other sequences": SEQUENCES,
}
