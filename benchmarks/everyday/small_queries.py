"""Small varying queries, admin tools' queries and writes, over the data of the other everyday queries.

Results, and the data left by writes, must be equal on every server.
"""

from datetime import timedelta
from typing import Any, Final

from rethinkdb import r

from benchmarks.everyday.app_queries import (
    CUSTOMERS,
    JOBS,
    MESSAGES,
    NEXT_DAY,
    NOTES,
    ORDERS,
    PRODUCTS,
    READINGS,
    SENSORS,
    USERS,
    of_room,
)
from benchmarks.everyday.app_rows import FIRST_SECOND
from benchmarks.everyday.wrappers import AnyOrder, Varying


def order_id(number: int) -> str:
    return f"{number % 4000 * 0x9E3779B97F4A7C15 % (1 << 64):016x}"


def user_id(number: int) -> str:
    return f"u{number * 7 % 400:03}"


def customer_id(number: int) -> str:
    return f"c{number * 7 % 600:04}"


def search(number: int) -> Any:
    """Returns the query of a search form; its filters vary with the fields that are filled in."""
    found = ORDERS.get_all(customer_id(number), index="customer")
    conditions = [
        lambda one: one["total"] > number,
        lambda one: one["status"] != "returned",
        lambda one: one["currency"] == "EUR",
        lambda one: one["tags"].contains("gift"),
        lambda one: one["ship_to"]["country"] == "SE",
        lambda one: one["items"].count() > 1,
        lambda one: one["placed"] > r.epoch_time(1_680_000_000 + number),
        lambda one: one["note"].match("the"),
    ]
    for at, condition in enumerate(conditions):
        if number >> at & 1:
            found = found.filter(condition)
    return found.order_by(r.desc("placed")).limit(10).pluck("id", "number")


SMALL: Final[dict[str, Any]] = {
    "a row": Varying(lambda n: ORDERS.get(order_id(n))),
    "some fields of a row": Varying(lambda n: ORDERS.get(order_id(n)).pluck("id", "status", "total")),
    "a field of a row": Varying(lambda n: USERS.get(user_id(n))["handle"]),
    "a row or a default": Varying(lambda n: USERS.get(f"u{n:04}").default({"handle": f"user {n}"})),
    "a row with its customer": Varying(
        lambda n: ORDERS.get(order_id(n)).merge(lambda one: {"customer": CUSTOMERS.get(one["customer"])})
    ),
    "is there a user": Varying(lambda n: USERS.get(user_id(n)).ne(None)),
    "the first under a key": Varying(lambda n: CUSTOMERS.get_all(customer_id(n)).nth(0).default(None)),
    "orders of a customer": Varying(lambda n: ORDERS.get_all(customer_id(n), index="customer").count()),
    "newest orders of a customer": Varying(
        lambda n: ORDERS.get_all(customer_id(n), index="customer").order_by(r.desc("placed")).limit(3)
    ),
    "some rows": Varying(lambda n: USERS.get_all(user_id(n), user_id(n + 1), user_id(n + 2)).pluck("id", "handle")),
    "rows of a long list": Varying(lambda n: USERS.get_all(*map(user_id, range(n, n + 40)))["karma"].sum()),
    "a page of a room": Varying(
        lambda n: of_room(f"room{n % 60:02}").order_by(index=r.desc("room_sent")).skip(n % 7).limit(10)
    ),
    "a user by a handle": Varying(lambda n: USERS.get_all(f"lunch_{n}", index="handle").limit(1).coerce_to("array")),
    "a search form": Varying(search),
    "a filter by a value": Varying(lambda n: PRODUCTS.filter({"category": "lamp", "stock": n % 100}).pluck("id")),
    "a filter by a time": Varying(
        lambda n: (
            READINGS.between(FIRST_SECOND + timedelta(minutes=n), FIRST_SECOND + timedelta(minutes=n + 2), index="at")[
                "value"
            ]
            .avg()
            .default(None)
        )
    ),
    "an expression": Varying(lambda n: r.expr({"sum": r.expr([n, n + 1, n + 2]).sum(), "name": r.expr("a") + str(n)})),
    "a time": Varying(lambda n: r.epoch_time(1_700_000_000 + n).in_timezone("+01:00").to_iso8601()),
    "a dashboard tile": Varying(
        lambda n: JOBS.between(["mail", "waiting", n % 10], ["mail", "waiting", r.maxval], index="next").count()
    ),
    "a query with a comment": Varying(lambda n: r.do(f"request {n}", lambda _: USERS.get(user_id(n)).pluck("id"))),
}

SYSTEM: Final = r.db("rethinkdb")

ADMINISTRATION: Final[dict[str, Any]] = {
    "tables": r.table_list().order_by(lambda name: name),
    "databases": r.db_list().contains("everyday"),
    "indexes of a table": ORDERS.index_list(),
    "states of indexes": ORDERS.index_status().pluck("index", "ready", "multi", "geo", "outdated"),
    "info of a table": ORDERS.info().pluck("name", "type", "primary_key", "indexes"),
    "info of a selection": ORDERS.filter({"status": "new"}).info()["type"],
    "configuration of a table": ORDERS.config().pluck("name", "primary_key", "durability", "write_acks"),
    "status of a table": ORDERS.status()["status"],
    "all tables with their status": SYSTEM.table("table_status")
    .filter({"db": "everyday"})
    .map(lambda one: {"name": one["name"], "ready": one["status"]["all_replicas_ready"]})
    .order_by("name"),
    "all tables with indexes": SYSTEM.table("table_config")
    .filter({"db": "everyday"})
    .map(lambda one: {"name": one["name"], "indexes": one["indexes"].count(), "key": one["primary_key"]})
    .order_by("name"),
    "tables with their databases": SYSTEM.table("db_config")
    .filter({"name": "everyday"})
    .merge(
        lambda one: {
            "tables": SYSTEM.table("table_config").filter({"db": one["name"]}).order_by("name")["name"],
        }
    )
    .without("id"),
    "servers": SYSTEM.table("server_status").count(),
    "statistics of the cluster": SYSTEM.table("stats").get(["cluster"])["id"],
    "statistics of tables": SYSTEM.table("stats").filter(lambda one: one["id"][0] == "table").count().gt(0),
    "statistics of servers": SYSTEM.table("stats")
    .filter(r.row["id"].nth(0) == "server")
    .eq_join(r.row["id"].nth(1), SYSTEM.table("server_config"))
    .map(lambda pair: pair["left"]["query_engine"]["client_connections"] > 0),
    "issues": SYSTEM.table("current_issues").count(),
    "running queries": SYSTEM.table("jobs").filter({"type": "query"}).count(),
    "numbers of rows": r.expr(["orders", "users", "jobs"]).map(lambda name: [name, r.table(name).count()]),
}

KINDS: Final = ["draft", "task", "event"]


def note(number: int) -> dict[str, Any]:
    return {
        "id": f"t{number:04}",
        "kind": KINDS[number % 3],
        "text": f"note {number}",
        "n": number,
        "at": FIRST_SECOND + timedelta(minutes=number),
        "tags": ["a", "b"][: number % 3],
    }


INSERT_MANY: Final = NOTES.insert([note(n) for n in range(300)], conflict="replace", durability="soft")
"""Inserts rows for the delete benchmarks."""

CHANGES: Final[dict[str, Any]] = {
    "inserts, one by one": Varying(lambda n: NOTES.insert({**note(n), "id": f"s{n:05}"}, conflict="replace")),
    "inserts with changes": Varying(
        lambda n: NOTES.insert({**note(n), "id": f"c{n:05}"}, conflict="replace", return_changes=True)
    ),
    "upserts": Varying(lambda n: NOTES.insert({"id": f"s{n % 40:05}", "seen": n}, conflict="update")),
    "updates of a field": Varying(lambda n: USERS.get(user_id(n)).update({"seen": n})),
    "updates with a function": Varying(lambda n: USERS.get(user_id(n)).update(lambda one: {"karma": one["karma"] + n})),
    "updates with changes": Varying(
        lambda n: JOBS.get(n).update({"seen": n, "log": r.row["log"].append({"level": "info"})}, return_changes=True)
    ),
    "saved as an ORM does": Varying(
        lambda n: NOTES.get(f"s{n % 40:05}").replace(
            lambda old: r.branch(old == None, r.error("The document was deleted."), note(n) | {"id": f"s{n % 40:05}"}),  # noqa: E711
            return_changes=True,
        ),
    ),
    "deletes one by one": Varying(lambda n: NOTES.get(f"c{n:05}").delete()),
    "many inserted": INSERT_MANY,
    "many inserted and deleted": INSERT_MANY.do(lambda _: NOTES.filter({"kind": "draft"}).delete(durability="soft"))[
        "deleted"
    ],
    "old ones deleted": INSERT_MANY.do(
        lambda _: NOTES.filter(lambda one: one["at"] < FIRST_SECOND + timedelta(hours=2)).delete(durability="soft")
    )["deleted"],
    "deleted with changes": AnyOrder(
        INSERT_MANY.do(
            lambda _: NOTES.filter({"kind": "task"}).delete(return_changes=True, durability="soft")["changes"][
                "old_val"
            ]
        )
    ),
    "deleted by keys": INSERT_MANY.do(
        lambda _: NOTES.get_all(*[f"t{n:04}" for n in range(100)]).delete(durability="soft")["deleted"]
    ),
    "all of a kind updated": JOBS.get_all("reports", index="queue").update(
        {"checked": NEXT_DAY, "priority": r.row["priority"] + 1}, durability="soft"
    ),
    "the next jobs taken": JOBS.order_by(index="next")
    .limit(20)
    .update(
        {
            "worker": {"host": "node9"},
            "attempts": r.row["attempts"] + 1,
            "retry": r.row["due"] + 60 * r.row["attempts"],
        },
        return_changes=True,
        durability="soft",
    )["replaced"],
    "a branch for each row": JOBS.filter({"state": "failed"}).update(
        {"next_state": r.branch(r.row["attempts"] < 3, "waiting", "dead")}, durability="soft"
    ),
    "computed from another table": USERS.order_by(index="id")
    .limit(60)
    .update(
        lambda one: {"messages": MESSAGES.get_all(one["id"], index="author").count()},
        non_atomic=True,
        durability="soft",
    ),
    "counts written for each group": MESSAGES.group("room")
    .count()
    .ungroup()
    .for_each(
        lambda one: NOTES.insert(
            {"id": one["group"], "messages": one["reduction"]}, conflict="replace", durability="soft"
        )
    ),
    "a field removed from all rows": SENSORS.replace(lambda one: one.without("seen"), durability="soft"),
    "inserted from a query": NOTES.insert(
        USERS.filter(r.row["karma"] > 2500).map(lambda one: {"id": one["id"], "handle": one["handle"]}),
        conflict="update",
        durability="soft",
    ),
}

FAMILIES: Final[dict[str, dict[str, Any]]] = {
    "small varying queries": SMALL,
    "administration": ADMINISTRATION,
    "more writes": CHANGES,
}
