"""The cost of filters, sorts and joins on indexed fields, compared with the queries that they should be as cheap as."""

import tempfile
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial, reduce
from pathlib import Path
from typing import Any, Final, NamedTuple

import click
from rethinkdb import r

from benchmarks import app_user, closed_loop
from benchmarks.scale.serving import Endpoint, in_turns, products, running
from benchmarks.tables import print_columns, print_row

TABLE: Final = r.table("orders")
CACHE_MB: Final = 512
INSERTED_AT_ONCE: Final = 10_000
ROWS_PER_CUSTOMER: Final = 5
CUSTOMERS: Final = range(0, 1000, 10)  # that are looked up in turn
STRIDE: Final = 7919  # a prime, which spreads the rows of one value over the table

CUSTOMER: Final = r.row["customer"]
SERIAL: Final = r.row["serial"]
PAGE: Final = 20
BY_INDEX: Final = "explicit index"
BY_SCAN: Final = "scan"
NEWEST: Final = TABLE.order_by(index=r.desc("at"))
NEWEST_PAID: Final = TABLE.between([1], [2], index="paid_at").order_by(index=r.desc("paid_at"))

COUPONS: Final = r.table("coupons")
STATS: Final = r.db("rethinkdb").table("query_stats")
NULL_PERCENT, MISSING_PERCENT = 30, 10  # of each of the fields `owner`, `due`, `rank` and `coupon`
ROWS_PER_OWNER: Final = 100  # including those in which the field is null or missing
DUE: Final = r.row["due"]
SOON, CURSOR = r.epoch_time(100), r.epoch_time(2000)
LATEST: Final = TABLE.order_by(index=r.desc("due"))
OWNED: Final = TABLE.between([7, r.minval], [7, r.maxval], index="owner_due")


class Case(NamedTuple):
    """Filters, and the queries that they are compared with."""

    name: str
    filters: list[Any]
    references: list[Any]
    reference_name: str
    skips_rethinkdb: bool = False  # which compares each row with each of many values, or fails on nulls


def _half(field: str) -> Any:
    return TABLE.filter((r.row[field] >= 0) & (r.row[field] < 50)).count()


def _shape(name: str, planned: Any, explicit: Any, skips_rethinkdb: bool = False) -> Case:
    return Case(name, [planned], [explicit], BY_INDEX, skips_rethinkdb)


def _unsuited(name: str, query: Callable[[str], Any], field: str) -> Case:
    """A query that an index on the field cannot speed up."""
    return Case(name, [query(field)], [query(f"{field}_copy")], BY_SCAN)


def _customer(*numbers: int) -> Any:
    return TABLE.get_all(*numbers, index="customer")


def _listed(count: int) -> Case:
    values = list(range(count))
    planned = TABLE.filter(lambda row: r.expr(values).contains(row["serial"]))
    return _shape(
        f"list of {count:,}",
        planned.sum("total"),
        TABLE.get_all(*values, index="serial").sum("total"),
        skips_rethinkdb=True,
    )


def _chain(count: int) -> Case:
    planned = TABLE.filter(lambda row: reduce(r.or_, [row["customer"] == one for one in range(count)]))
    return _shape(f"`or` of {count}", planned, _customer(*range(count)), skips_rethinkdb=True)


def _after_cursor(name: str, condition: Any) -> Case:
    explicit = TABLE.between([2, CURSOR], r.maxval, index="rank_due", left_bound="open").order_by(index="rank_due")
    return _shape(name, TABLE.filter(condition).order_by("rank", "due").limit(PAGE), explicit.limit(PAGE))


def _coupon_of(order: Any, coupon: Any) -> Any:
    return order["coupon"].default(None) == coupon["id"]


def _label(row: Any) -> Any:
    return {"label": row["code"].add("!")}


OPTIONAL_CASES: Final = (
    _shape("first field of a compound index", TABLE.filter({"owner": 7}), OWNED),
    _shape(
        "`!= None` and a bound", TABLE.filter(DUE.ne(None) & (DUE < SOON)), TABLE.between(r.minval, SOON, index="due")
    ),
    _shape(
        "`has_fields` and a bound",
        TABLE.has_fields("due").filter(DUE < SOON),
        TABLE.between(r.minval, SOON, index="due"),
    ),
    _shape(
        "`has_fields` and an equality", TABLE.has_fields("due").filter({"customer": 7}), _customer(7).has_fields("due")
    ),
    _shape(
        "`during` on nulls",
        TABLE.filter(DUE.during(r.epoch_time(0), SOON)),
        TABLE.between(r.epoch_time(0), SOON, index="due"),
        skips_rethinkdb=True,
    ),
    _shape(
        "sorted page without nulls",
        TABLE.filter(DUE.ne(None)).order_by("due").limit(PAGE),
        TABLE.order_by(index="due").limit(PAGE),
    ),
    _shape(
        "sorted page of an optional equality",
        TABLE.filter({"owner": 7}).order_by(r.desc("due")).limit(PAGE),
        OWNED.order_by(index=r.desc("owner_due")).limit(PAGE),
    ),
    _shape(
        "two sort keys",
        TABLE.order_by(r.desc("rank"), r.desc("due")).limit(PAGE),
        TABLE.order_by(index=r.desc("rank_due")).limit(PAGE),
    ),
    _shape(
        "an equality and two sort keys",
        TABLE.filter({"paid": 1}).order_by(r.desc("rank"), r.desc("due")).limit(PAGE),
        TABLE.between([1], [2], index="paid_rank_due").order_by(index=r.desc("paid_rank_due")).limit(PAGE),
    ),
    _after_cursor("cursor as an array", lambda row: r.expr([row["rank"], row["due"]]) > [2, CURSOR]),
    _after_cursor("cursor as an `or`", lambda row: (row["rank"] > 2) | ((row["rank"] == 2) & (row["due"] > CURSOR))),
    _shape(
        "`pluck` before a limit",
        TABLE.order_by(r.desc("due")).pluck("id", "due").limit(PAGE),
        LATEST.limit(PAGE).pluck("id", "due"),
    ),
    _shape(
        "`merge` before a limit",
        TABLE.order_by(r.desc("due")).merge(_label).limit(PAGE),
        LATEST.limit(PAGE).merge(_label),
    ),
    _shape("`without` before a filter", TABLE.without("note").filter({"customer": 7}), _customer(7).without("note")),
    _shape(
        "filter after a join",
        TABLE.eq_join("coupon", COUPONS).filter({"left": {"customer": 7}}),
        _customer(7).eq_join("coupon", COUPONS),
    ),
    _shape(
        "join with null keys",
        TABLE.between(0, 40).inner_join(COUPONS, _coupon_of),
        TABLE.between(0, 40).eq_join("coupon", COUPONS),
    ),
    _unsuited("most rows by `!= None`", lambda field: TABLE.filter(r.row[field].ne(None)).count(), "due"),
    _unsuited("most rows by `has_fields`", lambda field: TABLE.has_fields(field).count(), "due"),
    _unsuited(
        "most rows after `pluck`", lambda field: TABLE.pluck("id", field).filter(r.row[field] >= 0).count(), "total"
    ),
)

CASES: Final = (
    Case(
        "5 rows by an object",
        [TABLE.filter({"customer": one}) for one in CUSTOMERS],
        [TABLE.get_all(one, index="customer") for one in CUSTOMERS],
        BY_INDEX,
    ),
    Case(
        "5 rows by a function",
        [TABLE.filter(CUSTOMER.eq(one)) for one in CUSTOMERS],
        [TABLE.get_all(one, index="customer") for one in CUSTOMERS],
        BY_INDEX,
    ),
    Case(
        "50 rows of a range",
        [TABLE.filter(CUSTOMER.ge(one) & CUSTOMER.lt(one + 10)) for one in CUSTOMERS],
        [TABLE.between(one, one + 10, index="customer") for one in CUSTOMERS],
        BY_INDEX,
    ),
    Case(
        "half by equality",
        [TABLE.filter({"paid": 1}).count()],
        [TABLE.filter({"paid_copy": 1}).count()],
        BY_SCAN,
    ),
    Case("half by a range", [_half("total")], [_half("total_copy")], BY_SCAN),
    _shape("`default` of a field", TABLE.filter(CUSTOMER.default(None).eq(7)), _customer(7)),
    _shape("`default` of a condition", TABLE.filter(CUSTOMER.eq(7).default(False)), _customer(7)),  # noqa: FBT003
    _shape("count of an empty filter", TABLE.filter(lambda row: {}).count(), TABLE.count()),
    _listed(1500),
    _chain(50),
    _chain(120),
    _shape(
        "`or` of two fields",
        TABLE.filter(CUSTOMER.eq(7) | SERIAL.eq(9)),
        _customer(7).union(TABLE.get_all(9, index="serial")),
    ),
    _shape("prefix", TABLE.filter(r.row["code"].match("^100012")), TABLE.between("100012", "100013", index="code")),
    _shape("one bound", TABLE.filter(SERIAL < PAGE), TABLE.between(r.minval, PAGE, index="serial")),
    _shape(
        "choice of two indexes",
        TABLE.filter(r.row["paid"].eq(1) & SERIAL.lt(400)),
        TABLE.between(r.minval, 400, index="serial").filter({"paid_copy": 1}),
    ),
    _shape("sorted page", TABLE.order_by(r.desc("at")).limit(PAGE), NEWEST.limit(PAGE)),
    _shape(
        "fifth sorted page",
        TABLE.order_by("serial").skip(4 * PAGE).limit(PAGE),
        TABLE.order_by(index="serial").skip(4 * PAGE).limit(PAGE),
    ),
    _shape(
        "sorted page of an equality",
        TABLE.filter({"paid": 1}).order_by(r.desc("at")).limit(PAGE),
        NEWEST_PAID.limit(PAGE),
    ),
    _shape("`max`", TABLE.max("serial"), TABLE.max(index="serial")),
    _shape("filter after a sort", TABLE.order_by("at").filter({"customer": 7}), _customer(7).order_by("at")),
    _shape("filter after an index order", NEWEST.filter({"customer": 7}), _customer(7).order_by(r.desc("at"))),
    _shape(
        "`inner_join`",
        _customer(7).inner_join(TABLE, lambda left, right: left["total"] == right["customer"]),
        _customer(7).eq_join("total", TABLE, index="customer"),
    ),
    _unsuited("first row of a range", lambda field: TABLE.filter(r.row[field] >= 0).limit(1), "total"),
    _unsuited(
        "sorted page without a match", lambda field: TABLE.filter({"note": ""}).order_by(field).limit(1), "total"
    ),
    *OPTIONAL_CASES,
)
COMMON: Final = (
    "5 rows by an object",
    "50 rows of a range",
    "`or` of 50",
    "choice of two indexes",
    "sorted page",
    "`inner_join`",
    "half by equality",
)


def _optional(number: Any, prime: int, fields: dict[str, Any]) -> Any:
    """The fields, or nulls, or none of them. Each prime chooses other rows."""
    draw = number * number % prime % 100
    return r.branch(draw < NULL_PERCENT, dict.fromkeys(fields), draw < NULL_PERCENT + MISSING_PERCENT, {}, fields)


def fill(server: Endpoint, rows: int) -> None:
    """Creates the tables. The fields whose names end with `_copy` have no index."""

    def order(number: Any) -> Any:
        spread = number * STRIDE
        values = {"paid": spread % 2, "total": spread % 100}
        copies = {f"{name}_copy": value for name, value in values.items()}
        serial = spread % rows
        values |= {"serial": serial, "at": r.epoch_time(serial), "code": (serial + 1_000_000).coerce_to("string")}
        row = {"id": number, "customer": spread % (rows // ROWS_PER_CUSTOMER), "note": "x" * 200, **values, **copies}
        return r.expr(row).merge(
            _optional(number + 5000, 100_003, {"owner": spread % (rows // ROWS_PER_OWNER)}),
            _optional(number + 6000, 100_019, dict.fromkeys(("due", "due_copy"), r.epoch_time(serial))),
            _optional(number + 7000, 100_043, {"rank": number % 3}),
            _optional(number + 8000, 100_049, {"coupon": number % 5000}),
        )

    with app_user.connect(server.port) as conn:
        for name in ("orders", "coupons"):
            r.table_create(name, durability="soft").run(conn)
        COUPONS.insert(r.range(5000).map(lambda number: {"id": number})).run(conn)
        for start in range(0, rows, INSERTED_AT_ONCE):
            TABLE.insert(r.range(start, min(rows, start + INSERTED_AT_ONCE)).map(order)).run(conn)
        for name in ("customer", "paid", "total", "serial", "at", "code", "due"):
            TABLE.index_create(name).run(conn)
        for name in ("paid_at", "owner_due", "rank_due", "paid_rank_due"):
            TABLE.index_create(name, [r.row[field] for field in name.split("_")]).run(conn)
        TABLE.index_wait().run(conn)
    server.wait_until_idle()


def median_ms(server: Endpoint, queries: list[Any], seconds: float) -> tuple[float]:
    bodies = [closed_loop.encode(query) for query in queries]
    return (closed_loop.run(server.port, server.pid, bodies, 1, seconds).p50_ms,)


def rows_read(server: Endpoint, query: Any) -> int:
    with r.connect("127.0.0.1", server.port) as conn:  # as `admin`, who may reset the statistics
        STATS.delete().run(conn)
        result = query.run(conn)
        if isinstance(result, Iterable):
            list(result)
        rows: int = STATS.sum("rows_read").run(conn)
        return rows


def measure(case: Case, servers: list[Endpoint], seconds: float, rounds: int) -> list[str | float]:
    """Returns the time, the reference's time divided by it, the rows that both read, and RethinkDB's time.

    Its scans get only one round.
    """
    sides = {"planned": case.filters, "reference": case.references}
    measures = {name: partial(median_ms, servers[0], queries, seconds) for name, queries in sides.items()}
    [planned_ms], [reference_ms] = in_turns(measures, rounds).values()
    rows = " / ".join(f"{rows_read(servers[0], queries[0]):,}" for queries in sides.values())
    cells: list[str | float] = [planned_ms, f"{reference_ms / planned_ms:.2f}", rows]
    cells += ["" if case.skips_rethinkdb else median_ms(other, case.filters, seconds)[0] for other in servers[1:]]
    return cells


@click.command(help=__doc__)
@click.option("--rows", "sizes", type=click.IntRange(5000), multiple=True, default=(10_000, 100_000), show_default=True)
@click.option("--seconds", default=0.03, show_default=True, help="The duration of one measurement.")
@click.option("--rounds", default=15, show_default=True)
@click.option("--common", "is_common", is_flag=True, help="Measure only the cases that the manual shows.")
@click.option("--only", "patterns", multiple=True, help="Measure only the cases whose names contain this text.")
def main(sizes: tuple[int, ...], seconds: float, rounds: int, patterns: tuple[str, ...], *, is_common: bool) -> None:
    cases = [case for case in CASES if not patterns or any(pattern in case.name for pattern in patterns)]
    cases = [case for case in cases if case.name in COMMON or not is_common]
    names = products()
    lines: list[list[str | float]] = [[case.name] for case in cases]
    for rows in sizes:
        is_last = rows == sizes[-1]  # the other sizes only show how the time grows
        with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
            measured = names if is_last else names[:1]
            servers = [stack.enter_context(running(name, Path(directory, name), CACHE_MB)) for name in measured]
            for server in servers:
                fill(server, rows)
            for case, line in zip(cases, lines, strict=True):
                cells = measure(case, servers, seconds, rounds)
                line.extend(cells if is_last else cells[:1])
    times, others = [f"{rows:,} rows: ms" for rows in sizes], [f"{name}, ms" for name in names[1:]]
    for reference in dict.fromkeys(case.reference_name for case in cases):
        print_columns("query", *times, f"ratio to {reference}", "rows read", *others)
        for case, line in zip(cases, lines, strict=True):
            if case.reference_name == reference:
                print_row(*line)
        click.echo()


if __name__ == "__main__":
    main()
