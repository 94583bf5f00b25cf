"""Queries dominated by per-row functions on strings, times, numbers, arrays, objects, geometry and binaries.

Results, and the data left by writes, must be equal on every server.
"""

from datetime import UTC, datetime
from typing import Any, Final

from rethinkdb import r

CUSTOMERS: Final = r.table("customers")
JOBS: Final = r.table("jobs")
MESSAGES: Final = r.table("messages")
ORDERS: Final = r.table("orders")
PRODUCTS: Final = r.table("products")
READINGS: Final = r.table("readings")
SHOPS: Final = r.table("shops")
USERS: Final = r.table("users")
VISITS: Final = r.table("visits")
NEW_YEAR: Final = datetime(2024, 1, 1, tzinfo=UTC)

VALUES_OF_TEXTS: Final[dict[str, Any]] = {
    "path of a url": VISITS.map(lambda one: one["url"].split("?")[0].split("/", 3)[-1]).distinct(),
    "a parameter of a url": VISITS.map(
        lambda one: one["url"].match("[?&]page=([0-9]+)")["groups"][0]["str"].coerce_to("number").default(1)
    ).avg(),
    "parameters as an object": VISITS.filter(lambda one: one["url"].match("[?]")).map(
        lambda one: one["url"].split("?")[1].split("&").map(lambda pair: pair.split("=")).coerce_to("object")
    ),
    "browsers": VISITS.group(
        lambda one: r.branch(
            one["agent"].match("Firefox"), "firefox", one["agent"].match("Chrome"), "chrome",
            one["agent"].match("Safari"), "safari", "other",
        )
    ).count(),
    "networks": VISITS.map(lambda one: one["ip"].split(".").slice(0, 2).reduce(lambda a, b: a + "." + b))
    .distinct()
    .count(),
    "an address as a number": VISITS.map(
        lambda one: one["ip"].split(".").fold(0, lambda sum, part: sum * 256 + part.coerce_to("number"))
    ),
    "a log line": VISITS.map(
        lambda one: r.add(
            one["at"].to_iso8601(), " ", one["ip"], " ", one["status"].coerce_to("string"), " ", one["url"], " ",
            one["took_ms"].round().coerce_to("string"), " ms",
        )
    ),
    "slugs": PRODUCTS.map(lambda one: one["name"].downcase().split(" ").reduce(lambda a, b: a + "-" + b)),
    "full names": CUSTOMERS.map(lambda one: one["name"]["first"] + " " + one["name"]["last"]),
    "search by prefix": CUSTOMERS.filter(lambda one: one["email"].match("^" + "Ad")).count(),
    "search by a list": CUSTOMERS.filter(
        lambda one: r.expr(["oslo", "gra", "ber"]).contains(
            lambda part: one["city"].downcase().match(part) | one["name"]["last"].downcase().match(part)
        )
    ).count(),
    "truncate with an ellipsis": ORDERS.map(
        lambda one: r.branch(one["note"].count() > 40, one["note"].slice(0, 37) + "...", one["note"])
    ),
    "capital letter first": ORDERS.map(lambda one: one["note"].slice(0, 1).upcase() + one["note"].slice(1)),
    "letters of notes": ORDERS.map(lambda one: one["note"].split("").count()).sum(),
    "last word": MESSAGES.map(lambda one: one["text"].split(" ").nth(-1)),
    "names in texts": MESSAGES.concat_map(
        lambda one: one["text"].split(" ").filter(lambda word: word.match("^[A-Z]"))
    ).count(),
    "numbers as texts": READINGS.map(lambda one: one["humidity"].coerce_to("string")),
    "a key of two parts": READINGS.map(lambda one: one["sensor"] + ":" + one["id"].coerce_to("string")),
    "json of parts": VISITS.map(lambda one: one["scores"].to_json_string()),
    "json of arrays": VISITS.map(lambda one: one["events"].to_json_string()),
    "json read back": VISITS.map(lambda one: r.json(one["scores"].to_json_string())["speed"]).avg(),
    "a greeting": CUSTOMERS.map(lambda one: r.expr("Dear ") + one["name"]["first"] + ", " + one["city"] + " is nice."),
    "ids of texts": MESSAGES.map(lambda one: r.uuid(one["id"])).distinct().count(),
    "new ids": MESSAGES.map(lambda one: r.uuid().count()).sum(),
}  # fmt: skip

VALUES_OF_TIMES: Final[dict[str, Any]] = {
    "parse timestamps": VISITS.map(lambda one: r.iso8601(one["stamp"])),
    "stamps after a time": VISITS.filter(lambda one: r.iso8601(one["stamp"]) > NEW_YEAR).count(),
    "day and month": ORDERS.map(
        lambda one: one["placed"].day().coerce_to("string") + "." + one["placed"].month().coerce_to("string")
    ),
    "key of a month": ORDERS.map(lambda one: one["placed"].to_iso8601().slice(0, 7)).distinct(),
    "first day of the month": ORDERS.map(
        lambda one: r.time(one["placed"].year(), one["placed"].month(), 1, "Z")
    ).distinct(),
    "at the weekend": ORDERS.filter(lambda one: one["placed"].day_of_week() >= r.saturday).count(),
    "office hours": ORDERS.filter(
        lambda one: (
            one["placed"]
            .in_timezone("+01:00")
            .do(lambda at: (at.hours() >= 9) & (at.hours() < 17) & (at.day_of_week() < 6))
        )
    ).count(),
    "weeks ago": ORDERS.map(lambda one: ((r.expr(NEW_YEAR) - one["placed"]) / 604_800).floor()),
    "time by time zone": ORDERS.map(
        lambda one: (
            one["placed"].in_timezone(r.branch(one["ship_to"]["country"] == "FI", "+02:00", "+01:00")).to_iso8601()
        )
    ),
    "duration of steps": ORDERS.map(lambda one: (one["history"][-1]["at"] - one["history"][0]["at"]) / 3600),
    "times of steps": ORDERS.map(lambda one: one["history"].map(lambda step: step["at"].to_epoch_time())),
    "due this week": JOBS.filter(
        lambda one: one["due"].during(r.time(2024, 5, 2, "Z"), r.time(2024, 5, 5, "Z"), right_bound="closed")
    ).count(),
    "a later time": JOBS.map(lambda one: one["due"] + one["attempts"] * 600),
    "from seconds": READINGS.map(lambda one: r.epoch_time(one["id"] * 60).date()).distinct(),
    "quarter hours": READINGS.group(lambda one: r.epoch_time((one["at"].to_epoch_time() / 900).floor() * 900)).avg(
        "value"
    ),
    "minutes and seconds": READINGS.map(lambda one: one["at"].minutes() * 60 + one["at"].seconds()).sum(),
    "day of the year": ORDERS.group(lambda one: one["placed"].day_of_year()).count(),
    "hot first": MESSAGES.map(lambda one: one["likes"] + one["sent"].to_epoch_time() / 45_000).max(),
    "not in the future": MESSAGES.filter(lambda one: one["sent"] < r.now()).count(),
}

VALUES_OF_NUMBERS: Final[dict[str, Any]] = {
    "two decimals": VISITS.map(lambda one: (one["took_ms"] * 100).round() / 100),
    "sizes in megabytes": VISITS.map(lambda one: (one["bytes"] / 1_048_576 * 10).floor() / 10),
    "flags set": VISITS.filter(lambda one: one["flags"].bit_and(4) != 0).count(),
    "flags as booleans": VISITS.map(
        lambda one: {"seen": one["flags"].bit_and(1) == 1, "paid": one["flags"].bit_and(2).bit_sar(1) == 1}
    ),
    "flags changed": VISITS.map(lambda one: one["flags"].bit_or(8).bit_xor(3)).sum(),
    "buckets of a hash": VISITS.group(lambda one: one["bytes"] % 16).count(),
    "classes of states": VISITS.group(lambda one: (one["status"] / 100).floor()).count(),
    "price with tax": PRODUCTS.map(lambda one: {"id": one["id"], "gross": (one["price"] * 119).round() / 100}),
    "rounded up": ORDERS.map(lambda one: (one["total"] / 50).ceil() * 50).sum(),
    "distance in a plane": VISITS.map(
        lambda one: one["events"].map(lambda event: event["x"] * event["x"] + event["y"] * event["y"]).sum()
    ),
    "weighted score": VISITS.map(
        lambda one: one["scores"]["speed"] * 0.5 + one["scores"]["layout"] * 0.3 + one["scores"]["input"] * 0.2
    ),
    "least of two": VISITS.map(lambda one: r.expr([one["scores"]["speed"], one["scores"]["memory"]]).min()).avg(),
    "between two numbers": VISITS.filter(lambda one: (one["took_ms"] > 20) & (one["took_ms"] <= 50)).count(),
    "chained comparison": VISITS.filter(lambda one: r.lt(10, one["took_ms"], 100)).count(),
    "share of the whole": ORDERS.sum("total").do(lambda sum: ORDERS.map(lambda one: one["total"] / sum * 100)),
    "random numbers": ORDERS.map(lambda one: r.random(1, 100)).filter(lambda number: number > 100).count(),
    "random fractions": ORDERS.filter(lambda one: r.random() > 2).count(),
    "number or text": VISITS.map(lambda one: r.branch(one["status"] < 400, one["bytes"], "failed")),
}

VALUES_OF_ARRAYS: Final[dict[str, Any]] = {
    "position by a function": ORDERS.map(lambda one: one["items"].offsets_of(lambda item: item["qty"] == 3)),
    "change one element": ORDERS.map(
        lambda one: one["items"].change_at(0, one["items"][0].merge({"qty": 1}))
    ),
    "change some elements": ORDERS.map(
        lambda one: one["items"].map(lambda item: r.branch(item["qty"] > 3, item.merge({"qty": 3}), item))
    ),
    "remove an element": ORDERS.map(lambda one: one["items"].filter(lambda item: item["sku"] != "p007").count()).sum(),
    "append": ORDERS.map(lambda one: one["tags"].append("done").prepend("order")),
    "insert in the middle": ORDERS.map(lambda one: one["tags"].insert_at(0, one["status"])),
    "union of sets": ORDERS.map(lambda one: one["tags"].set_union([one["status"], one["currency"]])),
    "difference of sets": ORDERS.filter(
        lambda one: r.expr(["gift", "sale"]).set_difference(one["tags"]).is_empty()
    )["id"],
    "distinct in rows": VISITS.map(lambda one: one["session"]["cart"].distinct().count()).sum(),
    "sorted in rows": VISITS.map(lambda one: one["session"]["cart"].order_by(lambda number: number)),
    "first two": VISITS.map(lambda one: one["events"].limit(2)["name"]),
    "last two": VISITS.map(lambda one: one["session"]["cart"].slice(-2)),
    "count by name": VISITS.map(lambda one: one["events"].count(lambda event: event["name"] == "click")).sum(),
    "grouped in rows": VISITS.order_by(index="id").limit(1000).map(
        lambda one: one["events"].group("name").count().ungroup()
    ),
    "any of them": VISITS.filter(lambda one: one["events"].contains(lambda event: event["after"] == 5)).count(),
    "all of them": VISITS.filter(
        lambda one: ~one["events"].contains(lambda event: event["x"] > 0.9)
    ).count(),
    "pairs of neighbours": VISITS.map(
        lambda one: r.range(1, r.expr([one["events"].count(), 1]).max()).map(
            lambda n: one["events"][n]["after"] - one["events"][n - 1]["after"]
        ).coerce_to("array")
    ),
    "elements with fields": VISITS.map(lambda one: one["events"].pluck("name", "after")),
    "elements without fields": VISITS.map(lambda one: one["events"].without("x", "y")),
    "elements merged": VISITS.map(lambda one: one["events"].merge({"seen": True})),
    "elements merged by a function": VISITS.map(
        lambda one: one["events"].merge(lambda event: {"far": event["x"] > 0.5})
    ),
    "elements that have a field": VISITS.map(lambda one: one["events"].has_fields("name").count()).sum(),
    "flattened": ORDERS.map(lambda one: one["items"].concat_map(lambda item: [item["sku"], item["qty"]])),
    "two arrays at once": ORDERS.map(
        lambda one: r.map(one["items"], one["history"], lambda item, step: [item["sku"], step["status"]])
    ),
    "greatest by a function": ORDERS.map(lambda one: one["items"].max(lambda item: item["qty"] * item["price"])["sku"]),
    "an array or nothing": ORDERS.map(lambda one: one["coupons"].default([]).count()).sum(),
    "the matching element": ORDERS.map(
        lambda one: one["history"].filter({"status": "paid"}).nth(0)["at"].default(None)
    ),
    "joined by commas": ORDERS.map(
        lambda one: one["items"]["name"].reduce(lambda left, right: left + ", " + right)
    ),
    "staff by rate": SHOPS.map(lambda one: one["staff"].order_by(r.desc("rate")).limit(3)["name"]),
}  # fmt: skip

VALUES_OF_OBJECTS: Final[dict[str, Any]] = {
    "names of fields": VISITS.map(lambda one: one["scores"].keys()).distinct(),
    "sum of values": VISITS.map(lambda one: one["scores"].values().sum()),
    "the best of an object": VISITS.map(
        lambda one: one["scores"].coerce_to("array").max(lambda pair: pair[1])[0]
    ),
    "values changed": VISITS.map(
        lambda one: one["scores"].coerce_to("array").map(lambda pair: [pair[0], pair[1] * 100]).coerce_to("object")
    ),
    "values by keys": VISITS.map(lambda one: one["scores"].keys().map(lambda key: one["scores"][key])),
    "an object of two fields": ORDERS.map(lambda one: r.object("id", one["id"], one["currency"], one["total"])),
    "a computed name": ORDERS.map(lambda one: one.merge(r.object("is_" + one["status"], True)).pluck("id", "is_new")),
    "a view of some fields": VISITS.pluck("id", {"session": "user"}, {"scores": ["speed", "input"]}),
    "a view without some": VISITS.without({"session": {"cart": True}}, "events", "agent"),
    "merged twice": ORDERS.merge(lambda one: {"net": one["total"] / 1.25}).merge(
        lambda one: {"tax": one["total"] - one["net"]}
    ).pluck("id", "net", "tax"),
    "one or the other": ORDERS.map(lambda one: one["discount"]["code"].default(one["currency"])),
    "a chain of branches": ORDERS.map(
        lambda one: r.branch(
            one["status"] == "new", 0, one["status"] == "paid", 1, one["status"] == "packed", 2,
            one["status"] == "shipped", 3, one["status"] == "delivered", 4, 5,
        )
    ),
    "looked up in an object": ORDERS.map(
        lambda one: r.expr({"EUR": 1, "SEK": 0.087, "GBP": 1.17})[one["currency"]] * one["total"]
    ).sum(),
    "type of each field": VISITS.limit(0).union(VISITS.order_by(index="id").limit(300)).map(
        lambda one: one.coerce_to("array").map(lambda pair: [pair[0], pair[1].type_of()]).coerce_to("object")
    ),
    "is there a number": ORDERS.filter(lambda one: one["paid_with"].type_of() == "STRING").count(),
    "with nested fields": ORDERS.with_fields("id", {"discount": "code"}),
    "a value used twice": ORDERS.map(
        lambda one: one["items"].sum("qty").do(lambda count: {"count": count, "each": one["total"] / count})
    ),
    "equal objects": ORDERS.filter(lambda one: one["ship_to"].pluck("country") == {"country": "NO"}).count(),
    "opening hours": SHOPS.map(
        lambda one: one["hours"].coerce_to("array").map(lambda day: day[1]["to"] - day[1]["from"]).sum()
    ),
    "sales of a quarter": SHOPS.map(
        lambda one: r.expr(["2024-01", "2024-02", "2024-03"]).map(lambda month: one["sales"][month]).sum()
    ),
    "shops as json": SHOPS.map(lambda one: one.without("logo", "place", "area", "route").to_json_string()),
}  # fmt: skip

VALUES_OF_PLACES: Final[dict[str, Any]] = {
    "shops by distance": SHOPS.map(
        lambda one: {"id": one["id"], "far": r.distance(one["place"], r.point(10, 50), unit="km").round()}
    ).order_by("far", "id").limit(10),
    "distance in a filter": SHOPS.filter(lambda one: r.distance(one["place"], r.point(10, 50)) < 300_000).count(),
    "distance to areas": SHOPS.map(lambda one: r.distance(r.point(10, 50), one["area"])),
    "within an area": SHOPS.filter(lambda one: one["area"].includes(r.point(10.1, 50.1))).count(),
    "orders within an area": ORDERS.filter(
        lambda one: r.polygon([10.6, 59.8], [10.9, 59.8], [10.9, 60.0], [10.6, 60.0]).includes(one["place"])
    ).count(),
    "intersecting areas": SHOPS.get_intersecting(r.circle([10, 50], 100, unit="km"), index="area").count(),
    "routes that cross": SHOPS.filter(lambda one: one["route"].intersects(r.line([5, 45], [15, 55]))).count(),
    "nearest shops": SHOPS.get_nearest(r.point(10, 50), index="place", max_dist=500, unit="km").map(
        lambda one: {"id": one["doc"]["id"], "km": one["dist"]}
    ),
    "areas as geojson": SHOPS.map(lambda one: one["area"].to_geojson()["coordinates"][0].count()).sum(),
    "places from numbers": READINGS.map(lambda one: r.point(one["wind"]["direction"] / 4, one["value"])),
    "circles": SHOPS.limit(0).union(SHOPS.order_by(index="id").limit(10)).map(
        lambda one: r.circle(one["place"], 1000, num_vertices=8)
    ),
    "a few distances": CUSTOMERS.order_by(index="id").limit(30).map(
        lambda one: r.distance(r.point(4, one["name"]["first"].count()), r.point(10, 50))
    ),
}  # fmt: skip

VALUES_OF_BINARIES: Final[dict[str, Any]] = {
    "pictures": SHOPS.pluck("id", "logo"),
    "sizes of pictures": SHOPS.map(lambda one: one["logo"].count()).sum(),
    "texts as binaries": CUSTOMERS.map(lambda one: one["email"].coerce_to("binary")),
}

VALUES_WRITTEN: Final[dict[str, Any]] = {
    "append to arrays": JOBS.get_all("reports", index="queue").update(
        lambda one: {"log": one["log"].limit(3).append({"level": "info", "text": "seen"})}, durability="soft"
    ),
    "change an element of one": ORDERS.get("0000000000000000").update(
        lambda one: {"items": one["items"].map(lambda item: r.branch(item["qty"] > 2, item.merge({"qty": 2}), item))}
    ),
    "remove from an array": USERS.get("u010").update({"friends": r.row["friends"].set_difference(["u003"])}),
    "new fields by a function": CUSTOMERS.update(
        lambda one: {"search": (one["name"]["first"] + " " + one["name"]["last"] + " " + one["city"]).downcase()},
        durability="soft",
    ),
    "replace by a function": PRODUCTS.replace(
        lambda one: one.without("label").merge({"label": one["name"].upcase(), "cents": (one["price"] * 100).round()}),
        durability="soft",
    ),
    "a counter by name": USERS.get("u011").update(
        lambda one: {"seen": r.object("home", one["seen"]["home"].default(0) + 1)}
    ),
    "a literal": USERS.filter(lambda one: one["karma"] < 500).update(
        lambda one: {"profile": r.literal({"bio": one["profile"]["bio"]})}, durability="soft"
    ),
    "states of jobs": JOBS.filter(lambda one: one["state"] == "failed").update(
        lambda one: r.branch(one["attempts"] > 4, {"state": "failed"}, {"attempts": one["attempts"] + 1}),
        durability="soft",
    ),
}

FAMILIES: Final[dict[str, dict[str, Any]]] = {
    "values: texts": VALUES_OF_TEXTS,
    "values: times": VALUES_OF_TIMES,
    "values: numbers": VALUES_OF_NUMBERS,
    "values: arrays": VALUES_OF_ARRAYS,
    "values: objects": VALUES_OF_OBJECTS,
    "values: places": VALUES_OF_PLACES,
    "values: binaries": VALUES_OF_BINARIES,
    "values: writes": VALUES_WRITTEN,
}
