"""Finds JavaScript in the text of a query, and gives the Python form of each piece.

It does not translate the whole, which could change its meaning. A piece that may be Python is not reported.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

from rethinkdb import r
from rethinkdb.ast import DB, Table

_STRING: Final = r"""(?:"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*')"""
_NOT_CODE: Final = rf"""(?s:"{{3}}.*?"{{3}}|'{{3}}.*?'{{3}})|{_STRING}|\#.*"""
_OPTION: Final = re.compile(rf"""["']?\b([A-Za-z_]\w*+)["']?\s*:\s*({_STRING}|[\w.]+(?:\({_STRING}\))?)""")
_OPTIONS: Final = re.compile(rf"\{{\s*(?:{_OPTION.pattern}\s*,?\s*)+\}}(?=\s*\))")
_PIECE: Final = re.compile(
    rf"""(?P<arrow>(?:\b\w+|\([\w ,]*\))\ *=>|\bfunction\ *\([\w ,]*\))
    | (?P<row>(?<![\w.])(?:r\.row|\w+)|(?<=\)))\((?P<field>{_STRING})\)
    | \.(?P<method>[A-Za-z_]\w*)(?=\()
    | (?<=[{{,])\s*(?P<key>[A-Za-z_]\w*)\ *:
    | (?P<word>\bawait\b|\b(?:const|let|var)(?=\ +\w+\ *=)|\bundefined\b|\bnew\ Date\(\)|[=!]==)
    | (?P<bracket>[][(){{}},])
    | {_NOT_CODE}
    """,
    re.VERBOSE,
)
_WORDS: Final = {"undefined": "None", "new Date()": "r.now()", "===": "==", "!==": "!="}  # the others are omitted
_OPERATORS: Final = ("and", "or", "not")
_ARGUMENTS_BEFORE_OPTIONS: Final = {
    **dict.fromkeys(("changes", "delete", "distinct", "order_by"), 0),
    **dict.fromkeys(("filter", "get_all", "index_create", "insert", "replace", "run", "table_create", "update"), 1),
    **dict.fromkeys(("between", "eq_join"), 2),
}


@dataclass(slots=True)
class _Bracket:
    """An open bracket. `method` is the one that it calls, if any."""

    character: str
    method: str
    commas: int = 0


def python_forms(text: str, variables: Collection[str] = ()) -> Iterator[tuple[str, str]]:
    """Yields each piece of JavaScript with its equivalent, which is "" if Python has no need of it."""
    names = {*variables, *re.findall(r"(?<![\w.])[A-Za-z_]\w*\b(?!\s*:)|(?<=lambda )\w+", re.sub(_NOT_CODE, "", text))}
    rows, brackets, method, position = {"r.row", ""}, [_Bracket("", "")], "", 0
    while found := _PIECE.search(text, position):
        position, inner = found.end(), brackets[-1]
        if found["arrow"]:
            parameters = re.findall(r"\w+", found["arrow"].removeprefix("function"))
            rows.update(parameters)
            yield found["arrow"], f"lambda {', '.join(parameters)}:"
        elif found["row"] in rows:
            yield found[0], f"{found['row']}[{found['field']}]"
        elif found["method"]:
            method = f"{found['method']}_" if found["method"] in _OPERATORS else _snake_case(found["method"])
            if method != found["method"] and any(hasattr(owner, method) for owner in (r, DB, Table)):
                yield found["method"], method
            continue
        elif found["key"] and inner.character == "{" and found["key"] not in names:
            yield f"{found['key']}:", f'"{found["key"]}":'
        elif found["word"]:
            yield found["word"], _WORDS.get(found["word"], "")
        elif _takes_options(inner) and (options := _OPTIONS.match(text, found.start())):
            position = options.end()
            yield options[0], ", ".join(f"{_snake_case(key)}={value}" for key, value in _OPTION.findall(options[0]))
        elif found["bracket"] == ",":
            inner.commas += 1
        elif found["bracket"] in ("(", "[", "{"):
            brackets.append(_Bracket(found["bracket"], method))
        elif found["bracket"] and len(brackets) > 1:
            brackets.pop()
        method = ""


def _takes_options(call: _Bracket) -> bool:
    return call.method in _ARGUMENTS_BEFORE_OPTIONS and call.commas >= _ARGUMENTS_BEFORE_OPTIONS[call.method]


def _snake_case(name: str) -> str:
    return re.sub(r"([A-Z]+)", r"_\1", name).lower()
