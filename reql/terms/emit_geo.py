"""Code emitters for geospatial terms in row functions (see `code_generator`).

Distances are computed for the whole chunk before the loop; those that the batch leaves out are computed in it.
"""

from functools import partial
from typing import Any, Final

from rewinddb.model.errors import ReqlError
from rewinddb.model.values import datum as d
from rewinddb.reql.context.env import Env
from rewinddb.reql.geo import geometry as geo
from rewinddb.reql.geo import shapes
from rewinddb.reql.geo.batch_distance import DistanceFromPoint
from rewinddb.reql.runtime.code_generator import (
    EMITTERS,
    FAILED,
    RUNTIME_GLOBALS,
    CannotGenerate,
    CodeGenerator,
    Expression,
    emitter,
)
from rewinddb.reql.runtime.row_code import RowCode
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.terms.emit_core import prepared
from rewinddb.reql.terms.geo import parse_ellipsoid, parse_unit


@emitter(Term.INTERSECTS, Term.INCLUDES)
def _relation(generator: CodeGenerator, node: Node) -> Expression:
    """Emits a predicate. A loop-invariant geometry is parsed once per chunk."""
    if len(node.arguments) != 2:
        raise CannotGenerate
    if generator.is_loop_invariant(node.arguments[0]):
        relation = generator.bind(partial(_relation_of, _RELATIONS[node.term]))
        function = generator.hoist(f"{relation}(env, {generator.write(node.arguments[0]).code})")
        value = generator.write(node.arguments[1]).code
        generator.needs_yields = True
        return Expression(f"{function}({value})", "bool")
    value = generator.assign(generator.write(node.arguments[0])).code
    function = prepared(generator, node)
    generator.needs_yields = True
    generator.emit(f"if {value}.__class__ is not dict or {value}.get(PTYPE) != GEOMETRY: raise Bailout")
    return Expression(f"{function}({value})", "bool")


RUNTIME_GLOBALS["GEOMETRY"] = d.GEOMETRY
_RELATIONS: Final[dict[int, tuple[Any, Any]]] = {
    int(Term.INTERSECTS): (shapes.shape_of, shapes.intersects),
    int(Term.INCLUDES): (shapes.polygon_of, shapes.includes),
}


def _relation_of(terms: tuple[Any, Any], env: Env, geometry: Any) -> Any:
    """Returns a function that tests the relation of a fixed geometry to others."""
    if geometry is FAILED:
        return None
    make, relate = terms
    shape = make(geo.as_geometry_at(geometry, 0), env.pace)
    return lambda other: relate(shape, shapes.shape_of(geo.as_geometry_at(other, 1), env.pace), env.pace)


def _distance_from(env: Env, geometry: Any, optargs: dict[str, Any]) -> DistanceFromPoint | None:
    if geometry is FAILED or FAILED in optargs.values():
        return None
    try:
        return DistanceFromPoint(geo.as_geometry(env, geometry), parse_ellipsoid(env, optargs), parse_unit(optargs))
    except ReqlError:
        return None  # the rows that need it get the error


def _distances(
    code: RowCode, is_unconditional: bool, env: Env, rows: list[Any], origin: DistanceFromPoint | None
) -> list[Any]:
    if origin is None:
        return [None] * len(rows)
    geometries = code.each(rows, env, lambda row: None, None)[0]
    try:
        return origin.to_each(env, geometries, is_unconditional)
    except ReqlError:
        return [None] * len(rows)  # as above


@emitter(Term.DISTANCE)
def _distance(generator: CodeGenerator, node: Node) -> Expression:
    """Emits the common case: the distance from a fixed point to a field of each row."""
    fixed = [argument for argument in node.arguments if generator.is_loop_invariant(argument)]
    others = [argument for argument in node.arguments if argument not in fixed]
    if len(fixed) != 1 or len(others) != 1 or not all(map(generator.is_loop_invariant, node.optargs.values())):
        raise CannotGenerate
    if not generator.depends_only_on_row(others[0]):
        raise CannotGenerate
    code = RowCode(others[0], generator.row_slot)
    if code.needs_yields:
        raise CannotGenerate
    optargs = ", ".join(f"{name!r}: {generator.hoist_term(given).code}" for name, given in node.optargs.items())
    origin = generator.hoist(
        f"{generator.bind(_distance_from)}(env, {generator.hoist_term(fixed[0]).code}, {{{optargs}}})"
    )
    found = Expression(generator.name(), "number", is_name=True)
    generator.columns[found.code] = (
        f"{generator.bind(partial(_distances, code, generator.is_unconditional))}(env, rows, {origin})"
    )
    needs_yields = generator.needs_yields
    with generator.block(f"if {found.code} is None:"):
        generator.emit("env.fibers.maybe_yield()")
        generator.emit(f"{found.code} = {EMITTERS[0](generator, node).code}")
    generator.needs_yields = needs_yields
    return found
