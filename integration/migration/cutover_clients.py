"""The clients of the randomized cutover test (`cutover_faults`), and their record of what was acknowledged."""

import random
import re
import socket
import struct
import threading
import time
import traceback
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from rethinkdb import r
from rethinkdb.errors import ReqlDriverError, ReqlError, ReqlPermissionError, ReqlTimeoutError

from integration.kit.replication import RAW, SHOP
from integration.kit.vaults import SYSTEM
from rewinddb.proxy.handshake import MAGIC_V0_4, WIRE_JSON

ROWS, JOURNALS, FIXED = SHOP.table("rows"), SHOP.table("journals"), SHOP.table("fixed")
FIXED_ROWS = 120
READER = {"user": "reader", "password": "of the reader"}
MISLEADING = (
    [152, 251, 152],
    [[152, [15]]],
    "[152,",
    "outdated",
    {"noreply": True},
    "server_status",
    {"at": "rethinkdb"},
)


def create_shop(conn, replicas):
    r.db_create("shop").run(conn)
    for name in ("rows", "journals", "fixed"):
        SHOP.table_create(name, replicas=replicas).run(conn)
    FIXED.insert([{"id": number} for number in range(FIXED_ROWS)]).run(conn)
    SYSTEM.table("users").insert({"id": READER["user"], "password": READER["password"]}).run(conn)
    r.grant(READER["user"], {"read": True}).run(conn)
    SYSTEM.grant(READER["user"], {"read": True}).run(conn)


def arbitrary(rng, depth=2):
    """A value, often one that looks like part of a query."""
    kind = rng.randrange(6 if depth else 4)
    if kind < 2:
        return rng.choice(MISLEADING)
    if kind == 2:
        return rng.choice((None, True, 152, -0.5, 2**53, 5e-324))
    if kind == 3:
        return "".join(rng.choices('ab"\\\n[]{},ü😀', k=rng.choice((0, 5, 300))))
    values = [arbitrary(rng, depth - 1) for _ in range(rng.randrange(4))]
    return values if kind == 4 else {f"f{at}": value for at, value in enumerate(values)}


@dataclass
class Write:
    """is_required: it was acknowledged, and no fault can excuse its loss."""

    kind: str
    mode: str
    key: str
    data: object = None
    is_required: bool = False


class Client(threading.Thread):
    """Repeats `operate` over one connection. An error counts as a violation unless a fault overlaps the operation."""

    login = None

    def __init__(self, world, seed):
        super().__init__(daemon=True)
        self.world, self.rng = world, random.Random(seed)
        self.is_over = False
        self.completed = 0
        self.conn, self._connected_in = None, None

    def run(self):
        world = self.world
        while not self.is_over:
            era, began_s = world.era, time.monotonic()
            try:
                if self.conn is None or self._connected_in != era:  # a fault may have cut its link to the source
                    self.disconnect()
                    self.conn, self._connected_in = world.connect(self.rng, **(self.login or {})), era
                self.operate()
                self.completed += 1
            except ReqlError, OSError:
                self.disconnect()
                if world.is_calm_since(era):
                    world.violations.append(
                        f"{type(self).__name__} got an error without a fault: {traceback.format_exc(4)}"
                    )
            except Exception as error:  # reported by the main thread
                world.violations.append(f"{type(self).__name__}: {error!r}")
                return
            if world.is_calm_since(era):
                world.longest_wait_s = max(world.longest_wait_s, time.monotonic() - began_s)
            time.sleep(self.rng.uniform(0, 0.04 if world.is_switching else 0.4))
        self.disconnect()

    def disconnect(self):
        conn, self.conn = self.conn, None
        if conn is not None:
            with suppress(ReqlError, OSError):
                conn.close(noreply_wait=False)


class Writer(Client):
    """Inserts and deletes rows, and appends to a journal, which shows a write that was applied twice."""

    def __init__(self, world, seed, mode):
        super().__init__(world, seed)
        self.mode, self.writes, self._deletable = mode, [], []

    def operate(self):
        era, key = self.world.era, f"{self.mode}-{len(self.writes)}"
        kind = self.rng.choice(("insert", "insert", "append", "delete" if self._deletable else "append"))
        write = Write(kind, self.mode, self._deletable.pop() if kind == "delete" else key, arbitrary(self.rng))
        query = {
            "insert": ROWS.insert({"id": key, "data": write.data}),
            "delete": ROWS.get(write.key).delete(),
            "append": JOURNALS.get(self.mode).update({"keys": r.row["keys"].append(key)}),
        }[kind]
        self.writes.append(write)
        if self.mode == "noreply":
            query.run(self.conn, noreply=True)
            time.sleep(self.rng.uniform(0, 0.02))
            self.conn.noreply_wait()
        elif error := query.run(self.conn, durability=self.mode).get("first_error"):
            raise ReqlDriverError(error)
        write.is_required = self.mode == "hard" or self.world.is_calm_since(era)  # a noreply write fails silently
        if kind == "insert" and self.mode == "hard":
            self._deletable.append(key)


def wrong_writes(writes, conn):
    """The writes that are lost, duplicated, altered or invented on the side that `conn` reads."""
    rows = {row["id"]: row["data"] for row in ROWS.run(conn, **RAW)}
    appended = Counter(key for row in JOURNALS.run(conn) for key in row["keys"])
    deletes = {write.key: write for write in writes if write.kind == "delete"}
    wrong = [f"{key} was never written" for key in {*rows, *appended} - {write.key for write in writes}]
    for write in writes:
        if write.kind == "append":
            is_right = write.is_required <= appended[write.key] <= 1
        elif write.kind == "delete":
            is_right = not write.is_required or write.key not in rows
        elif write.key in rows:
            is_right = rows[write.key] == write.data
        else:
            is_right = not write.is_required or write.key in deletes
        if not is_right:
            wrong.append(write)
    return wrong


class FeedReader(Client):
    """Waits at a changefeed, and opens it again when it ends. opened_in: the number of earlier switches."""

    def __init__(self, world, seed, table):
        super().__init__(world, seed)
        self._table, self._feed, self._feed_conn, self.opened_in = table, None, None, -1

    def operate(self):
        if self._feed is None or self._feed_conn is not self.conn:
            switches = self.world.switches + self.world.is_switching
            self._feed, self._feed_conn, self.opened_in = self._table.changes().run(self.conn), self.conn, switches
        try:
            for _ in range(100):
                self._feed.next(wait=0.1)
        except ReqlTimeoutError:
            return
        except ReqlDriverError:
            self._feed = None
            r.expr(1).run(self.conn)  # only the feed may have ended


class CursorReader(Client):
    """Keeps a cursor open across switches."""

    login = READER
    _cursor = _cursor_conn = None

    def operate(self):
        if self._cursor is None or self._cursor_conn is not self.conn:
            self._cursor, self._cursor_conn, self._seen = FIXED.run(self.conn, max_batch_rows=1), self.conn, []
        for _ in range(5):
            row = next(self._cursor, None)
            if row is None:
                assert sorted(self._seen) == list(range(FIXED_ROWS)), "a cursor skipped or repeated rows"
                self._cursor = None
                return
            self._seen.append(row["id"])


class Unauthorized(Client):
    """Tries what the source refused at the start. A user who may only read keeps that permission, and gains none."""

    login = READER

    def operate(self):
        for query in (FIXED.insert({"id": "forbidden"}), SYSTEM.table("vaults").count()):
            with suppress(ReqlPermissionError):
                result = query.run(self.conn)
                assert isinstance(result, dict) and result["errors"], f"the reader was allowed to run {query}"
        SYSTEM.table("users").count().run(self.conn)


def admits_admin_without_password(port):
    """With either handshake."""
    with suppress(ReqlError):
        r.connect("127.0.0.1", port, timeout=20).close(noreply_wait=False)
        return True
    with suppress(OSError), socket.create_connection(("127.0.0.1", port), 20) as wire:
        wire.sendall(struct.pack("<III", MAGIC_V0_4, 0, WIRE_JSON))
        return wire.recv(100).startswith(b"SUCCESS")
    return False


class Administrator:
    """Changes the schema and the users. `facts` has the values that each object may have; None: it does not exist."""

    def __init__(self):
        self.facts = {("hook", "rows"): {None}}
        self._former_passwords = {}
        self._number = 0

    def _names(self, kind):
        return [
            name for (of, name), values in self.facts.items() if of == kind and len(values) == 1 and None not in values
        ]

    def _value(self, kind, name):
        [value] = self.facts[kind, name]
        return value

    def change(self, rng, conn, may_drop_tables):
        """One random change. Raises the driver's errors; the change may have been made then."""
        self._number += 1
        mark = f"mark{self._number}"
        kind = rng.choice(("table", "index", "hook", "user"))
        steps = getattr(self, f"_change_{kind}")(rng, mark, may_drop_tables)
        for query, facts in steps:
            for fact, value in facts.items():
                self.facts[fact] = self.facts.get(fact, {None}) | {value}
            if error := query.run(conn).get("first_error"):
                raise ReqlDriverError(error)
            self.facts |= {fact: {value} for fact, value in facts.items()}

    def _change_table(self, rng, mark, may_drop):
        names = self._names("table")
        if len(names) < rng.choice((1, 2)):
            yield SHOP.table_create(mark), {("table", mark): 0}
            yield SHOP.table(mark).insert({}), {("table", mark): 1}
            return
        name = rng.choice(names)
        rows = self._value("table", name)
        if may_drop:
            yield SHOP.table_drop(name), {("table", name): None}
        else:
            yield SHOP.table(name).config().update({"name": mark}), {("table", name): None, ("table", mark): rows}
            yield SHOP.table(mark).insert({}), {("table", mark): rows + 1}

    def _change_index(self, rng, mark, may_drop):
        name = rng.choice(self._names("index") or [mark])
        if name != mark and rng.random() < 0.3:
            yield ROWS.index_rename(name, mark), {("index", name): None, ("index", mark): self._value("index", name)}
            return
        if name != mark:
            yield ROWS.index_drop(name), {("index", name): None}
        yield ROWS.index_create(name, lambda row: row["id"] + mark), {("index", name): mark}

    def _change_hook(self, rng, mark, may_drop):
        if rng.random() < 0.3:
            yield ROWS.set_write_hook(None), {("hook", "rows"): None}
        else:
            yield ROWS.set_write_hook(lambda context, old, new: r.branch(mark, new, new)), {("hook", "rows"): mark}

    def _change_user(self, rng, mark, may_drop):
        users, name = SYSTEM.table("users"), rng.choice(self._names("user") or [mark])
        choice = rng.random()
        if name == mark:
            yield users.insert({"id": name, "password": mark}), {("user", name): mark}
            yield FIXED.grant(name, {"read": True}), {("grant", name): True}
        elif choice < 0.4:
            is_granted = True not in self.facts.get(("grant", name), ())
            yield FIXED.grant(name, {"read": is_granted}), {("grant", name): is_granted or None}
        else:
            self._former_passwords[name] = self._value("user", name)
            if choice < 0.75:
                yield users.get(name).update({"password": mark}), {("user", name): mark}
            else:
                yield users.get(name).delete(), {("user", name): None, ("grant", name): None}

    def wrong_facts(self, conn, port, may_lose_passwords):
        """What differs from the acknowledged changes. Undecided facts take the value that is found.

        may_lose_passwords: a rollback was accepted although a password had not reached the source.
        """
        found = {("hook", "rows"): _mark_in((ROWS.get_write_hook().run(conn) or {}).get("query", ""))}
        found |= {("index", row["index"]): _mark_in(row["query"]) for row in ROWS.index_status().run(conn)}
        for name in SHOP.table_list().run(conn):
            if _mark_in(name):
                found["table", name] = SHOP.table(name).count().run(conn)
        for (kind, name), values in self.facts.items():
            if kind == "user":
                found |= self._observe_user(port, name, values)
        wrong = []
        for fact in {*found, *self.facts}:
            value, allowed = found.get(fact), self.facts.get(fact, {None})
            is_locked_out = fact[1] in may_lose_passwords and value is None
            if value not in allowed and not is_locked_out:
                wrong.append(f"{fact} is {value}, not {allowed}")
            self.facts[fact] = {value}
        self.facts = {
            fact: values
            for fact, values in self.facts.items()
            if values != {None} or fact[0] == "hook" or fact[1] in self._former_passwords
        }
        for name in list(self._former_passwords)[:-2]:
            del self._former_passwords[name]
        return wrong

    def _observe_user(self, port, name, passwords):
        """Tries the former password first, so that it is found if it is valid again."""
        former = self._former_passwords.get(name)
        for password in dict.fromkeys(filter(None, (former, *passwords))):
            try:
                conn = r.connect("127.0.0.1", port, user=name, password=password)
            except ReqlDriverError:
                continue
            with conn:
                try:
                    return {("user", name): password, ("grant", name): FIXED.count().run(conn) > 0}
                except ReqlPermissionError:
                    return {("user", name): password}
        return {}


def _mark_in(text):
    """The last one: the text of an index begins with its name."""
    return next(reversed(re.findall(r"mark\d+", text)), None)
