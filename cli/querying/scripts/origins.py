"""Records where each term with a write is built, to decide whether a call has built the write that it returns.

The stack at that time shows every function that the term must pass, whether it is a method, a decorator or imported.
`value_flow` says whether each of them only returns it. A function whose text is unavailable keeps its write.
"""

from __future__ import annotations

import ast
import linecache
import sys
import weakref
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from rethinkdb.ast import RqlQuery

from rewinddb.cli.querying.scripts.terms import WRITES, contains, walk
from rewinddb.cli.querying.scripts.value_flow import UNKNOWN_ROUTE, Position, Route, ValueFlow

_DRIVER_MODULES: Final = ("rethinkdb.", "rewinddb.")


class _Site(NamedTuple):
    """An instruction in one frame. It has IDs, so that a term keeps no frame alive and can be copied."""

    frame_id: int
    code_id: int
    offset: int


@dataclass(slots=True)
class _Origin:
    """`receiver` is the first site that does not just return the term. `claimed_under` called code that keeps it."""

    receiver: _Site | None = None
    claimed_under: list[_Site] = field(default_factory=list)


@dataclass
class _Source:
    text: str
    first_line: int = 1

    @cached_property
    def flow(self) -> ValueFlow:
        try:
            return ValueFlow(ast.increment_lineno(ast.parse(self.text), self.first_line - 1))
        except (SyntaxError, ValueError):  # the file is not what the code was compiled from
            return ValueFlow(ast.parse(""))


@dataclass(slots=True)
class _CodeInfo:
    source: _Source
    positions: list[Position] = field(default_factory=list)


_CODES: Final[dict[int, _CodeInfo]] = {}  # by ID, since code objects of different texts can be equal


def register_source(code: CodeType, text: str, first_line: int) -> None:
    """Keeps the text of a script for as long as any of its functions exists."""
    source, pending = _Source(text, first_line), [code]
    for one in pending:
        _register(one, source)
        pending += (constant for constant in one.co_consts if isinstance(constant, CodeType))


def _register(code: CodeType, source: _Source) -> _CodeInfo:
    weakref.finalize(code, _CODES.pop, id(code), None)
    return _CODES.setdefault(id(code), _CodeInfo(source))


_file_source: Final = lru_cache(maxsize=64)(_Source)


def _locate(frame: FrameType, offset: int) -> tuple[ValueFlow, Position]:
    code = frame.f_code
    if (info := _CODES.get(id(code))) is None:
        linecache.checkcache(code.co_filename)  # the module may have been reloaded
        info = _register(code, _file_source("".join(linecache.getlines(code.co_filename, frame.f_globals))))
    info.positions = info.positions or list(code.co_positions())
    return info.source.flow, info.positions[offset // 2]


def record_origin(term: RqlQuery) -> None:
    """Receives a term as soon as it has its arguments."""
    if not isinstance(term, WRITES) and not any(map(_has_origin, (*term._args, *term.optargs.values()))):
        return
    term._origin = origin = _Origin()
    is_claimed = False
    for frame, route in _routes():
        site = _Site(id(frame), id(frame.f_code), frame.f_lasti)
        if is_claimed:
            origin.claimed_under.append(site)
        is_claimed = is_claimed or route.is_claimed or any(_holds_write(frame, name) for name in route.claimed_names)
        if origin.receiver is None and (is_claimed or not route.is_returned):
            origin.receiver = site


def _routes() -> Iterator[tuple[FrameType, Route]]:
    """Yields the frames outside the driver, from the innermost to the top level."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if frame.f_code.co_name == "<module>":
            yield frame, UNKNOWN_ROUTE
            return
        if not str(frame.f_globals.get("__name__")).startswith(_DRIVER_MODULES):
            flow, position = _locate(frame, frame.f_lasti)
            yield frame, flow.route(position)
        frame = frame.f_back


def _has_origin(value: object) -> bool:
    return isinstance(value, RqlQuery) and hasattr(value, "_origin")


def _holds_write(frame: FrameType, name: str) -> bool:
    value: Any = frame.f_locals.get(name, frame.f_globals.get(name))
    return any(map(_has_origin, value[:1] if type(value) in (list, tuple) else [value]))  # a list may be long


def take_own_writes(value: object, frame: FrameType, call_end: tuple[int, int]) -> bool:
    """Whether all writes in a call's value were built by that call, and only returned. Each can be taken once.

    Args:
        frame, call_end: the frame that made the call, and the line and column at which the call's text ends.
    """

    def is_call(site: _Site | None) -> bool:
        if site is None or (site.frame_id, site.code_id) != (id(frame), id(frame.f_code)):
            return False
        return _locate(frame, site.offset)[1][1::2] == call_end

    terms = (term for term in walk(value, enters_terms=False) if isinstance(term, RqlQuery))
    for origin in (getattr(term, "_origin", _Origin()) for term in terms if contains(term, WRITES)):
        if not is_call(origin.receiver):
            return False
        origin.receiver = None  # a cache may return the term again
    if any(is_call(site) for term in filter(_has_origin, walk(value)) for site in term._origin.claimed_under):
        return False
    return call_end not in _CODES[id(frame.f_code)].source.flow.calls_run_otherwise
