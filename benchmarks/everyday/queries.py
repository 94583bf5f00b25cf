"""Queries typical of applications, ORMs, reports and dashboards, over the data of `rows`.

Results must be equal on every server, so a query that selects some of many rows specifies their order.
"""

from datetime import UTC, datetime
from typing import Any, Final

from rethinkdb import r

from benchmarks.everyday import (
    app_queries,
    small_queries,
    stream_queries,
    value_queries,
)
from benchmarks.everyday.rows import FIRST_DAY

ORDERS: Final = r.table("orders")
CUSTOMERS: Final = r.table("customers")
PRODUCTS: Final = r.table("products")
SPRING: Final = datetime(2024, 3, 1, tzinfo=UTC)
SUMMER: Final = datetime(2024, 6, 1, tzinfo=UTC)


def total_of(items: Any) -> Any:
    return items.map(lambda item: item["qty"] * item["price"]).sum()


ARRAYS_IN_ROWS: Final[dict[str, Any]] = {
    "line totals of each order": ORDERS.map(lambda order: order["items"].map(lambda item: item["qty"] * item["price"])),
    "sum of lines beside the total": ORDERS.merge(lambda order: {"lines": total_of(order["items"])}).pluck(
        "id", "lines"
    ),
    "orders with an expensive item": ORDERS.filter(
        lambda order: order["items"].contains(lambda item: item["price"] > 390)
    ),
    "orders with one product": ORDERS.filter(lambda order: order["items"]["sku"].contains("p007")).pluck(
        "id", "number"
    ),
    "orders with either tag": ORDERS.filter(
        lambda order: order["tags"].contains("gift") | order["tags"].contains("sale")
    ).count(),
    "orders with both tags": ORDERS.filter(lambda order: order["tags"].contains("gift", "sale")).count(),
    "large lines only": ORDERS.map(
        lambda order: {"id": order["id"], "large": order["items"].filter(lambda item: item["qty"] >= 4)}
    ),
    "names of items in capitals": ORDERS.map(lambda order: order["items"].map(lambda item: item["name"].upcase())),
    "most expensive item of each order": ORDERS.map(lambda order: order["items"].max("price")["name"]),
    "items of an order by price": ORDERS.map(lambda order: order["items"].order_by(r.desc("price"))["sku"]),
    "reduce inside of rows": ORDERS.map(lambda order: order["items"]["qty"].reduce(lambda one, other: one + other)),
    "fold inside of rows": ORDERS.map(
        lambda order: order["items"].fold(0, lambda total, item: total + item["qty"] * item["price"])
    ),
    "average quantity": ORDERS.map(lambda order: order["items"].avg("qty")).avg(),
    "first and last step": ORDERS.map(
        lambda order: [order["history"][0]["status"], order["history"][-1]["status"], order["history"].count()]
    ),
    "tags as a set": ORDERS.map(lambda order: order["tags"].set_union(["seen"]).set_difference(["gift"])),
    "common tags": ORDERS.filter(lambda order: order["tags"].set_intersection(["gift", "bulky"]).count() == 2)["id"],
    "without an item": ORDERS.map(lambda order: order["items"].slice(1).concat_map(lambda item: [item["sku"]])),
    "is there a tag": ORDERS.filter(lambda order: order["tags"].is_empty()).count(),
}

TEXTS: Final[dict[str, Any]] = {
    "rows as json": ORDERS.map(lambda order: order.to_json_string()),
    "addresses as json": ORDERS.map(lambda order: order["ship_to"].to_json_string()),
    "notes that match": ORDERS.filter(lambda order: order["note"].match("bell.*broken")).count(),
    "search without case": ORDERS.filter(lambda order: order["ship_to"]["name"].match("(?i)^ada")).pluck(
        "id", "ship_to"
    ),
    "search in several fields": CUSTOMERS.filter(
        lambda one: one["name"]["last"].match("(?i)ber") | one["email"].match("(?i)ber") | one["city"].match("(?i)ber")
    ),
    "domain of the address": CUSTOMERS.map(lambda one: one["email"].split("@")[1]).distinct(),
    "parts that a pattern finds": ORDERS.map(
        lambda order: order["ship_to"]["street"].match("^(\\w+) street (\\d+)")["groups"][1]["str"].coerce_to("number")
    ),
    "words of a note": ORDERS.map(lambda order: order["note"].split().count()).sum(),
    "most used words": ORDERS.concat_map(lambda order: order["note"].split(" "))
    .group(lambda word: word)
    .count()
    .ungroup()
    .order_by(r.desc("reduction"), "group")
    .limit(10),
    "label of an order": ORDERS.map(
        lambda order: r.expr("#") + order["number"].coerce_to("string") + " " + order["ship_to"]["city"].upcase()
    ),
    "initials": CUSTOMERS.map(
        lambda one: one["name"]["first"].slice(0, 1) + one["name"]["last"].slice(0, 1).downcase()
    ),
}

TIMES: Final[dict[str, Any]] = {
    "orders of a season": ORDERS.filter(lambda order: order["placed"].during(SPRING, SUMMER)).count(),
    "orders since a day": ORDERS.filter(lambda order: order["placed"] >= SUMMER).pluck("id", "placed"),
    "orders by month": ORDERS.group(lambda order: [order["placed"].year(), order["placed"].month()]).count(),
    "orders by day": ORDERS.group(lambda order: order["placed"].date()).sum("total"),
    "orders by weekday and hour": ORDERS.group(
        lambda order: [order["placed"].day_of_week(), order["placed"].hours()]
    ).count(),
    "day in another zone": ORDERS.map(lambda order: order["placed"].in_timezone("+02:00").date().to_iso8601()),
    "written out": ORDERS.map(lambda order: order["placed"].to_iso8601()),
    "seconds until shipped": ORDERS.filter(lambda order: order["history"].count() > 3).map(
        lambda order: order["history"][3]["at"] - order["placed"]
    ),
    "older than ninety days": ORDERS.filter(lambda order: order["placed"] + 90 * 86_400 < SUMMER).count(),
    "days since the first": ORDERS.map(lambda order: ((order["placed"] - FIRST_DAY) / 86_400).floor()).distinct(),
    "epoch": ORDERS.map(lambda order: order["placed"].to_epoch_time()).max(),
    "steps in a season": ORDERS.filter(
        lambda order: order["history"].contains(lambda step: step["at"].during(SPRING, SUMMER))
    ).count(),
}

GROUPS: Final[dict[str, Any]] = {
    "orders by status": ORDERS.group("status").count(),
    "sales by country": ORDERS.group(lambda order: order["ship_to"]["country"]).sum("total"),
    "sales by two fields": ORDERS.group("status", "currency").avg("total"),
    "orders by tag": ORDERS.group(index="tags").count(),
    "sales by tag": ORDERS.group(index="tags").sum("total"),
    "orders by tag without the index": ORDERS.group(lambda order: order["tags"], multi=True).count(),
    "group by an index": ORDERS.group(index="status").max("number")["id"],
    "units by product": ORDERS.concat_map(lambda order: order["items"]).group("sku").sum("qty"),
    "sales by product": ORDERS.concat_map(
        lambda order: order["items"].map(lambda item: {"sku": item["sku"], "sum": item["qty"] * item["price"]})
    )
    .group("sku")
    .sum("sum")
    .ungroup()
    .order_by(r.desc("reduction"))
    .limit(10),
    "best customers": ORDERS.group("customer").sum("total").ungroup().order_by(r.desc("reduction")).limit(10),
    "several sums at once": ORDERS.group("currency")
    .map(lambda order: {"count": 1, "total": order["total"]})
    .reduce(lambda one, other: {"count": one["count"] + other["count"], "total": one["total"] + other["total"]}),
    "orders by price class": ORDERS.group(
        lambda order: r.branch(order["total"] > 2000, "high", order["total"] > 500, "middle", "low")
    ).count(),
    "countries": ORDERS.map(lambda order: order["ship_to"]["country"]).distinct(),
    "customers by city": CUSTOMERS.group("city").map(lambda one: one["name"]["last"]).distinct(),
}

WHOLE_ROWS: Final[dict[str, Any]] = {
    "all rows": ORDERS,
    "some fields": ORDERS.pluck("id", "status", "total"),
    "nested fields": ORDERS.pluck("id", {"ship_to": ["city", "country"]}, {"items": ["sku", "qty"]}),
    "without fields": ORDERS.without("history", "note", {"ship_to": "street"}),
    "with fields": ORDERS.with_fields("id", "discount"),
    "has fields": ORDERS.has_fields("rating").count(),
    "has a nested field": ORDERS.has_fields({"discount": {"code": True}})["id"],
    "merge a computed field": ORDERS.merge(lambda order: {"net": order["total"] * 0.8}),
    "merge nested": ORDERS.merge({"ship_to": {"planet": "Earth"}}).without("history"),
    "replace with literal": ORDERS.merge(lambda order: {"ship_to": r.literal({"city": order["ship_to"]["city"]})}),
    "keys of rows": ORDERS.map(lambda order: order.keys()).distinct(),
    "rows as pairs": ORDERS.map(lambda order: order["ship_to"].coerce_to("array")),
    "a view of an order": ORDERS.map(
        lambda order: {
            "number": order["number"],
            "to": {"city": order["ship_to"]["city"], "country": order["ship_to"]["country"]},
            "items": order["items"].count(),
            "is_open": (order["status"] != "delivered") & (order["status"] != "returned"),
        }
    ),
    "price after discount": ORDERS.map(
        lambda order: order["total"] * (1 - order["discount"]["percent"].default(0) / 100)
    ).sum(),
    "a field that may be absent": ORDERS.filter(lambda order: order["discount"]["code"] == "VIP").count(),
    "a field with a default": ORDERS.filter(r.row["rating"].default(3) >= 3).count(),
    "nested settings": CUSTOMERS.filter({"settings": {"mail": {"news": True}}}),
    "branch per row": ORDERS.map(
        lambda order: r.branch(order["paid_with"] == None, "unpaid", order["paid_with"])  # noqa: E711
    ).filter(lambda paid: paid != "card"),
}

JOINS: Final[dict[str, Any]] = {
    "orders with customers": ORDERS.eq_join("customer", CUSTOMERS).zip().pluck("id", "number", "email"),
    "orders of a city's customers": CUSTOMERS.get_all("Oslo", index="city")
    .eq_join("id", ORDERS, index="customer")
    .map(lambda pair: {"name": pair["left"]["name"]["last"], "total": pair["right"]["total"]}),
    "customer put into the order": ORDERS.order_by(index="id")
    .limit(500)
    .merge(lambda order: {"customer": CUSTOMERS.get(order["customer"])}),
    "customers with their orders": CUSTOMERS.filter({"city": "Graz"}).merge(
        lambda one: {"orders": ORDERS.get_all(one["id"], index="customer").count()}
    ),
    "products put into the items": ORDERS.order_by(index="id")
    .limit(200)
    .map(lambda order: order["items"].map(lambda item: item.merge({"stock": PRODUCTS.get(item["sku"])["stock"]}))),
    "inner join": CUSTOMERS.filter({"city": "Cork"})
    .inner_join(
        PRODUCTS.filter(lambda product: product["stock"] < 5),
        lambda one, product: one["name"]["first"].count() < product["sizes"].count(),
    )
    .count(),
}

PAGES: Final[dict[str, Any]] = {
    "latest orders": ORDERS.order_by(index=r.desc("placed")).limit(50),
    "a later page": ORDERS.order_by(index="placed").skip(2000).limit(50).pluck("id", "placed"),
    "a page sorted without an index": ORDERS.order_by(r.desc("total"), "id").skip(100).limit(25).pluck("id", "total"),
    "sorted by a function": ORDERS.order_by(lambda order: order["items"].count() * order["total"], "id").limit(20)[
        "id"
    ],
    "one status in a season": ORDERS.between(["paid", SPRING], ["paid", SUMMER], index="status_placed"),
    "newest of a status": ORDERS.between(["new", r.minval], ["new", r.maxval], index="status_placed")
    .order_by(index=r.desc("status_placed"))
    .limit(30),
    "orders by several keys": ORDERS.get_all("paid", "packed", index="status").filter(r.row["total"] > 1500).count(),
    "orders of a product": ORDERS.get_all("p010", index="skus").pluck("id", "customer"),
    "page and number of pages": r.expr(
        {
            "rows": ORDERS.order_by(index="id").skip(100).limit(20).coerce_to("array"),
            "count": ORDERS.filter(r.row["status"] == "new").count(),
        }
    ),
}

NUMBERS: Final[dict[str, Any]] = {
    "squares": r.range(8000).map(lambda n: n * n).sum(),
    "odd numbers": r.range(8000).filter(lambda n: n % 2 == 1).count(),
    "a series of days": r.range(730).map(lambda n: r.expr(FIRST_DAY) + n * 86_400),
    "a histogram": ORDERS.map(lambda order: (order["total"] / 100).floor() * 100).group(lambda floor: floor).count(),
    "tables of numbers": r.range(2000).map(lambda n: {"n": n, "third": (n / 3).round(), "rest": n % 3}),
    "numbers in numbers": r.range(400).concat_map(lambda n: r.range(20).map(lambda m: n * m)).sum(),
    "standard deviation": ORDERS.avg("total").do(
        lambda mean: ORDERS.map(lambda order: (order["total"] - mean) * (order["total"] - mean)).avg()
    ),
    "sum and average": r.expr([ORDERS.sum("total"), ORDERS.avg("total"), ORDERS.max("total")["id"]]),
}

PLACES: Final[dict[str, Any]] = {
    "distance to the store": ORDERS.map(lambda order: r.distance(order["place"], r.point(10.75, 59.91)).floor()).min(),
    "orders near the store": ORDERS.get_intersecting(r.circle([10.75, 59.91], 8000), index="place").count(),
    "nearest orders": ORDERS.get_nearest(r.point(4.83, 45.76), index="place", max_results=20, max_dist=50_000).map(
        lambda found: found["doc"]["number"]
    ),
}

FAMILIES: Final[dict[str, dict[str, Any]]] = {
    "arrays inside of rows": ARRAYS_IN_ROWS,
    "texts": TEXTS,
    "times": TIMES,
    "groups": GROUPS,
    "fields and whole rows": WHOLE_ROWS,
    "joins and lookups": JOINS,
    "pages and indexes": PAGES,
    "numbers": NUMBERS,
    "places": PLACES,
    **app_queries.FAMILIES,
    **value_queries.FAMILIES,
    **stream_queries.FAMILIES,
    **small_queries.FAMILIES,
}
