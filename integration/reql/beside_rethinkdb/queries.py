"""Generates random raw queries whose terms mostly get valid arguments, and occasionally invalid ones.

A query depends only on its seed. Tables are read in key order wherever the order is visible. Reads use the table `t`,
which never changes; writes go to `w`.
"""

import random
from collections.abc import Callable
from typing import Any, Final

from integration.reql.beside_rethinkdb.signatures import BY_RESULT, OPTARGS_OF, WRITES_BY_RESULT, Signature
from rewinddb.reql.syntax.ids import Term

DATABASE: Final = "beside"
FIELDS: Final = ("id", "n", "s", "b", "a", "o", "t", "p", "k", "m", "bin", "absent")
INDEXES: Final = ("id", "k", "n", "a_multi", "k_n", "s", "nope", "p")
KEYS: Final = (0, 1, 2, 3, 4, 5, 6, 7, 1, 2, 3, 12, "a", "b", -1, 2.5)
NUMBERS: Final = (0, 1, 2, 3, 5, 7, -1, -2, 10, 0.5, -1.5, 2.25, 100, 1e3, 2**53, -(2**53), 1e-7, 4294967296, 255)
STRINGS: Final = (
    "",
    "a",
    "b",
    "abc",
    "foo bar",
    "Ünï",
    "ñ\u0301x",
    "a,b,c",
    "10",
    "1.5",
    "😀y",
    '{"a":1}',
    " sp ",
    "id",
)
TIMESTAMPS: Final = (
    "2014-01-02T03:04:05Z", "1970-01-01T00:00:00Z", "2000-02-29T23:59:59.999+05:30", "1999-12-31T23:30:00-08:00",
)  # fmt: skip
WRONG: Final = ("num", "str", "bool", "null", "obj", "arr", "time", "bin", "point", "rows", "table", "row", "func1:any")
"""The kinds used for invalid arguments."""
TO_WRITE: Final = ("w", "w_row", "w_rows")
NO_ROWS: Final = tuple(kind for kind in WRONG if kind not in ("rows", "table", "row"))
"""The invalid substitutes for `TO_WRITE`, chosen so that `t` is never modified."""


def term(name: str, *arguments: Any, **optargs: Any) -> list[Any]:
    """A raw term."""
    raw: list[Any] = [int(Term[name]), list(arguments)]
    return [*raw, optargs] if optargs else raw


def array(*items: Any) -> list[Any]:
    return term("MAKE_ARRAY", *items)


TABLE: Final = term("TABLE", "t")
ROWS: Final = term("ORDER_BY", TABLE, index="id")
WRITTEN: Final = term("TABLE", "w")
WRITTEN_ROWS: Final = term("ORDER_BY", WRITTEN, index="id")
SIGNATURES: Final = {**BY_RESULT, **WRITES_BY_RESULT}


class Queries:
    """Generates queries from a seed. `wrong` is the probability that an argument is invalid."""

    def __init__(self, seed: int, wrong: float) -> None:
        self._rng = random.Random(seed)
        self._wrong = wrong
        self._variables = 0

    def query(self) -> Any:
        rng = self._rng
        return self._make(rng.choice(list(BY_RESULT)), rng.choice((1, 2, 2, 3, 3, 4)), [])

    def write(self) -> Any:
        """Returns a write to `w`, which may be invalid."""
        return self._call(self._rng.choice(SIGNATURES["write"]), self._rng.choice((1, 2, 2, 3)), [])

    # -- literals -------------------------------------------------------------------------------------------------

    def literal(self, kind: str) -> Any:
        """Returns a value of a kind, with few or no terms in it."""
        make = _LITERALS.get(kind)
        if make is not None:
            return make(self, self._rng)
        return self._rng.choice(_CHOICES[kind])

    def object(self, *kinds: str) -> dict[str, Any]:
        rng = self._rng
        return {rng.choice(FIELDS): self.literal(rng.choice(kinds)) for _ in range(rng.randint(0, 3))}

    def row(self) -> dict[str, Any]:
        fields = {
            "id": "num",
            "n": "num",
            "s": "str",
            "b": "bool",
            "a": "numbers",
            "o": "obj",
            "k": "small",
            "t": "time",
        }
        return {field: self.literal(kind) for field, kind in fields.items() if self._rng.random() < 0.6}

    def document(self) -> dict[str, Any]:
        """A row for `w`, most often with a key."""
        rng = self._rng
        key = {"id": rng.choice(KEYS)} if rng.random() < 0.85 else {}
        return (
            {**key, **self.row(), **key} if rng.random() < 0.5 else {**key, **self.object("num", "str", "obj", "arr")}
        )

    # -- terms ----------------------------------------------------------------------------------------------------

    def _make(self, kind: str, depth: int, scope: list[tuple[int, str]]) -> Any:
        """Returns an expression of a kind. `scope` has the (variable, kind) pairs of the enclosing functions."""
        rng = self._rng
        if kind.startswith("func"):
            return self._function(kind, depth, scope)
        if rng.random() < self._wrong:
            kind = rng.choice(NO_ROWS if kind in TO_WRITE else WRONG)
            if kind.startswith("func"):
                return self._function(kind, depth, scope)
        if scope and (kind == "old" or rng.random() < 0.45) and (found := self._from_scope(kind, scope)) is not None:
            return found
        if depth <= 0:
            return self.literal(kind)
        if kind == "change":
            return {rng.choice(FIELDS): self._make("changed", depth - 1, scope) for _ in range(rng.randint(1, 3))}
        if kind == "layer" or (kind == "obj" and rng.random() < 0.3):
            return {rng.choice(FIELDS): self._make("any", depth - 1, scope) for _ in range(rng.randint(0, 3))}
        if kind == "arr" and rng.random() < 0.3:
            return array(*(self._make("any", depth - 1, scope) for _ in range(rng.randint(0, 3))))
        if kind in _PARTS and rng.random() < 0.5:
            kind = rng.choice(_PARTS[kind])
        if kind not in SIGNATURES or rng.random() < 0.15:
            return self.literal(kind)
        return self._call(rng.choice(SIGNATURES[kind]), depth, scope)

    def _call(self, signature: Signature, depth: int, scope: list[tuple[int, str]]) -> list[Any]:
        rng = self._rng
        name, kinds, optargs = signature
        arguments = [self._make(kind, depth - 1, scope) for kind in kinds]
        if rng.random() < self._wrong / 3:
            arguments = [*arguments, 1] if rng.random() < 0.5 else arguments[:-1]
        if arguments and rng.random() < self._wrong / 3:
            arguments[-1] = term("ARGS", array(arguments[-1]))
        given = {
            optarg: self._make(OPTARGS_OF[optarg], depth - 1, scope)
            for optarg in optargs
            if rng.random() < (0.85 if optarg == "index" else 0.25)
        }
        return term(name, *arguments, **given)

    def _function(self, kind: str, depth: int, scope: list[tuple[int, str]]) -> Any:
        """kind: funcN[kind of its arguments]:kind of its result."""
        head, _, result = kind.partition(":")
        arity, of = int(head[4]), head[5:] or "obj"
        variables = range(self._variables + 1, self._variables + 1 + arity)
        self._variables += arity
        kinds = [of] * arity if head[5:] else ["obj", *["any"] * (arity - 1)]
        body = self._make(result, depth - 1, [*scope, *zip(variables, kinds, strict=True)])
        return term("FUNC", array(*variables), body)

    def _from_scope(self, kind: str, scope: list[tuple[int, str]]) -> Any:
        rng = self._rng
        for variable, of in rng.sample(scope, len(scope)):
            if of == kind or kind == "any":
                return term("VAR", variable)
            if of in ("obj", "old") and kind in _FIELDS_OF:
                return term("BRACKET", term("VAR", variable), rng.choice(_FIELDS_OF[kind]))
        return None


def _field_function(queries: Queries, rng: random.Random) -> Any:
    return term("FUNC", array(900), term("BRACKET", term("VAR", 900), rng.choice(FIELDS)))


def _direction(rng: random.Random, what: Any) -> Any:
    return rng.choice((what, what, term("ASC", what), term("DESC", what)))


def _polygon(queries: Queries, rng: random.Random) -> Any:
    (x, y), size = rng.choice(((0, 0), (1, 1), (10, 10), (-122, 37))), rng.choice((1, 5, 0.5, 20))
    corners = ((x, y), (x + size, y), (x + size, y + size), (x, y + size))
    return term("POLYGON", *(term("POINT", *corner) for corner in corners))


def _slice(queries: Queries, rng: random.Random) -> Any:
    bounds = queries.literal("bound"), queries.literal("bound")
    return term("ORDER_BY", term("BETWEEN", TABLE, *bounds), index="id")


def _written(queries: Queries, rng: random.Random) -> Any:
    """Some rows of `w`."""
    bounds, field = (queries.literal("bound"), queries.literal("bound")), rng.choice(("n", "k", "s"))
    return rng.choice((
        WRITTEN,
        WRITTEN_ROWS,
        term("LIMIT", WRITTEN_ROWS, 3),
        term("GET_ALL", WRITTEN, *(rng.choice(KEYS) for _ in range(rng.randint(0, 3)))),
        term("GET_ALL", WRITTEN, queries.literal("small"), index=rng.choice(INDEXES)),
        term("BETWEEN", WRITTEN, *bounds),
        term("BETWEEN", WRITTEN, *bounds, index=rng.choice(INDEXES)),
        term("FILTER", WRITTEN, {field: queries.literal("small")}),
        term("FILTER", WRITTEN, term("FUNC", array(903), term("GT", term("BRACKET", term("VAR", 903), field), 1))),
    ))  # fmt: skip


def _merged(variable: int) -> Any:
    return term("MERGE", term("VAR", variable), {"n": term("ADD", term("BRACKET", term("VAR", variable), "n"), 1)})


def _conflict(queries: Queries, rng: random.Random) -> Any:
    """A name, or a function of the key, the old row and the new one."""
    body = rng.choice((term("VAR", 905), term("VAR", 906), None, 1, _merged(905), _merged(906), term("ERROR", "no"),
                        term("MERGE", term("VAR", 905), {"k": term("VAR", 904)}), queries.document()))  # fmt: skip
    return rng.choice(("error", "replace", "update", "wrong", term("FUNC", array(904, 905, 906), body)))


def _hook(queries: Queries, rng: random.Random) -> Any:
    """A function of the context, the old row and the new one."""
    old, new = term("VAR", 908), term("VAR", 909)
    body = rng.choice((new, new, old, None, 1, _merged(909), term("ERROR", "no"), term("MERGE", new, {"id": 3}),
                        term("MERGE", new, {"by": term("BRACKET", term("VAR", 907), "primary_key")}),
                        term("BRANCH", term("EQ", new, None), term("ERROR", "kept"), new),
                        term("DEFAULT", term("MERGE", new, {"was": old}), None)))  # fmt: skip
    return rng.choice((None, term("FUNC", array(907, 908, 909), body), term("FUNC", array(907, 908, 909), body), 1))


def _array_of(kind: str) -> Callable[[Queries, random.Random], Any]:
    return lambda queries, rng: array(*(queries.literal(kind) for _ in range(rng.randint(0, 4))))


_ITEMS: Final = ("num", "str", "bool", "obj")
_ALWAYS: Final = term("FUNC", array(901, 902), True)  # noqa: FBT003
_LITERALS: Final[dict[str, Callable[[Queries, random.Random], Any]]] = {
    "any": lambda q, rng: q.literal(rng.choice(("num", "str", "bool", "null", "obj", "arr", "time", "numbers"))),
    "arr": lambda q, rng: array(*(q.literal(rng.choice(_ITEMS)) for _ in range(rng.randint(0, 4)))),
    "numbers": _array_of("small"),
    "objects": lambda q, rng: array(*(q.row() for _ in range(rng.randint(0, 4)))),
    "obj": lambda q, rng: q.object("num", "str", "bool", "null", "numbers"),
    "layer": lambda q, rng: q.object("num", "str", "bool", "null", "obj"),
    "time": lambda q, rng: term("ISO8601", rng.choice(TIMESTAMPS)),
    "point": lambda q, rng: term("POINT", rng.choice((0, 1, -1, 20.5, 179)), rng.choice((0, 1, -1, 37.7, 89))),
    "line": lambda q, rng: term("LINE", q.literal("point"), q.literal("point")),
    "polygon": _polygon,
    "geo": lambda q, rng: q.literal(rng.choice(("point", "line", "polygon"))),
    "row": lambda q, rng: term("GET", TABLE, q.literal("key")),
    "slice": _slice,
    "values": lambda q, rng: term("BRACKET", ROWS, rng.choice(FIELDS)),
    "pairs": lambda q, rng: term("INNER_JOIN", q.literal("objects"), q.literal("objects"), _ALWAYS),
    "groups": lambda q, rng: term("GROUP", ROWS, rng.choice(FIELDS)),
    "field_or_function": lambda q, rng: _direction(rng, rng.choice((rng.choice(FIELDS), _field_function(q, rng)))),
    "w": lambda q, rng: WRITTEN,
    "w_row": lambda q, rng: term("GET", WRITTEN, rng.choice(KEYS)),
    "w_rows": _written,
    "kept_rows": lambda q, rng: rng.choice((WRITTEN_ROWS, term("LIMIT", WRITTEN_ROWS, 2), ROWS)),
    "document": lambda q, rng: q.document(),
    "documents": lambda q, rng: array(*(q.document() for _ in range(rng.randint(0, 4)))),
    "change": lambda q, rng: q.object("num", "str", "obj", "arr", "time"),
    "kept": lambda q, rng: q.document(),
    "old": lambda q, rng: {"id": rng.choice(KEYS), **q.row()},
    "changed": lambda q, rng: q.literal("any"),
    "write": lambda q, rng: q.write(),
    "conflict": _conflict,
    "hook": _hook,
    "index_in_order": lambda q, rng: _direction(rng, rng.choice(INDEXES)),
}  # fmt: skip

_CHOICES: Final[dict[str, tuple[Any, ...]]] = {
    "num": NUMBERS,
    "small": (0, 1, 2, 3, -1, -2, 5, 1.5),
    "zero": (0,),
    "str": STRINGS,
    "bool": (True, False),
    "null": (None,),
    "field": FIELDS,
    "bin": tuple({"$reql_type$": "BINARY", "data": data} for data in ("", "YQ==", "YWJjZA==", "//8A")),
    "table": (TABLE, TABLE, TABLE, term("TABLE", "empty"), term("TABLE", "nope")),
    "rows": (ROWS,),
    "key": (0, 1, 2, 3, 7, 11, 99, "a", None, array(1, 2)),
    "bound": (0, 1, 3, 5, 8, 20, term("MINVAL"), term("MAXVAL"), "a", array(1, term("MINVAL"))),
    "openness": ("open", "closed", "closed", "wrong"),
    "default": (True, False, term("ERROR"), term("ERROR", "x")),
    "index": INDEXES,
    "path": ("id", "n", "o", "absent", {"o": True}, {"o": {"x": True}}, {"o": array("x", "y")}, array("n", "k")),
    "type": ("string", "number", "array", "object", "bool", "binary", "NUMBER", "stream", "foo"),
    "as_string": ("string",),
    "as_array": ("array",),
    "regex": ("a", "^a", "(?i)A", "(b)(c)?", "[", "\\d+", "(?P<n>o+)"),
    "json": ("1", "[1,2]", '{"a":{"b":null}}', "x", "", "1e400", '{"a":1,"a":2}', "[1,", "-0", "1.0"),
    "iso": (*TIMESTAMPS, "2014", "2014-W01-1", "bad", "2014-13-01", "2014-001", "20140102T030405Z"),
    "zone": ("Z", "+00:00", "-08:00", "+05:30", "bad", "+25:00"),
    "year": (1970, 2014, 1400, 9999, 1399, 10000, 2016),
    "month": (1, 2, 12, 0, 13),
    "day": (1, 28, 29, 31, 32),
    "unit": ("m", "km", "mi", "x"),
    "return_changes": (True, True, False, "always", "always", "wrong"),
    "durability": ("hard", "soft", "wrong"),
    "outcome": ("inserted", "changes", "errors", "first_error", "replaced", "unchanged", "skipped", "deleted"),
    "geojson": ({"type": "Point", "coordinates": array(1, 2)}, {"type": "Foo", "coordinates": array()}, {}),
}  # fmt: skip

_PARTS: Final = {
    "any": ("num", "str", "bool", "obj", "arr", "time", "numbers", "objects", "null", "point", "bin", "row", "rows"),
    "arr": ("arr", "numbers", "objects"),
    "obj": ("obj", "row"),
    "rows": ("rows", "slice"),
    "geo": ("point", "line", "polygon"),
}

_FIELDS_OF: Final = {
    "num": ("n", "id", "k"), "small": ("k",), "str": ("s",), "bool": ("b",), "numbers": ("a",), "arr": ("a",),
    "time": ("t",), "point": ("p",), "geo": ("p",), "obj": ("o",), "bin": ("bin",), "any": ("m", "n", "s", "absent"),
}  # fmt: skip
