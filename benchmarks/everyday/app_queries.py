"""Queries of a chat, ORMs and admin tools, sensors and a job queue, over the data of `app_rows`.

Results, and the data left by writes, must be equal on every server.
"""

from datetime import timedelta
from typing import Any, Final

from rethinkdb import r

from benchmarks.everyday.app_rows import FIRST_SECOND

CUSTOMERS: Final = r.table("customers")
JOBS: Final = r.table("jobs")
MESSAGES: Final = r.table("messages")
NOTES: Final = r.table("notes")
ORDERS: Final = r.table("orders")
PRODUCTS: Final = r.table("products")
READINGS: Final = r.table("readings")
SENSORS: Final = r.table("sensors")
USERS: Final = r.table("users")
NOON: Final = FIRST_SECOND + timedelta(hours=12)
NEXT_DAY: Final = FIRST_SECOND + timedelta(days=1)


def of_room(name: str) -> Any:
    return MESSAGES.between([name, r.minval], [name, r.maxval], index="room_sent")


CHAT: Final[dict[str, Any]] = {
    "last messages of a room": of_room("room07").order_by(index=r.desc("room_sent")).limit(30),
    "last messages with their authors": of_room("room07")
    .order_by(index=r.desc("room_sent"))
    .limit(30)
    .merge(lambda one: {"author": USERS.get(one["author"]).pluck("handle", "karma")}),
    "older than a message": MESSAGES.between(["room03", r.minval], ["room03", NEXT_DAY], index="room_sent")
    .order_by(index=r.desc("room_sent"))
    .skip(10)
    .limit(20),
    "who mentions a user": MESSAGES.get_all("u010", "u011", index="mentions").pluck("id", "room", "author"),
    "count of a room": of_room("room12").count(),
    "messages by rooms": MESSAGES.group("room").count().ungroup().order_by(r.desc("reduction"), "group").limit(5),
    "authors by index": MESSAGES.distinct(index="author").count(),
    "rooms of an author": MESSAGES.get_all("u042", index="author")["room"].distinct(),
    "latest message of each room": MESSAGES.group("room").max("sent").get_field("id"),
    "edited messages": MESSAGES.has_fields("edited").map(lambda one: one["edited"] - one["sent"]).avg(),
    "reactions counted": MESSAGES.map(
        lambda one: one["reactions"].coerce_to("array").map(lambda pair: pair[1].count()).sum()
    ).sum(),
    "kinds of reactions": MESSAGES.concat_map(lambda one: one["reactions"].keys()).group(lambda name: name).count(),
    "messages with hearts": MESSAGES.filter(r.row["reactions"].has_fields("heart")).count(),
    "unread since": MESSAGES.filter((r.row["sent"] > NOON) & (r.row["author"] != "u001")).count(),
    "search in messages": MESSAGES.filter(lambda one: one["text"].downcase().match("deploy|ship")).count(),
    "answers with questions": MESSAGES.order_by(index="id")
    .has_fields("answers")
    .limit(300)
    .eq_join("answers", MESSAGES)
    .count(),
    "answers and questions zipped": MESSAGES.order_by(index="id")
    .filter(r.row.has_fields("answers"))
    .limit(200)
    .eq_join("answers", MESSAGES)
    .without({"right": "id"})
    .zip(),
    "friends of a user": USERS.get("u007").do(lambda one: USERS.get_all(r.args(one["friends"])).pluck("id", "handle")),
    "friends of friends": USERS.get("u007")["friends"]
    .concat_map(lambda friend: USERS.get(friend)["friends"])
    .distinct(),
    "users with friends' names": USERS.merge(
        lambda one: {"friends": one["friends"].map(lambda friend: USERS.get(friend)["handle"])}
    ).pluck("id", "friends"),
    "admins by index": USERS.get_all("admin", index="roles").order_by("handle").pluck("handle", "karma"),
    "handles with a prefix": USERS.between("de", "df", index="handle")["handle"],
    "excerpts": MESSAGES.map(lambda one: {"id": one["id"], "text": one["text"].slice(0, 20) + "..."}),
    "words per author": MESSAGES.group("author").map(lambda one: one["text"].split(" ").count()).avg(),
    "seen by set": MESSAGES.map(lambda one: one["mentions"].set_insert(one["author"]).count()).sum(),
    "activity by hour": MESSAGES.group(r.row["sent"].hours()).count(),
    "is anybody there": of_room("room99").is_empty(),
    "position of a message": MESSAGES.order_by(index="id")["id"].offsets_of("m0000d431"),
}

TOOLS: Final[dict[str, Any]] = {
    "one row with others": ORDERS.order_by(index="id")
    .limit(20)
    .merge(
        lambda one: {
            "buyer": CUSTOMERS.get(one["customer"]).without("settings"),
            "others": ORDERS.get_all(one["customer"], index="customer").count(),
        }
    ),
    "fields of a table": CUSTOMERS.map(lambda one: one.keys()).reduce(lambda one, other: one.set_union(other)),
    "types of fields": CUSTOMERS.order_by(index="id")
    .limit(200)
    .map(lambda one: one.coerce_to("array").map(lambda pair: pair[1].type_of())),
    "rows as arrays": CUSTOMERS.map(lambda one: [one["id"], one["name"]["last"], one["city"]]),
    "page with a total": r.expr([PRODUCTS.count(), PRODUCTS.order_by("name", "id").slice(20, 40).coerce_to("array")]),
    "sorted by two": PRODUCTS.order_by(r.desc("category"), r.asc("price")).pluck("id", "category", "price"),
    "sorted in capitals": CUSTOMERS.order_by(lambda one: one["name"]["last"].upcase() + one["id"]).limit(50)["id"],
    "without nested": CUSTOMERS.without({"settings": {"mail": ["news"]}}, {"name": "first"}),
    "several ids": ORDERS.get_all(*[f"{n * 0x9E3779B97F4A7C15 % (1 << 64):016x}" for n in range(0, 400, 7)]),
    "several customers' orders": ORDERS.get_all(*[f"c{n:04}" for n in range(0, 60, 3)], index="customer").pluck("id"),
    "count by index keys": ORDERS.get_all("paid", index="status").count(),
    "counts of a dashboard": r.expr(
        {
            "orders": ORDERS.count(),
            "open": ORDERS.get_all("new", "paid", index="status").count(),
            "customers": CUSTOMERS.count(),
            "sold": ORDERS.sum("total"),
        }
    ),
    "values of an index": ORDERS.distinct(index="status"),
    "union of tables": PRODUCTS.pluck("id", "name").union(CUSTOMERS.pluck("id", "city")).count(),
    "union in an order": PRODUCTS.order_by("name")
    .pluck("name")
    .union(PRODUCTS.order_by("price").pluck("price"), interleave=False)
    .count(),
    "random rows": ORDERS.sample(10).count(),
    "first match": ORDERS.order_by(index="id").filter({"status": "paid"}).nth(0)["id"],
    "any match": ORDERS.filter({"currency": "GBP"}).is_empty(),
    "or": ORDERS.filter((r.row["status"] == "new") | (r.row["total"] > 3000)).count(),
    "one of a list": ORDERS.filter(lambda one: r.expr(["new", "paid"]).contains(one["status"])).count(),
    "not one of a list": ORDERS.filter(lambda one: ~r.expr(["EUR", "GBP"]).contains(one["currency"])).pluck("id"),
    "numbers as strings": ORDERS.map(lambda one: one["number"].coerce_to("string")).max(),
    "strings as numbers": ORDERS.map(lambda one: one["ship_to"]["zip"].coerce_to("number")).avg(),
    "pairs as an object": PRODUCTS.map(lambda one: [one["id"], one["price"]]).coerce_to("array").coerce_to("object"),
    "an object of computed keys": ORDERS.map(lambda one: r.object(one["status"], one["total"])),
    "renamed fields": CUSTOMERS.map(lambda one: one.merge({"mail": one["email"]}).without("email")),
    "nested defaults": ORDERS.map(lambda one: one["discount"]["code"].default(one["paid_with"]).default("none")),
    "type of a field": ORDERS.group(lambda one: one["paid_with"].type_of()).count(),
    "changed elements": ORDERS.order_by(index="id")
    .limit(2000)
    .map(lambda one: one["items"].change_at(0, {"sku": "x"}).count())
    .sum(),
    "concatenated arrays": ORDERS.map(lambda one: one["tags"].insert_at(0, "a").splice_at(1, ["b", "c"]).delete_at(0)),
    "joined strings": ORDERS.map(
        lambda one: one["tags"].fold("", lambda text, tag: r.branch(text == "", tag, text + "," + tag))
    ),
    "positions in arrays": ORDERS.map(lambda one: one["tags"].offsets_of("gift")),
    "values of an object": CUSTOMERS.map(lambda one: one["name"].values()),
    "difference of arrays": ORDERS.map(lambda one: one["tags"].difference(["gift", "sale"])),
    "running numbers": ORDERS.order_by(index="id")
    .limit(1000)
    .fold(0, lambda sum, one: sum + one["total"], emit=lambda before, one, after: [after]),
    "customers without orders": CUSTOMERS.filter(
        lambda one: ORDERS.get_all(one["id"], index="customer").is_empty()
    ).count(),
    "outer join": PRODUCTS.order_by(index="id")
    .limit(40)
    .outer_join(SENSORS.order_by(index="id").limit(20), lambda one, other: one["stock"] == other["limits"]["high"])
    .count(),
    "rows as json and back": PRODUCTS.map(lambda one: r.json(one.to_json_string())["price"]).sum(),
    "json of small rows": CUSTOMERS.map(lambda one: one.to_json_string()),
    "two maps at once": r.map(PRODUCTS.order_by("id"), r.range(200), lambda one, n: {"n": n, "id": one["id"]}),
    "one row, some fields": CUSTOMERS.get("c0042").pluck("name", "email"),
    "a row that may be absent": CUSTOMERS.get("nobody").default({"name": "?"}),
    "info for a form": PRODUCTS.get("p010").merge(lambda one: {"sizes": one["sizes"].count(), "is": one["stock"] > 0}),
}

SENSOR_DATA: Final[dict[str, Any]] = {
    "readings of an hour": READINGS.between(["s05", FIRST_SECOND], ["s05", NOON], index="sensor_at").pluck(
        "at", "value"
    ),
    "hourly averages": READINGS.between(["s05", r.minval], ["s05", r.maxval], index="sensor_at")
    .group(lambda one: one["at"].hours())
    .avg("value"),
    "all hourly averages": READINGS.group(lambda one: [one["sensor"], (one["at"].to_epoch_time() / 3600).floor()]).avg(
        "value"
    ),
    "least and greatest": READINGS.group("sensor")
    .map(lambda one: {"low": one["value"], "high": one["value"]})
    .reduce(
        lambda one, other: {
            "low": r.branch(one["low"] < other["low"], one["low"], other["low"]),
            "high": r.branch(one["high"] > other["high"], one["high"], other["high"]),
        }
    ),
    "latest of each sensor": SENSORS.map(
        lambda one: (
            READINGS.between([one["id"], r.minval], [one["id"], r.maxval], index="sensor_at")
            .order_by(index=r.desc("sensor_at"))
            .nth(0)
            .pluck("sensor", "at", "value")
        )
    ),
    "out of limits": READINGS.filter(lambda one: (one["value"] < 5) | (one["value"] > 30)).count(),
    "out of the sensor's limits": READINGS.order_by(index="id")
    .limit(1000)
    .filter(lambda one: one["value"] > SENSORS.get(one["sensor"])["limits"]["high"])["id"],
    "readings as they are": READINGS,
    "rounded": READINGS.map(lambda one: {"at": one["at"], "value": (one["value"] * 10).round() / 10}),
    "fahrenheit": READINGS.map(lambda one: one["value"] * 9 / 5 + 32),
    "dew point": READINGS.map(lambda one: one["value"] - (1 - one["humidity"]) * 20).avg(),
    "average of samples": READINGS.map(lambda one: one["samples"].avg()),
    "spread of samples": READINGS.map(lambda one: one["samples"].max() - one["samples"].min()).max(),
    "steps of samples": READINGS.order_by(index="id")
    .map(lambda one: r.range(5).coerce_to("array").map(lambda n: one["samples"][n + 1] - one["samples"][n]))
    .limit(2000),
    "histogram": READINGS.group(lambda one: one["value"].floor()).count(),
    "wind by quarters": READINGS.group(lambda one: (one["wind"]["direction"] / 90).floor()).avg(
        lambda one: one["wind"]["speed"]
    ),
    "share of valid readings": READINGS.map(lambda one: r.branch(one["ok"], 1, 0)).avg(),
    "low batteries": READINGS.filter(r.row["battery"] < 5).group("sensor").count().ungroup().order_by("group"),
    "times in a zone": READINGS.map(lambda one: one["at"].in_timezone("-05:00").hours()).distinct(),
    "times as strings": READINGS.map(lambda one: one["at"].date().to_iso8601() + " " + one["sensor"])
    .distinct()
    .count(),
    "times from components": READINGS.order_by(index="id")
    .limit(2000)
    .map(lambda one: r.time(one["at"].year(), one["at"].month(), one["at"].day(), "Z")),
    "time of day": READINGS.filter(lambda one: one["at"].time_of_day() < 3600).count(),
    "sensors near": SENSORS.get_nearest(r.point(10, 50), index="place", max_dist=300, unit="km", max_results=10)["doc"][
        "id"
    ],
    "sensors in a box": SENSORS.get_intersecting(
        r.polygon(r.point(8, 48), r.point(12, 48), r.point(12, 52), r.point(8, 52)), index="place"
    ).count(),
    "distance of sensors": SENSORS.map(lambda one: r.distance(one["place"], r.point(10, 50), unit="km")),
    "orders in a circle": ORDERS.filter(lambda one: one["place"].intersects(r.circle([10.75, 59.91], 9000))).count(),
    "places as geojson": ORDERS.map(lambda one: one["place"].to_geojson()),
    "json of readings": READINGS.map(lambda one: one.to_json_string()),
    "bits": READINGS.map(lambda one: one["battery"] % 8).sum(),
}

QUEUES: Final[dict[str, Any]] = {
    "next jobs": JOBS.between(["mail", "waiting", r.minval], ["mail", "waiting", r.maxval], index="next")
    .order_by(index="next")
    .limit(10),
    "jobs by state": JOBS.group("queue", "state").count(),
    "jobs by state as rows": JOBS.group("state")
    .count()
    .ungroup()
    .map(lambda one: {"state": one["group"], "count": one["reduction"]})
    .order_by("state"),
    "due jobs": JOBS.filter((r.row["state"] == "waiting") & (r.row["due"] <= NEXT_DAY)).order_by("due", "id").limit(20),
    "failed often": JOBS.filter((r.row["attempts"] >= 2) & (r.row["state"] == "failed")).pluck("id", "payload"),
    "jobs of a host": JOBS.filter({"worker": {"host": "node3"}}).count(),
    "errors in logs": JOBS.filter(lambda one: one["log"]["level"].contains("error")).count(),
    "last line of logs": JOBS.map(lambda one: one["log"][-1]["text"]),
    "logs by level": JOBS.concat_map(lambda one: one["log"]).group("level").count(),
    "jobs with users": JOBS.get_all("billing", index="queue")
    .eq_join(lambda one: one["payload"]["user"], USERS)
    .map(lambda pair: {"id": pair["left"]["id"], "handle": pair["right"]["handle"]}),
    "sizes by queue": JOBS.group("queue").sum(lambda one: one["payload"]["size"]),
    "busiest hosts": JOBS.has_fields("worker")
    .group(lambda one: one["worker"]["host"])
    .count()
    .ungroup()
    .order_by(r.desc("reduction"), "group")
    .limit(3),
}

WRITES: Final[dict[str, Any]] = {
    "take a job": JOBS.get(7).update(
        lambda one: r.branch(one["state"] == "nothing", {}, {"state": "running", "attempts": one["attempts"] + 1}),
        return_changes=True,
    ),
    "increment": USERS.get("u001").update({"karma": r.row["karma"] + 1}),
    "add to an array": USERS.get("u002").update({"friends": r.row["friends"].set_insert("u003")}),
    "a nested field": USERS.get("u004").update({"profile": {"links": {"git": "https://example.org/git"}}}),
    "insert or replace": NOTES.insert({"id": "one", "text": "hello", "n": 1}, conflict="replace"),
    "insert or update": NOTES.insert({"id": "two", "seen": FIRST_SECOND}, conflict="update", return_changes=True),
    "insert or add": NOTES.insert(
        {"id": "three", "n": 1}, conflict=lambda _, old, new: old.merge({"n": old["n"] + new["n"]})
    ),
    "replace without a field": USERS.get("u005").replace(lambda one: one.without("blocked").merge({"seen": True})),
    "many small documents": NOTES.insert(
        [{"id": n, "kind": "event", "n": n, "tags": ["a", "b"]} for n in range(200)],
        conflict="replace",
        durability="soft",
    ),
    "update of a few rows": JOBS.get_all("search", index="queue").update({"seen": True}, durability="soft"),
    "update by a function": JOBS.filter(r.row["attempts"] == 5).update(
        lambda one: {"priority": one["priority"] + 1}, durability="soft"
    ),
    "copy rows": NOTES.insert(PRODUCTS.pluck("id", "name", "price"), conflict="replace", durability="soft"),
    "delete and insert": r.expr(
        [
            NOTES.get("two").delete()["deleted"],
            NOTES.insert({"id": "two", "text": "back"})["inserted"],
        ]
    ),
    "for each": PRODUCTS.order_by(index="id")
    .limit(50)
    .for_each(lambda one: NOTES.insert({"id": one["id"], "stock": one["stock"]}, conflict="update", durability="soft")),
    "get and change": NOTES.get("two").update({"text": "again"}, return_changes="always"),
}

FAMILIES: Final[dict[str, dict[str, Any]]] = {
    "chat": CHAT,
    "ORMs and admin tools": TOOLS,
    "sensors": SENSOR_DATA,
    "job queue": QUEUES,
    "writes": WRITES,
}
