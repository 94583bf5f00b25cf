"""Steps that map each row to one row and have no effects, and the fields that they leave as they are.

A limit can be applied before any such step, and a filter or sort before those that keep the fields that it reads.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

from rewinddb.model.index_function import Fields
from rewinddb.model.values import datum as d
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING, Node, Parameter
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import ADMINISTERS, RUNS_ONCE, WRITES_ROWS

_OBJECT_STEPS: Final = (Term.PLUCK, Term.WITHOUT, Term.MERGE)
_ROW: Final = (Term.VAR, Term.IMPLICIT_VAR)


class RowStep(NamedTuple):
    """`keeps` says whether a field has the same value afterwards, or is still missing, unless the step fails.

    `changes` are the fields that it does not keep, if it keeps all but some named ones.
    """

    keeps: Callable[[str], bool]
    changes: Fields | None = None

    def keeps_all(self, fields: Iterable[str] | None) -> bool:
        """None stands for the whole row."""
        return fields is not None and all(map(self.keeps, fields))


_KEEPS_NONE: Final = RowStep(lambda _: False)
_KEEPS_ALL: Final = RowStep(lambda _: True)


def term_step(term: int, arguments: Sequence[Node], parameters: Sequence[Any]) -> RowStep | None:
    """The step of a term on a sequence, given its other arguments."""
    if term == Term.MAP and len(arguments) == 1 and arguments[0].term == Term.FUNC:
        return function_step(arguments[0].arguments[0], arguments[0].slots, parameters)
    if term not in _OBJECT_STEPS or any(map(_has_effects, arguments)):
        return None
    return _object_step(term, arguments, parameters)


def function_step(body: Node | None, slots: Sequence[int], parameters: Sequence[Any]) -> RowStep | None:
    """The step of `map` with a compiled function."""
    if body is None or len(slots) != 1 or _has_effects(body):
        return None
    return _body_step(body, slots[0], parameters)


def _has_effects(node: Node) -> bool:
    if not node.determinism:
        return False
    is_own = node.term != Term.LITERAL and has_trait(node.term, RUNS_ONCE | WRITES_ROWS | ADMINISTERS)
    return is_own or any(map(_has_effects, (*node.arguments, *node.optargs.values())))


def _body_step(body: Node, slot: int, parameters: Sequence[Any]) -> RowStep:
    if _is_row(body, slot):
        return _KEEPS_ALL
    if body.term == Term.MAKE_OBJ and d.PTYPE_KEY not in body.optargs:
        return RowStep(lambda name: name in body.optargs and _is_field(body.optargs[name], slot, name))
    if body.term not in _OBJECT_STEPS or not body.arguments:
        return _KEEPS_NONE
    first, then = (
        _body_step(body.arguments[0], slot, parameters),
        _object_step(body.term, body.arguments[1:], parameters),
    )
    return RowStep(lambda name: first.keeps(name) and then.keeps(name))


def _is_row(node: Node, slot: int) -> bool:
    return node.term in _ROW and node.slot == slot


def _is_field(node: Node, slot: int, name: str) -> bool:
    if node.term not in (Term.BRACKET, Term.GET_FIELD) or len(node.arguments) != 2:
        return False
    return _is_row(node.arguments[0], slot) and node.arguments[1].constant == name


def _object_step(term: int, arguments: Sequence[Node], parameters: Sequence[Any]) -> RowStep:
    whole: set[str] = set()
    partly: set[str] = set()
    for node in arguments:
        if term == Term.MERGE:
            layer = node.arguments[0] if node.term == Term.FUNC else node
            names = layer.optargs if layer.term == Term.MAKE_OBJ else _value(layer, parameters)
            if not isinstance(names, dict) or d.PTYPE_KEY in names:
                return _KEEPS_NONE
            partly.update(names)
        elif not _add_names(_value(node, parameters), whole, partly):
            return _KEEPS_NONE
    if term == Term.PLUCK:
        return RowStep((whole - partly).__contains__)
    changes = frozenset(whole | partly)
    return RowStep(lambda name: name not in changes, changes)


def _value(node: Node, parameters: Sequence[Any]) -> Any:
    """The value of a literal, else MISSING."""
    if node.raw.__class__ is Parameter:
        return parameters[node.raw[1]]
    return node.constant if node.term != Term.ARGS else MISSING


def _add_names(paths: Any, whole: set[str], partly: set[str]) -> bool:
    """Adds the fields that an argument of `pluck` or `without` names. Returns False if it is no such argument."""
    if paths.__class__ is str:
        whole.add(paths)
    elif paths.__class__ is dict and d.PTYPE_KEY not in paths:
        for name, inner in paths.items():
            (whole if inner is True else partly).add(name)
    else:
        return paths.__class__ is list and all(_add_names(one, whole, partly) for one in paths)
    return True
