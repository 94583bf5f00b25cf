"""Terms with random results: random, sample and uuid (terms/random.cc, uuid.cc). The RNG comes from `env`."""

import sys
from itertools import chain
from typing import Any

from rewinddb.model.errors import Path
from rewinddb.model.values import datum as d
from rewinddb.model.values.name_uuid import uuid_of
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import Selection
from rewinddb.reql.runtime.values import as_bool, as_integer, as_number, as_string, check_array_size
from rewinddb.reql.streams.row_sources import ArrayStream, as_selection, as_stream, is_selection
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.syntax.registry import ALWAYS, NEVER, TermSpec, fail, special, term
from rewinddb.reql.syntax.traits import ALL, SIZE_OF_FIRST, SIZE_SCALAR, VOLATILE

# ---- random ----------------------------------------------------------------------------------------------------


@term(
    Term.RANDOM,
    "random",
    "0..2",
    takes=(as_number,),
    optargs={"float": as_bool},
    determinism=NEVER,
    traits=VOLATILE | SIZE_SCALAR,
    lifts=ALL,
)
def random(env: Env, *bounds: int | float, **optargs: bool) -> int | float:
    """Returns an integer in [low, high), or a float with `float` or without bounds."""
    if optargs.get("float", not bounds):
        low, high = (0.0, 1.0) if not bounds else (0.0, float(bounds[0])) if len(bounds) == 1 else map(float, bounds)
        return _random_float(env, low, high)
    if not bounds:
        fail("Generating a random integer requires one or two bounds.")
    first = 0 if len(bounds) == 1 else _integer_bound("Lower", bounds[0])
    end = _integer_bound("Upper", bounds[-1])
    if first >= end:
        fail(f"Lower bound ({first}) is not less than upper bound ({end}).")
    number: int = env.world.random().randrange(first, end)
    return number


def _integer_bound(which: str, bound: int | float) -> int:
    if bound.__class__ is float and bound != 0:
        fail(f"{which} bound ({d.printf_g(bound)}) could not be safely converted to an integer.")
    return int(bound)


def _random_float(env: Env, low: float, high: float) -> int | float:
    # The difference of the bounds may overflow a double.
    scale = 4.0 if (low > 0) != (high > 0) and abs(low) > sys.float_info.max / 2 - abs(high) else 1.0
    low, high = low / scale, high / scale
    result = low + env.world.random().random() * (high - low)
    if result >= high if high > low else result <= high:
        result = low
    return d.number(result * scale)


# ---- sample ----------------------------------------------------------------------------------------------------


@term(
    Term.SAMPLE, "sample", "2", takes=(None, as_integer), determinism=NEVER, traits=VOLATILE | SIZE_OF_FIRST, lifts=ALL
)
def sample(env: Env, value: Any, count: int) -> Any:
    """Returns a uniform random sample of a sequence, in random order (reservoir sampling)."""
    if count < 0:
        fail(f"Number of items to sample must be non-negative, got `{count}`.")
    check_array_size(env, count)
    selection = as_selection(env, value) if is_selection(value) else None
    stream = as_stream(env, value) if selection is None else selection.stream
    rng = env.world.random()
    reservoir: list[Any] = []
    are_texts = stream.keeps_texts()
    for passed, row in enumerate(chain.from_iterable(stream.chunks(env, are_texts))):
        if passed < count:
            reservoir.append(row)
        elif (position := rng.randrange(passed + 1)) < count:
            reservoir[position] = row
    rng.shuffle(reservoir)
    if are_texts:
        reservoir = list(map(d.loads, reservoir))
    return reservoir if selection is None else Selection(selection.table, ArrayStream(reservoir), selection.conditions)


# ---- uuid ------------------------------------------------------------------------------------------------------


def _uuid(env: Env, name: str | None = None) -> str:
    if name is not None:
        return uuid_of(name)
    fresh: str = env.world.new_uuid()
    return fresh


@special(Term.UUID, "uuid", "0..1", determinism=NEVER, traits=SIZE_SCALAR, lifts=ALL)
def uuid(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """A new random UUID, or the one of a name; only the latter is deterministic."""
    arguments, _ = compiler.split(raw, path)
    named = len(arguments) == 1 and not (arguments[0].__class__ is list and arguments[0][:1] == [Term.ARGS])
    if compiler.is_live and not named:
        compiler.check_live("uuid", VOLATILE, path)
    determinism = ALWAYS if named else NEVER
    spec = TermSpec(Term.UUID, "uuid", 0, 1, (as_string,), determinism=determinism, body=_uuid)
    return compiler.compile_call(spec, raw, path)
