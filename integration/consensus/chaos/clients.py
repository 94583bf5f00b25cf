"""What clients do. Each function is one action, which either fails as unavailable or checks its answers."""

import itertools
import json
import re
from collections import Counter
from dataclasses import dataclass, field

from rethinkdb import errors, r

from integration.consensus.chaos.history import dropping, require
from integration.consensus.chaos.schema import (
    ACCOUNT_COUNT,
    ACCOUNTS,
    BOARD,
    GAUGES,
    GROUP_COUNT,
    GROUPS,
    ITEM_COUNT,
    ITEM_IDS,
    ITEMS,
    LEDGER,
    OPENING_BALANCE,
    SIGN_UPS,
    drop_table,
    succeed_if,
)
from integration.kit.ordered_writes import SEQUENCES, OrderedWrites
from integration.kit.programs import http_get

ORDERED = "a write runs once, after the earlier noreply writes of its connection"
COMPLETE = "an answer is complete or an error"
STORED = "a write that was counted is stored"
FEED_LIMIT = 4


@dataclass
class Outcomes:
    """The primary keys of the inserts whose outcome is known."""

    acknowledged: set = field(default_factory=set)
    refused: set = field(default_factory=set)

    def check(self, rows, table):
        stored = {row["id"] for row in rows}
        require(self.acknowledged <= stored, STORED, (table, self.acknowledged - stored))
        require(self.refused.isdisjoint(stored), "a refused write is not stored", (table, self.refused & stored))


@dataclass
class Records:
    """What the clients and the administrator of a run share."""

    transfers: Outcomes = field(default_factory=Outcomes)
    sign_ups: Outcomes = field(default_factory=Outcomes)
    hands: itertools.count = field(default_factory=itertools.count)  # numbers the ranges of `cards`
    lost_writes: Counter = field(default_factory=Counter)  # noreply writes, by the process that received them
    copy_targets: set = field(default_factory=set)
    cancelled_restores: set = field(default_factory=set)


# -- reads with known results


def _items(actor):
    return r.table("items", read_mode=actor.rng.choice(("single", "single", "majority", "outdated")))


def _open_cursor(actor, connection, is_forwarded):
    items = _items(actor)
    rows = actor.rng.choice(
        (
            items,
            items.order_by(index="id"),
            items.order_by(index="group"),
            items.get_all(*range(GROUP_COUNT), index="group"),
        )
    )
    if is_forwarded:
        rows = rows.merge({"read_at": r.now()})  # only the leader runs a query that reads the clock
    return rows["id"].run(connection, max_batch_rows=100)


def _check_cursor(cursor, pause=lambda: None):
    ids = []
    for found in cursor:
        ids.append(found)
        if len(ids) % 100 == 0:
            pause()
    require(sorted(ids) == ITEM_IDS, COMPLETE, f"a cursor ended after {len(ids)} of {ITEM_COUNT} rows")


def long_cursor(actor):
    cursor = _open_cursor(actor, actor.connection(), is_forwarded=actor.rng.random() < 0.3)
    _check_cursor(cursor, lambda: actor.history.sleep(0.04))


def lookups(actor):
    key = actor.rng.randrange(ITEM_COUNT)
    group = key % GROUP_COUNT
    row = actor.run(_items(actor).get(key))
    require(row == {"id": key, "group": group}, COMPLETE, f"get({key}) returned {row}")
    ids = sorted(actor.run(_items(actor).get_all(group, index="group")["id"]))
    require(ids == ITEM_IDS[group::GROUP_COUNT], COMPLETE, f"get_all returned {len(ids)} rows")


def join(actor):
    query = actor.rng.choice(
        (
            ITEMS.eq_join("group", GROUPS).sum(lambda pair: pair["right"]["weight"]),
            GROUPS.eq_join("id", ITEMS, index="group").sum(lambda pair: pair["left"]["weight"]),
        )
    )
    total = actor.run(query)
    require(total == sum(key % GROUP_COUNT for key in ITEM_IDS), COMPLETE, f"a join's sum is {total}")


def totals(actor):
    count, total = actor.run(_items(actor).count()), actor.run(_items(actor).sum("id"))
    require((count, total) == (ITEM_COUNT, sum(ITEM_IDS)), COMPLETE, f"count {count}, sum {total}")


def copy_table(actor):
    """Copies `items`, while the administrator may replace both the source and the target."""
    name, targets = actor.new_name("copy"), actor.cluster.records.copy_targets
    target = r.table(name)
    created = actor.run(r.table_create(name))["config_changes"][0]["new_val"]["id"]
    targets.add(name)
    try:
        result = actor.run(target.insert(ITEMS))
    finally:
        targets.discard(name)
    count = actor.run(target.count())
    is_same_table = actor.run(target.config()["id"]) == created
    succeed_if(not result["errors"], result.get("first_error"))
    require(result["inserted"] == ITEM_COUNT, COMPLETE, f"a copy inserted {result['inserted']} rows")
    require(count == ITEM_COUNT or (count == 0 and not is_same_table), STORED, f"a complete copy has {count} rows")
    drop_table(actor, name)


# -- writes with invariants


def transfer(actor):
    source, target = actor.rng.sample(range(ACCOUNT_COUNT), 2)
    amount, key, outcomes = actor.rng.randint(1, 80), actor.new_name("transfer"), actor.cluster.records.transfers
    query = r.expr(
        [
            ACCOUNTS.get(source).update(lambda row: {"balance": row["balance"] - amount}),
            ACCOUNTS.get(target).update(lambda row: {"balance": row["balance"] + amount}),
            LEDGER.insert({"id": key, "from": source, "to": target, "amount": amount}),
        ]
    ).do(r.branch(ACCOUNTS.get(source)["balance"] < 0, r.error("no funds"), "done"))
    connection = actor.connection()
    try:
        query.run(connection, atomic=True)
    except (errors.ReqlUserError, errors.ReqlOpFailedError) as error:
        outcomes.refused.add(key)
        succeed_if(False, error.message)  # noqa: FBT003
    outcomes.acknowledged.add(key)


def audit(actor):
    balances = actor.run(ACCOUNTS["balance"].coerce_to("array"), atomic=True)
    require(sum(balances) == ACCOUNT_COUNT * OPENING_BALANCE, "the bank keeps its total", balances)
    require(min(balances) >= 0, "no account is overdrawn", balances)


def live_audit(actor):
    """Follows the bank's total until the balances have changed, which its own transfer makes sure of."""
    query = r.expr({"total": ACCOUNTS.sum("balance"), "transfers": LEDGER.count()})
    with dropping(actor.home.connect()) as connection:
        results, seen = query.changes(live=True, include_initial=True).run(connection), -1
        transfer(actor)
        latest = actor.run(LEDGER.count())
        while seen < latest:
            result = results.next()["new_val"]
            require(result["total"] == ACCOUNT_COUNT * OPENING_BALANCE, "the bank keeps its live total", result)
            require(result["transfers"] > seen, "live results come in order", (seen, result))
            seen = result["transfers"]


def write_gauge(actor):
    result = actor.run(GAUGES.insert({"id": actor.rng.randrange(3), "n": actor.rng.randrange(10)}, conflict="replace"))
    succeed_if(not result["errors"] or "Schema violation" in result["first_error"], result.get("first_error"))


def change_gauge_schema(actor):
    """Sets, changes and removes a schema while other clients write. Each has a title of its own."""
    for limit in (actor.rng.randrange(3, 9), actor.rng.randrange(3, 9), None):
        schema = limit and json.dumps({"title": actor.new_name("schema"), "properties": {"n": {"maximum": limit}}})
        actor.run(GAUGES.update({"n": 0}))
        result = actor.run(GAUGES.config().update({"schema": schema}))
        succeed_if(not result["errors"], result.get("first_error"))
        write_gauge(actor)
        values = list(actor.run(GAUGES["n"]))
        if limit and actor.run(GAUGES.config()).get("schema") == schema:  # an earlier request may have come late
            require(all(n <= limit for n in values), "every row matches the schema", (limit, values))


def sign_up(actor):
    """Competes with the other clients for the next two addresses."""
    key, outcomes = actor.new_name("person"), actor.cluster.records.sign_ups
    email = actor.run(SIGN_UPS.count()) + actor.rng.randrange(-1, 2) + len(outcomes.refused) // 4
    result = actor.run(SIGN_UPS.insert({"id": key, "email": email}))
    if result["inserted"]:
        outcomes.acknowledged.add(key)
    else:
        succeed_if("Duplicate key" in result["first_error"], result["first_error"])
        outcomes.refused.add(key)


def noreply_writes_across_a_fault(actor):
    server, process = actor.home, actor.home.process
    with dropping(server.connect()) as connection:
        writes = OrderedWrites(connection, actor.rng)
        for _ in actor.history.until_next_fault(pause_s=0.27):
            writes.send()
            writes.send(noreply=actor.rng.random() < 0.93)  # an awaited one bounds the backlog on a slow machine
        overtaken, missing = writes.finish()
        require(not overtaken, ORDERED, overtaken)
        if missing:
            lost = actor.cluster.records.lost_writes
            lost[process] += missing

            def is_counted():
                return not process.is_running or _noreply_failures(server) >= lost[process]

            actor.history.until(is_counted, f"{server.name} counts {missing} lost noreply writes", pause_s=1)


def _noreply_failures(server):
    metrics = http_get(f"http://127.0.0.1:{server.http_port}/metrics")
    return sum(map(float, re.findall(rb"\nrewinddb_noreply_failures_total\S* (\S+)", metrics)))


def check_stored(records, read):
    """Checks the tables at rest. `read` returns the rows of a table."""
    ledger, people = read(LEDGER), read(SIGN_UPS)
    overtaken = [row for row in read(SEQUENCES) if row["overtaken"]]
    require(not overtaken, ORDERED, overtaken)
    records.transfers.check(ledger, "ledger")
    records.sign_ups.check(people, "sign_ups")
    balances = dict.fromkeys(range(ACCOUNT_COUNT), OPENING_BALANCE)
    for entry in ledger:
        balances[entry["from"]] -= entry["amount"]
        balances[entry["to"]] += entry["amount"]
    stored = {row["id"]: row["balance"] for row in read(ACCOUNTS)}
    require(stored == balances, "the balances match the ledger", (stored, balances))
    emails = [row["email"] for row in people]
    require(len(set(emails)) == len(emails), "no address is signed up twice", sorted(emails))


# -- changefeeds


class Replica:
    """A client-side copy of some rows of `board`, kept by a changefeed. Only this client writes to them."""

    def __init__(self, actor, connection):
        kind = actor.rng.choice(("filter", "between", "limit"))
        self._actor = actor
        self._owner = actor.new_name("owner")
        self._is_limited = kind == "limit"
        self._written = {}
        self._copy = []
        self._score = 0
        self.write()
        rows = BOARD.filter({"owner": self._owner})
        if kind != "filter":
            rows = BOARD.between([self._owner, r.minval], [self._owner, r.maxval], index="rank")
        if self._is_limited:
            rows = rows.order_by(index="rank").limit(FEED_LIMIT)
        offsets = {"include_offsets": True} if self._is_limited else {}
        squash = actor.rng.choice((False, False, True))
        self._feed = rows.changes(include_initial=True, squash=squash, **offsets).run(connection)

    def write(self, count=3):
        rng = self._actor.rng
        for _ in range(count):
            key = f"{self._owner} {rng.randrange(2 * FEED_LIMIT)}"
            if key in self._written and len(self._written) > 1 and rng.random() < 0.3:
                self._actor.write(BOARD.get(key).delete())
                del self._written[key]
            else:
                self._score += 1
                self._written[key] = {"id": key, "owner": self._owner, "score": rng.randrange(100) * 1000 + self._score}
                self._actor.write(BOARD.insert(self._written[key], conflict="replace"))

    def catch_up(self):
        """Reads changes until the copy is right. With a feed that lost one, this never returns."""
        expected = sorted(self._written.values(), key=lambda row: row["score"])
        while self._copy != (expected[:FEED_LIMIT] if self._is_limited else expected):
            try:
                self._apply(self._feed.next())
            except errors.ReqlCursorEmpty:
                require(False, COMPLETE, "a changefeed ended without an error")  # noqa: FBT003

    def _apply(self, change):
        old, new, copy = change.get("old_val"), change.get("new_val"), self._copy
        details = f"{change} does not fit {copy}"
        require("error" not in change, "a feed keeps a copy", details)
        if old is not None:
            require(old in copy, "a feed keeps a copy", details)
            at = copy.index(old)
            require(not self._is_limited or change["old_offset"] == at, "a feed keeps a copy", details)
            del copy[at]
        if new is not None and self._is_limited:
            copy.insert(change["new_offset"], new)
        elif new is not None:
            require(all(row["id"] != new["id"] for row in copy), "a feed keeps a copy", details)
            copy.append(new)
            copy.sort(key=lambda row: row["score"])


def feed(actor):
    with dropping(actor.home.connect()) as connection:
        replica = Replica(actor, connection)
        for _ in range(2):
            replica.write()
            replica.catch_up()


def feed_across_a_fault(actor):
    """The application is busy during a fault, so no request for changes is pending."""
    with dropping(actor.home.connect()) as connection:
        replica = Replica(actor, connection)
        replica.catch_up()
        replica.write()
        actor.history.wait_for_next_fault()
        actor.close()  # the fault may have ended these connections
        replica.write()
        replica.catch_up()


def cursor_across_a_fault(actor):
    with dropping(actor.home.connect()) as connection:
        cursor = _open_cursor(actor, connection, is_forwarded=actor.rng.random() < 0.7)
        actor.history.wait_for_next_fault()
        _check_cursor(cursor)


SHORT_ACTIONS = (
    long_cursor,
    lookups,
    join,
    totals,
    copy_table,
    transfer,
    transfer,
    audit,
    live_audit,
    write_gauge,
    sign_up,
    sign_up,
    feed,
)
