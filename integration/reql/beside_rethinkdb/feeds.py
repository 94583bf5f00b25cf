"""Runs random changefeeds on both servers while rows change, and compares their output.

Each write waits until both servers have reported the same changes, or until a timeout. The order of one write's changes
is ignored, since shards report theirs in parallel.
"""

import random
import selectors
import time
from collections import Counter
from typing import Any, Final

import orjson

from integration.kit.raw_driver import CONTINUE, RawDriver
from integration.reql.beside_rethinkdb.compare import DEFAULT_DATABASE, RESET_QUERY, plain
from integration.reql.beside_rethinkdb.queries import KEYS, WRITTEN, Queries, array, term
from rewinddb.reql.syntax.ids import Term

FEEDS: Final = 3
CHANGES: Final = 6
TIMEOUT_S: Final = 5.0
QUIET_S: Final = 0.03
STOP: Final = b"[3]"
_PARTIAL: Final = 3
_QUERY_TOKEN: Final = 1 << 20


class Program:
    """A seed's feeds, and the writes that they observe."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)
        self._queries = Queries(seed, wrong=0.0)
        self.squashes = False
        self.feeds = [self._feed() for _ in range(FEEDS)]
        is_ordered = any("LIMIT" in _names(feed) for feed in self.feeds)
        self.writes = [self._write(is_ordered) for _ in range(CHANGES)]

    def _feed(self) -> Any:
        rng = self._rng
        rows, is_limit = self._rows()
        if not is_limit and rng.random() < 0.4:
            rows = self._transformed(rows)
        optargs = {
            name: rng.random() < 0.5
            for name in ("include_initial", "include_types", "include_states", "include_offsets", "squash")
            if rng.random() < (0.1 if name in ("include_offsets", "squash") else 0.4)
        }
        self.squashes = self.squashes or optargs.get("squash", False)
        feed = term("CHANGES", rows, **optargs)
        # Initial rows come in no fixed order.
        return self._transformed(feed) if rng.random() < 0.25 and "include_initial" not in optargs else feed

    def _rows(self) -> tuple[Any, bool]:
        """Returns the selection to watch, and whether it is an `order_by.limit`."""
        rng, literal = self._rng, self._queries.literal
        index = rng.choice(("id", "k", "n", "s", "a_multi", "k_n"))
        bounds = literal("bound"), literal("bound")
        kind = rng.choice(("table", "table", "get", "get_all", "get_all", "between", "filter", "limit", "limit"))
        if kind == "get":
            return term("GET", WRITTEN, rng.choice(KEYS)), False
        if kind == "get_all":
            keys = [rng.choice(KEYS) for _ in range(rng.randint(1, 3))]
            return term("GET_ALL", WRITTEN, *keys, index=index), False
        if kind == "between":
            return term("BETWEEN", WRITTEN, *bounds, index=index), False
        if kind == "filter":
            return term("FILTER", WRITTEN, {rng.choice(("k", "n", "b")): literal("small")}), False
        if kind == "limit":
            order = rng.choice((index, term("ASC", index), term("DESC", index)))
            rows = WRITTEN if rng.random() < 0.6 else term("BETWEEN", WRITTEN, *bounds, index=index)
            return term("LIMIT", term("ORDER_BY", rows, index=order), rng.randint(1, 4)), True
        return WRITTEN, False

    def _transformed(self, rows: Any) -> Any:
        rng, row = self._rng, term("VAR", 1)
        field = rng.choice(("id", "k", "n", "new_val"))
        return rng.choice((
            term("PLUCK", rows, "id", field),
            term("WITHOUT", rows, "t", field),
            term("MERGE", rows, {"more": 1}),
            term("HAS_FIELDS", rows, field),
            term("MAP", rows, term("FUNC", array(1), term("BRACKET", row, field))),
            term("FILTER", rows, term("FUNC", array(1), term("GT", term("BRACKET", row, field), 1))),
            term("LIMIT", rows, 3),
            term("UNION", rows, rows),
            term("COUNT", rows),
        ))  # fmt: skip

    def _write(self, is_single_row: bool) -> Any:
        """With `is_single_row`, changes only one row: limit feeds depend on the order of several, which varies."""
        rng, key = self._rng, self._rng.choice(KEYS)
        row = {"id": key, **self._queries.row(), "n": self._queries.literal("small"), "k": rng.randint(0, 3)}
        row["id"] = key
        one = term("GET", WRITTEN, key)
        ones = (
            term("INSERT", WRITTEN, row, conflict="replace"),
            term("INSERT", WRITTEN, row, conflict="update"),
            term("UPDATE", one, {"n": self._queries.literal("small")}),
            term("UPDATE", one, {"k": rng.randint(0, 3), "a": self._queries.literal("numbers")}),
            term("DELETE", one),
            term("REPLACE", one, row),
        )
        many = (term("UPDATE", WRITTEN, {"n": self._queries.literal("small")}), self._queries.write())
        return rng.choice(ones if is_single_row else (*ones, *many))


def _names(raw: Any) -> set[str]:
    """The terms of a query."""
    if isinstance(raw, dict):
        return set().union(*map(_names, raw.values()))
    if isinstance(raw, list) and raw and isinstance(raw[1], list):
        return {Term(raw[0]).name}.union(*map(_names, raw[1]))
    return set()


class Listener:
    """A connection to one server, with the output of its feeds."""

    def __init__(self, port: int) -> None:
        self._driver = RawDriver(port)
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._driver.socket, selectors.EVENT_READ)
        self._is_open: set[int] = set()
        self._answer: Any = None
        self.received: dict[int, list[str]] = {}

    def open(self, feeds: list[Any]) -> None:
        """Opens the feeds, using their indexes as tokens. A feed is subscribed once its first response arrives."""
        self.received = {number: [] for number in range(len(feeds))}
        self._is_open = set(self.received)
        for number, feed in enumerate(feeds):
            self._driver.send(number, _start(feed))
        while not all(self.received.values()) and self.receive(TIMEOUT_S):
            pass

    def ask(self, query: Any) -> None:
        """Runs a query and waits for its response."""
        self._answer = None
        self._driver.send(_QUERY_TOKEN, _start(query))
        while self._answer is None:
            self.receive(TIMEOUT_S)

    def receive(self, timeout_s: float) -> bool:
        """Reads the responses that arrive within the timeout. Returns whether there were any."""
        if not self._selector.select(timeout_s):
            return False
        for number, body in self._driver.receive():
            response = orjson.loads(body)
            if number == _QUERY_TOKEN:
                self._answer = response
                continue
            received = self.received[number]
            if "e" in response:
                received.append(plain(response))
            else:
                if not received:  # the first response has the feed's notes
                    received.append(f"notes {sorted(response.get('n', []))}")
                received += [plain(row) for row in response["r"]]
            if response["t"] == _PARTIAL:
                self._driver.send(number, CONTINUE)
            else:
                self._is_open.discard(number)
                received.append(f"ends with {response['t']}")
        return True

    def close(self) -> None:
        """Stops the feeds that are still open."""
        for number in list(self._is_open):
            self._driver.send(number, STOP)
        while self._is_open and self.receive(TIMEOUT_S):
            pass
        self._selector.close()
        self._driver.close()


def _start(query: Any) -> bytes:
    return orjson.dumps([1, query, DEFAULT_DATABASE])


def difference(program: Program, ports: tuple[int, int]) -> tuple[int, list[list[str]]] | None:
    """Runs a program on both servers. Returns the first differing feed and its differences, or None."""
    listeners = [Listener(port) for port in ports]
    try:
        for listener in listeners:
            listener.ask(RESET_QUERY)
        for listener in listeners:
            listener.open(program.feeds)
        _receive_all(listeners)
        for write in program.writes:
            for listener in listeners:
                listener.ask(write)
            if program.squashes:  # one server might squash two writes and the other not
                _receive_all(listeners)
            if _settle(listeners) is not None:
                break
        _receive_all(listeners)
        return _settle(listeners)  # the last change may have arrived after the final read
    finally:
        for listener in listeners:
            listener.close()


def _receive_all(listeners: list[Listener]) -> None:
    """Reads until no more responses arrive."""
    for listener in listeners:
        while listener.receive(QUIET_S):
            pass


def _settle(listeners: list[Listener]) -> tuple[int, list[list[str]]] | None:
    """Waits up to `TIMEOUT_S` for both outputs to agree. Returns the remaining difference."""
    deadline = time.monotonic() + TIMEOUT_S
    found = None
    while time.monotonic() < deadline:
        for listener in listeners:
            listener.receive(0.005)
        found = _differ(listeners)
        if found is None:
            return None
    return found


def _differ(listeners: list[Listener]) -> tuple[int, list[list[str]]] | None:
    one, other = listeners
    for number in one.received:
        received = [sorted(one.received[number]), sorted(other.received[number])]
        if received[0] != received[1]:
            more, others = Counter(received[0]), Counter(received[1])
            return number, [list((more - others).elements()), list((others - more).elements())]
    return None
