"""Object terms: field access, pluck, without, merge and keys (terms/obj.cc, obj_or_seq.cc).

Input objects are never modified.
"""

from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.errors import THE_TERM, Path, ReqlCompileError, ReqlNonExistenceError, ReqlQueryLogicError
from rewinddb.model.pacing import stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values.lazy_row import path_tree
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.missing_field import MissingFieldError
from rewinddb.reql.runtime.read_paths import path_after
from rewinddb.reql.runtime.stored_values import Grouped, SingleSelection, Value
from rewinddb.reql.runtime.values import (
    DATUM_TYPES,
    Func,
    as_array,
    as_bool,
    as_datum,
    as_string,
    check_array_size,
    wrong_kind,
)
from rewinddb.reql.streams.positional_access import nth
from rewinddb.reql.streams.row_sources import over_groups
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import (
    Node,
    RawWithPath,
    convert_argument,
    convert_at_path,
    convert_value,
    producer_path,
)
from rewinddb.reql.syntax.registry import TERMS, fail, special, term
from rewinddb.reql.syntax.traits import (
    ALL,
    CHEAP,
    ENDS_WITH_NAME,
    INLINABLE,
    KEY_EXPRESSION,
    NAMES_FIELDS,
    PASSES_CHANGES,
    PROPAGATES_ROWS,
    RETURNS_OBJECT,
    RETURNS_PARTS,
    SIZE_OF_FIRST,
    SIZE_SCALAR,
    TAKES_OBJECT,
)
from rewinddb.reql.terms.obj_or_seq import FILTER, MAP, SKIP_MAP, ObjectTermPlan, obj_or_seq
from rewinddb.reql.terms.pathspec import has_paths, parse_paths, projector, unprojector

_OF_EACH_OBJECT: Final = PROPAGATES_ROWS | PASSES_CHANGES | TAKES_OBJECT | INLINABLE

# ---- one field -------------------------------------------------------------------------------------------------


def field(obj: dict[str, Any], key: str) -> Any:
    """The field's value; raises the non-existence error that `default` catches."""
    try:
        return obj[key]
    except KeyError:
        raise MissingFieldError(key, obj) from None


def _field_getter(env: Env, key: str) -> Callable[[dict[str, Any]], Any]:
    return lambda obj: field(obj, key)


_READS_NAMED_FIELD: Final = NAMES_FIELDS | RETURNS_PARTS | TAKES_OBJECT | ENDS_WITH_NAME
_OF_ONE_FIELD: Final = _READS_NAMED_FIELD | KEY_EXPRESSION | PASSES_CHANGES | INLINABLE | SIZE_OF_FIRST

obj_or_seq(Term.GET_FIELD, "get_field", "2", poly=SKIP_MAP, takes=(as_string,), traits=PROPAGATES_ROWS | _OF_ONE_FIELD)(
    _field_getter
)


@special(Term.BRACKET, "bracket", "2", optargs={"_NO_RECURSE_": as_bool}, traits=_OF_ONE_FIELD)
def bracket_term(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """`x['field']` on objects and sequences of them, `x[number]` as `nth`."""
    plan = ObjectTermPlan(compiler, Term.BRACKET, raw, path, _field_getter, poly=SKIP_MAP, takes=(as_string,))
    nodes = plan.nodes
    node = Node(lambda env: None, Term.BRACKET, path, raw, plan.determinism, arguments=nodes)
    plan.nodes = nodes[:1]  # the key is evaluated here and passed to the plan
    if len(nodes) != 2 or any(argument.term == Term.ARGS for argument in nodes):
        node.run = lambda env: _spread_bracket(env, plan, nodes)
        return node
    value_node, key_node = nodes
    run_value, run_key = value_node.run, key_node.run
    node.plan = plan
    of_get = value_node.consumers if value_node.term == Term.GET else None  # this term, and then those after it

    def run(env: Env) -> Any:
        value = run_value(env)
        if value.__class__ is Grouped:
            return over_groups(env, value, lambda group_value: apply(env, group_value))
        return apply(env, value)

    def apply(env: Env, value: Any) -> Any:
        key = run_key(env)
        if key.__class__ is str:
            if value.__class__ is SingleSelection:
                if (row := value.large_row()) is not None and key in row.members:
                    later = path_after(of_get[1:], env.params) if of_get else ()
                    return row.read(path_tree([(key, *later)]))[key]
                value = convert_at_path(as_datum, env, value, path)
            if value.__class__ is dict and key in value and d.PTYPE_KEY not in value:
                return value[key]
        return _bracket(env, plan, value, key, value_node, key_node)

    node.run = run
    return node


def _bracket(
    env: Env, plan: ObjectTermPlan, value: Any, key: Any, value_node: Node | None, key_node: Node | None
) -> Any:
    if key_node is not None:
        key = convert_value(as_datum, env, key, key_node, plan.path)
    if key.__class__ is str:
        return plan.apply(env, value, value_node, (key,))
    try:
        if d.is_number(key):
            return nth(env, value, key)
        d.fail_typed(key, f"Expected NUMBER or STRING as second argument to `bracket` but found {d.type_name(key)}.")
    except (ReqlQueryLogicError, ReqlNonExistenceError) as error:
        if error.path is None:
            blamed = {0: value_node, 1: key_node}.get(error.at)  # type: ignore[arg-type]
            error.path = plan.path if blamed is None else producer_path(env, blamed)
        raise


def _spread_bracket(env: Env, plan: ObjectTermPlan, nodes: list[Node]) -> Any:
    """Handles arguments from `r.args`, whose number and positions are known only at run time."""
    values: list[Any] = []
    for node in nodes:
        if node.term == Term.ARGS:
            values += convert_value(as_array, env, node.run(env), node, plan.path)
        else:
            values.append(node.run(env))
    if len(values) != 2:
        raise ReqlQueryLogicError(f"Expected {TERMS[Term.BRACKET].arity()} but found {len(values)}.", plan.path)
    return _bracket(env, plan, values[0], values[1], None, None)


# ---- several fields --------------------------------------------------------------------------------------------


def _too_many(env: Env, paths: tuple[Any, ...]) -> Callable[[dict[str, Any]], Any]:
    """Raises the array limit error on the first object, since the field list counts as an array."""
    return lambda obj: check_array_size(env, len(paths))


@obj_or_seq(
    Term.PLUCK, "pluck", "1..*", poly=MAP, traits=NAMES_FIELDS | RETURNS_PARTS | SIZE_OF_FIRST | _OF_EACH_OBJECT
)
def pluck(env: Env, *paths: Any) -> Callable[[dict[str, Any]], Any]:
    if len(paths) > env.array_limit:
        return _too_many(env, paths)
    if {str}.issuperset(map(type, paths)):
        return lambda obj: {key: obj[key] for key in stepwise(paths, env.pace) if key in obj}
    return projector(parse_paths(list(paths), env.pace), env)


@obj_or_seq(Term.WITHOUT, "without", "1..*", poly=MAP, traits=RETURNS_PARTS | SIZE_OF_FIRST | _OF_EACH_OBJECT)
def without(env: Env, *paths: Any) -> Callable[[dict[str, Any]], Any]:
    if len(paths) > env.array_limit:
        return _too_many(env, paths)
    return unprojector(parse_paths(list(paths), env.pace), env)


@obj_or_seq(
    Term.HAS_FIELDS,
    "has_fields",
    "1..*",
    poly=FILTER,
    traits=NAMES_FIELDS | RETURNS_PARTS | SIZE_SCALAR | _OF_EACH_OBJECT,
)
def has_fields(env: Env, *paths: Any) -> Callable[[dict[str, Any]], Any]:
    """Whether the object has all of the fields, and none of them null."""
    if len(paths) > env.array_limit:
        return _too_many(env, paths)
    spec = parse_paths(list(paths), env.pace)
    return lambda obj: has_paths(obj, spec, env.pace)


@special(Term.WITH_FIELDS, "with_fields", "1..*", traits=PROPAGATES_ROWS | PASSES_CHANGES | SIZE_OF_FIRST)
def with_fields(compiler: Compiler, raw: list[Any], path: Path) -> Node:
    """Compiles to `has_fields` followed by `pluck`."""
    arguments, optargs = compiler.split(raw, path)
    if not arguments:
        raise ReqlCompileError(f"Expected {TERMS[Term.WITH_FIELDS].arity()} but found 0.", path)
    having = RawWithPath(path, [int(Term.HAS_FIELDS), arguments, optargs])
    numbered = [RawWithPath((*path, at), argument) for at, argument in enumerate(arguments)][1:]
    return compiler.compile([int(Term.PLUCK), [having, *numbered]], path)


@obj_or_seq(Term.MERGE, "merge", "1..*", poly=MAP, takes=(None,), literal_ok=True, traits=_OF_EACH_OBJECT, lifts=ALL)
def merge(env: Env, *layers: Any) -> Callable[[dict[str, Any]], Any]:
    """Merges objects, or the results of functions of the merged object so far, into the object."""
    if all(map(_is_flat, stepwise(layers, env.pace))):
        together: dict[str, Any] = {}
        for layer in layers:
            together |= layer
        return lambda obj: {**obj, **together}

    def merge_one(obj: dict[str, Any]) -> Any:
        merged: Any = obj
        for at, layer in enumerate(stepwise(layers, env.pace), 1):
            over = layer.datum(merged) if isinstance(layer, Func) else _as_layer(env, layer, at)
            try:
                d.check_mergeable(over)
            except ReqlQueryLogicError as error:
                error.at = at
                raise
            merged = d.merge(merged, over, env.pace)
        return merged

    return merge_one


def _is_flat(layer: Any) -> bool:
    """Whether the layer only sets scalar fields, with no nested values or literals."""
    return layer.__class__ is dict and d.PTYPE_KEY not in layer and {dict, list}.isdisjoint(map(type, layer.values()))


def _as_layer(env: Env, layer: Any, at: int) -> Any:
    if layer.__class__ in DATUM_TYPES:
        return layer
    try:
        if isinstance(layer, Value) and layer.__class__ is not SingleSelection:
            raise wrong_kind("FUNCTION", layer)
        return as_datum(env, layer)
    except (ReqlQueryLogicError, ReqlNonExistenceError) as error:
        if error.at != THE_TERM:
            error.at = at
        raise


# ---- whole objects ---------------------------------------------------------------------------------------------


def _plain_object(env: Env, value: Any, name: str) -> dict[str, Any]:
    value = as_datum(env, value)
    if value.__class__ is not dict or d.PTYPE_KEY in value:
        fail(f"Cannot call `{name}` on objects of type `{d.type_name(value)}`.", 0)
    return value


@term(Term.KEYS, "keys", "1", takes=(as_datum,), traits=CHEAP | INLINABLE | SIZE_OF_FIRST, result_kind="array")
def keys(env: Env, value: Any) -> list[str]:
    obj = _plain_object(env, value, "keys")
    check_array_size(env, len(obj))
    return sorted(obj)


@term(Term.VALUES, "values", "1", takes=(as_datum,), traits=CHEAP | INLINABLE | SIZE_OF_FIRST, result_kind="array")
def values(env: Env, value: Any) -> list[Any]:
    """The values in the order of their keys."""
    obj = _plain_object(env, value, "values")
    check_array_size(env, len(obj))
    return [obj[key] for key in sorted(obj)]


@term(Term.OBJECT, "object", "0..*", takes=(None,), traits=RETURNS_OBJECT | INLINABLE, lifts=ALL)
def object_(env: Env, *items: Any) -> dict[str, Any]:
    """Builds an object from alternating keys and values."""
    if len(items) % 2:
        fail(f"OBJECT expects an even number of arguments (but found {len(items)}).")
    out: dict[str, Any] = {}
    for at in stepwise(range(0, len(items), 2), env.pace):
        key, value = (
            convert_argument(as_string, env, items[at], at),
            convert_argument(as_datum, env, items[at + 1], at + 1),
        )
        if key in out:
            fail(
                f"Duplicate key {d.print_datum(key)} in object.  "
                f"(got {d.trunc_print(out[key])} and {d.trunc_print(value)} as values)"
            )
        out[key] = value
    return d.checked_object(out)
