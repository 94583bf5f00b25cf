"""Path specs: the field selectors of `pluck`, `without`, `has_fields` and `with_fields` (pathspec.cc).

A spec is a field name, a list of specs, or an object that maps names to nested specs, where `true` selects the whole
field. Specs apply to each element of a nested array, but not of the outermost value.
"""

from collections.abc import Callable
from typing import Any

from rewinddb.model.errors import ReqlError, ReqlQueryLogicError
from rewinddb.model.pacing import STEP_ITEMS, MaybeYield, never_yield, stepwise
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env

PathSpec = str | list[Any] | dict[str, Any]
"""str, list of specs, or dict of specs; never a list of one (it is that one)."""


def parse_paths(raw: Any, pace: MaybeYield = never_yield) -> PathSpec:
    """The spec of a datum; raises `Invalid path argument ...`."""
    if raw.__class__ is str:
        return str(raw)
    if raw.__class__ is list:
        specs = [parse_paths(item, pace) for item in stepwise(raw, pace)]
    elif d.is_object(raw):
        whole = [key for key in sorted(raw) if raw[key] is True]
        inner = {key: parse_paths(raw[key], pace) for key in stepwise(sorted(raw), pace) if raw[key] is not True}
        if not whole:
            return inner
        specs = [*whole, *([inner] if inner else [])]
    else:
        raise ReqlQueryLogicError(f"Invalid path argument `{d.print_datum(raw, pace)}`.")
    return specs[0] if len(specs) == 1 else specs


def top_level_names(spec: PathSpec) -> frozenset[str]:
    if isinstance(spec, list):
        return frozenset(name for one in spec for name in top_level_names(one))
    return frozenset((spec,) if isinstance(spec, str) else spec)


def _expect_object(datum: Any) -> None:
    if not d.is_object(datum):
        d.expect(datum, "OBJECT")


def project(datum: Any, spec: PathSpec, into_arrays: bool = False) -> Any:
    """Returns only the selected fields. Raises a type error if the datum is not an object."""
    if into_arrays and datum.__class__ is list:
        return [project(item, spec) for item in datum]
    out: dict[str, Any] = {}
    if spec.__class__ is list:
        for one in spec:
            found = project(datum, one, into_arrays)
            _expect_object(found)
            out.update(found)
        return d.checked_object(out)
    if spec.__class__ is str:
        _expect_object(datum)
        if spec in datum:
            out[str(spec)] = datum[spec]
        return d.checked_object(out)
    assert isinstance(spec, dict)
    if spec:
        _expect_object(datum)
    for key, inner in spec.items():
        if key in datum:
            try:
                out[key] = project(datum[key], inner, into_arrays=True)
            except ReqlError:
                continue  # a value without fields is omitted
    return d.checked_object(out)


def unproject(datum: Any, spec: PathSpec, into_arrays: bool = False) -> Any:
    """Returns the datum without the selected fields."""
    if into_arrays and datum.__class__ is list:
        return [unproject(item, spec) for item in datum]
    _expect_object(datum)
    out = dict(datum)
    _remove(out, spec)
    return d.checked_object(out)


def _remove(out: dict[str, Any], spec: PathSpec) -> None:
    if spec.__class__ is str:
        out.pop(str(spec), None)
    elif spec.__class__ is list:
        for one in spec:
            _remove(out, one)
    else:
        assert isinstance(spec, dict)
        for key, inner in spec.items():
            if key in out:
                try:
                    out[key] = unproject(out[key], inner, into_arrays=True)
                except ReqlError:
                    continue  # a value without fields is kept


def projector(spec: PathSpec, env: Env) -> Callable[[Any], Any]:
    """`project` with this spec, for many objects."""
    steps = _steps(spec, projector, env)
    is_long = len(steps) >= STEP_ITEMS

    def pick(obj: Any) -> Any:
        if obj.__class__ is not dict or d.PTYPE_KEY in obj:
            return project(obj, spec)
        out = {}
        for name, inside in stepwise(steps, env.pace) if is_long else steps:
            if name in obj:
                if inside is None:
                    out[name] = obj[name]
                else:
                    _apply_nested(env, inside, obj[name], out, name)
        return out

    return pick


def unprojector(spec: PathSpec, env: Env) -> Callable[[Any], Any]:
    """`unproject` with this spec, for many objects."""
    steps = _steps(spec, unprojector, env)
    is_long = len(steps) >= STEP_ITEMS

    def drop(obj: Any) -> Any:
        if obj.__class__ is not dict or d.PTYPE_KEY in obj:
            return unproject(obj, spec)
        out = {**obj}
        for name, inside in stepwise(steps, env.pace) if is_long else steps:
            if inside is None:
                out.pop(name, None)
            elif name in out:
                _apply_nested(env, inside, out[name], out, name)
        return out

    return drop


_Steps = list[tuple[str, Callable[[Any], Any] | None]]


def _steps(spec: PathSpec, inside: Callable[[PathSpec, Env], Callable[[Any], Any]], env: Env) -> _Steps:
    """Flattens a spec to (field name, function for its value) steps. None selects the whole field."""
    if spec.__class__ is str:
        return [(str(spec), None)]
    if spec.__class__ is list:
        return [step for one in stepwise(spec, env.pace) for step in _steps(one, inside, env)]
    assert isinstance(spec, dict)
    return [(name, inside(inner, env)) for name, inner in stepwise(spec.items(), env.pace)]


def _apply_nested(env: Env, inside: Callable[[Any], Any], value: Any, out: dict[str, Any], name: str) -> None:
    """Sets a field to `inside` applied to a value or its elements. Does nothing for a value without fields."""
    try:
        out[name] = list(map(inside, stepwise(value, env.pace))) if value.__class__ is list else inside(value)
    except ReqlError:
        return


def has_paths(datum: Any, spec: PathSpec, pace: MaybeYield = never_yield) -> bool:
    """Whether all selected fields exist and are not null."""
    if spec.__class__ is list:
        return all(has_paths(datum, one, pace) for one in stepwise(spec, pace))
    if not d.is_object(datum):
        return spec == {}
    if spec.__class__ is str:
        return datum.get(spec) is not None
    assert isinstance(spec, dict)
    return all(key in datum and has_paths(datum[key], inner, pace) for key, inner in stepwise(spec.items(), pace))
