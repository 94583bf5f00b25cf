"""The `r.js` term, which evaluates a script to a value or a function (terms/js.cc, func.cc).

Scripts run in `world.javascript`. This module only converts arguments and results.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

import orjson

from rewinddb.model.errors import Path, ReqlError, ReqlInternalError, ReqlOpFailedError, ReqlQueryLogicError
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env, ScriptSession
from rewinddb.reql.runtime.values import BatchedFunc, as_datum, as_number, as_string, check_array_size
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.registry import NEVER, term
from rewinddb.reql.syntax.traits import MAY_BE_SLOW, NEEDS_MAIN_PROCESS, NONE, RUNS_ONCE

DEFAULT_TIMEOUT_S: Final = 5.0
MAX_TIMEOUT_MS: Final = 2**63
CALLS_PER_REQUEST: Final = 64  # sent to the engine at once

UNSUPPORTED_TYPES: Final = {
    "PTYPE<BINARY>": "`r.binary` data cannot be used in `r.js`.",
    "MINVAL": "`r.minval` cannot be passed to `r.js`.",
    "MAXVAL": "`r.maxval` cannot be passed to `r.js`.",
}


class JavascriptFunc(BatchedFunc):
    """A function written in JavaScript; it takes any number of arguments."""

    __slots__ = ("source", "timeout_ms")

    def __init__(self, env: Env, source: str, timeout_ms: int, path: Path) -> None:
        super().__init__(env, self._call, None, path, NEVER)
        self.source = source
        self.timeout_ms = timeout_ms

    def _call(self, *arguments: Any) -> Any:
        return self._results([arguments])[0]

    def each(self, rows: list[Any]) -> list[Any]:
        try:
            out: list[Any] = []
            for at in range(0, len(rows), CALLS_PER_REQUEST):
                out += self._results([(row,) for row in rows[at : at + CALLS_PER_REQUEST]])
            return out
        except ReqlQueryLogicError as error:
            if error.path is None:
                error.path = self.path
            raise

    def outcomes(self, rows: list[Any]) -> Iterator[Callable[[], Any]]:
        env = self.env
        for at in range(0, len(rows), CALLS_PER_REQUEST):
            batch = rows[at : at + CALLS_PER_REQUEST]
            try:
                calls = [[check_sendable(row)] for row in batch]
            except ReqlQueryLogicError:  # the script may fail on a row before the one that cannot be sent
                yield from (partial(self.call, row) for row in batch)
                continue
            for result in self._blamed(_session(env).call, env, self.source, calls, self.timeout_ms, env.array_limit):
                yield partial(self._blamed, result_datum, env, result, self.source, self.timeout_ms)

    def _blamed(self, step: Callable[..., Any], *arguments: Any) -> Any:
        """Runs a step of a call, and attributes its error to this function."""
        try:
            return step(*arguments)
        except ReqlError as error:
            if error.path is None:
                error.path = self.path
            raise

    def _results(self, calls: list[tuple[Any, ...]]) -> list[Any]:
        env = self.env
        data = [[check_sendable(as_datum(env, argument)) for argument in arguments] for arguments in calls]
        results = _session(env).call(env, self.source, data, self.timeout_ms, env.array_limit)
        return [result_datum(env, result, self.source, self.timeout_ms) for result in results]


def check_sendable(datum: Any) -> Any:
    """Returns the datum, or raises if it has no JavaScript representation."""
    if datum.__class__ is list:
        for item in datum:
            check_sendable(item)
    elif datum.__class__ is dict and datum.get(d.PTYPE_KEY) != d.BINARY:
        for item in datum.values():
            check_sendable(item)
    else:
        refusal = UNSUPPORTED_TYPES.get(d.type_name(datum))
        if refusal is not None:
            raise ReqlQueryLogicError(refusal)
    return datum


def result_datum(env: Env, result: list[Any], source: str, timeout_ms: int) -> Any:
    """Converts a script result to a datum, or raises RethinkDB's error for a failure."""
    kind = result[0]
    if kind == "value":
        return d.canonical(orjson.loads(result[1]))
    if kind == "array":
        check_array_size(env, env.array_limit + 1)
    if kind == "timeout":
        seconds, rest = divmod(timeout_ms, 1000)
        raise ReqlQueryLogicError(f"JavaScript query `{source}` timed out after {seconds}.{rest:03} seconds.")
    if kind == "error":
        raise ReqlQueryLogicError(result[1])
    raise ReqlInternalError(f"Javascript query `{source}` caused a crash in a worker process.")


def _session(env: Env) -> ScriptSession:
    if env.javascript is None:
        if env.world.javascript is None:
            raise ReqlOpFailedError("`r.js` is switched off on this server (setting `reql.js_enabled`).")
        env.javascript = env.world.javascript.session()
    return env.javascript


@term(
    Term.JAVASCRIPT,
    "javascript",
    "1",
    takes=(as_datum,),
    optargs={"timeout": as_number},
    determinism=NEVER,
    needs_path=True,
    traits=RUNS_ONCE | NEEDS_MAIN_PROCESS | MAY_BE_SLOW,
    lifts=NONE,
)
def javascript(env: Env, source: Any, *, path: Path, timeout: float = DEFAULT_TIMEOUT_S) -> Any:
    """Returns a datum, or a function that can be used wherever ReQL accepts one."""
    timeout_ms = int(min(max(timeout * 1000, 0), MAX_TIMEOUT_MS))
    text = as_string(env, source)
    result = _session(env).evaluate(env, text, timeout_ms, env.array_limit)
    if result[0] == "function":
        return JavascriptFunc(env, text, timeout_ms, path)
    return result_datum(env, result, text, timeout_ms)
