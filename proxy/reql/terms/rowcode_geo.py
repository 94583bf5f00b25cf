"""Code emitters for geospatial terms in row functions (see `codewriter`).

Distances are computed for the whole chunk before the loop; those that the batch leaves out are computed in it.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from rewinddb.model import datum as d
from rewinddb.model.errors import ReqlError
from rewinddb.proxy.reql.codewriter import FAILED, NAMES, WRITERS, NoCode, Value, Writer, writes
from rewinddb.proxy.reql.env import Env
from rewinddb.proxy.reql.geo import geometry as geo
from rewinddb.proxy.reql.geo import shapes
from rewinddb.proxy.reql.geo.measuring import FromOnePlace
from rewinddb.proxy.reql.ids import Term
from rewinddb.proxy.reql.nodes import Node
from rewinddb.proxy.reql.rowcode import RowCode
from rewinddb.proxy.reql.terms.geo_make import chosen_ellipsoid, chosen_unit
from rewinddb.proxy.reql.terms.rowcode import prepared


@writes(Term.INTERSECTS, Term.INCLUDES)
def _relation(writer: Writer, node: Node) -> Value:
    """Emits a predicate. A loop-invariant geometry is parsed once per chunk."""
    if len(node.arguments) != 2:
        raise NoCode
    if writer.is_fixed(node.arguments[0]):
        relation = writer.known(partial(_relation_of, _RELATIONS[node.term]))
        function = writer.before(f"{relation}(env, {writer.write(node.arguments[0]).code})")
        value = writer.write(node.arguments[1]).code
        writer.takes_turns = True
        return Value(f"{function}({value})", "bool")
    value = writer.hold(writer.write(node.arguments[0])).code
    function = prepared(writer, node)
    writer.takes_turns = True
    writer.emit(f"if {value}.__class__ is not dict or {value}.get(PTYPE) != GEOMETRY: raise Unlikely")
    return Value(f"{function}({value})", "bool")


NAMES["GEOMETRY"] = d.GEOMETRY
_RELATIONS: Final[dict[int, tuple[Any, Any]]] = {
    int(Term.INTERSECTS): (shapes.shape_of, shapes.intersects),
    int(Term.INCLUDES): (shapes.polygon_of, shapes.includes),
}


def _relation_of(terms: tuple[Any, Any], env: Env, geometry: Any) -> Any:
    """Returns a function that tests the relation of a fixed geometry to others."""
    if geometry is FAILED:
        return None
    make, relate = terms
    shape = make(geo.as_geometry_at(geometry, 0))
    return lambda other: relate(shape, shapes.shape_of(geo.as_geometry_at(other, 1)))


def _ruler(env: Env, place: Any, optargs: dict[str, Any]) -> FromOnePlace | None:
    if place is FAILED or FAILED in optargs.values():
        return None
    try:
        return FromOnePlace(geo.as_geometry(env, place), chosen_ellipsoid(env, optargs), chosen_unit(optargs))
    except ReqlError:
        return None  # the rows that need it get the error


def _distances(code: RowCode, is_certain: bool, env: Env, rows: list[Any], ruler: FromOnePlace | None) -> list[Any]:
    if ruler is None:
        return [None] * len(rows)
    places = code.each(rows, env, lambda row: None, None)[0]
    try:
        return ruler.to_each(env, places, is_certain)
    except ReqlError:
        return [None] * len(rows)  # as above


@writes(Term.DISTANCE)
def _distance(writer: Writer, node: Node) -> Value:
    """Emits the common case: the distance from a fixed point to a field of each row."""
    fixed = [argument for argument in node.arguments if writer.is_fixed(argument)]
    others = [argument for argument in node.arguments if argument not in fixed]
    if len(fixed) != 1 or len(others) != 1 or not all(map(writer.is_fixed, node.optargs.values())):
        raise NoCode
    if not writer.is_of_row(others[0]):
        raise NoCode
    code = RowCode(others[0], writer.row_slot)
    if code.takes_turns:
        raise NoCode
    optargs = ", ".join(f"{name!r}: {writer.fixed(given).code}" for name, given in node.optargs.items())
    ruler = writer.before(f"{writer.known(_ruler)}(env, {writer.fixed(fixed[0]).code}, {{{optargs}}})")
    found = Value(writer.name(), "number", True)
    writer.columns[found.code] = f"{writer.known(partial(_distances, code, writer.is_certain))}(env, rows, {ruler})"
    takes_turns = writer.takes_turns
    with writer.block(f"if {found.code} is None:"):
        writer.emit("env.fibers.maybe_yield()")
        writer.emit(f"{found.code} = {WRITERS[0](writer, node).code}")
    writer.takes_turns = takes_turns
    return found
