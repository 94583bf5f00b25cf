"""Static upper bound on the size of a row function's JSON output, as a multiple of the row's size.

With a finite bound, values need not be measured before serialization (see `model/values/json_size`). When in doubt, the
bound is infinite. A row's text has at least two bytes, so constants count as half their length.
"""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, Final

import orjson

from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING, Node, Parameter
from rewinddb.reql.syntax.registry import has_trait
from rewinddb.reql.syntax.traits import SERIALIZES, SIZE_OF_ALL, SIZE_OF_FIRST, SIZE_SCALAR, SIZE_UNKNOWN

SCALAR_GROWTH: Final = 16.0  # half of the longest number

# Array repetition (array * number) is flagged at run time by `Env.has_copies`, since it looks like arithmetic here.

VariableGrowth = Mapping[int, float]
"""The growth factor of each variable, by slot."""


def growth_of(body: Node, slot: int, parameters: Sequence[Any]) -> float:
    """Returns the maximum growth factor of a row function's result and of any string built inside it."""
    growth = _GrowthEstimator(parameters)
    return max(growth.of(body, {slot: 1.0}), growth.longest)


class _GrowthEstimator:
    def __init__(self, parameters: Sequence[Any]) -> None:
        self._parameters = parameters
        self.longest = 0.0  # among the strings built inside the function

    def of(self, node: Node, known: VariableGrowth) -> float:
        if node.constant is not MISSING:
            return constant_growth(node.constant)
        if node.raw.__class__ is Parameter:
            return constant_growth(self._parameters[node.raw[1]])
        if node.slot >= 0:
            return known.get(node.slot, inf)
        term, arguments = node.term, node.arguments
        if term in (Term.MAP, Term.CONCAT_MAP) and len(arguments) == 2 and arguments[1].term == Term.FUNC:
            # A value from outside the loop may be repeated once per element.
            return self._for_each(arguments[1], self.of(arguments[0], known), {})
        if term == Term.FUNCALL and arguments[0].term == Term.FUNC:
            return self._call(arguments[0], [self.of(argument, known) for argument in arguments[1:]], known)
        if term == Term.MERGE:
            return self._merge(arguments, known)
        if term == Term.LITERAL:
            return sum(self.of(argument, known) for argument in arguments)
        if term == Term.MAKE_OBJ:
            return sum(3 * len(key) + 4 + self.of(value, known) for key, value in node.optargs.items()) + 1
        if node.optargs and any(_contains_trait(part, SERIALIZES) for part in node.optargs.values()):
            return self._unknown()
        parts: list[float] = []
        for argument in arguments:
            if argument.term == Term.FUNC:  # it selects elements; otherwise the growth is unknown
                parts.append(self._for_each(argument, parts[0] if parts else inf, known))
            else:
                parts.append(self.of(argument, known))
        if has_trait(term, SIZE_SCALAR):
            return SCALAR_GROWTH
        if has_trait(term, SIZE_OF_FIRST) and parts:
            return parts[0] + SCALAR_GROWTH
        if has_trait(term, SIZE_OF_ALL):
            return sum(parts) + len(parts) + SCALAR_GROWTH
        if term == Term.SPLIT and parts:
            return 3 * parts[0] + 1  # quotes and commas
        if has_trait(term, SERIALIZES) and parts:
            return self._text(arguments, parts)
        return inf

    def _for_each(self, function: Node, items: float, known: VariableGrowth) -> float:
        """Returns the growth of mapping a function over an array whose growth factor is `items`."""
        longest, self.longest = self.longest, 0.0
        each = self._call(function, [1.0 if len(function.slots) == 1 else inf] * len(function.slots), known)
        self.longest = max(longest, self.longest * items if self.longest else 0.0)
        return items * (each + 1)

    def _call(self, function: Node, values: list[float], known: VariableGrowth) -> float:
        if len(function.slots) != len(values):
            return self._unknown()
        return self.of(function.arguments[0], {**known, **dict(zip(function.slots, values, strict=True))})

    def _merge(self, arguments: list[Node], known: VariableGrowth) -> float:
        total = self.of(arguments[0], known)
        for layer in arguments[1:]:
            total += self._call(layer, [total], known) if layer.term == Term.FUNC else self.of(layer, known)
        return total

    def _text(self, arguments: list[Node], parts: list[float]) -> float:
        """Returns the growth of converting a datum to a string, which escapes quotes and control characters again."""
        if len(arguments) == 2 and arguments[1].constant == "number":
            return SCALAR_GROWTH
        if _contains_trait(arguments[0], SIZE_UNKNOWN):
            return self._unknown()
        self.longest = max(self.longest, parts[0])
        return 6 * parts[0] + SCALAR_GROWTH

    def _unknown(self) -> float:
        self.longest = inf
        return inf


def _contains_trait(node: Node, traits: int) -> bool:
    return has_trait(node.term, traits) or any(
        _contains_trait(part, traits) for part in (*node.arguments, *node.optargs.values())
    )


def constant_growth(constant: Any) -> float:
    """Returns the growth factor that a constant contributes."""
    if constant.__class__ is str:
        return 3.0 * len(constant) + 1
    if constant.__class__ is list or constant.__class__ is dict:
        try:
            return len(orjson.dumps(constant)) / 2 + 1
        except TypeError:  # an extremum, or too deep
            return inf
    return SCALAR_GROWTH
