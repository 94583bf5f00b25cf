"""Expected values of the polyglot suite and how an answer is compared with them.

`check(expected, actual)` raises Mismatch where they differ. The functions that the
suite calls in its `ot` texts (err, bag, partial, ...) are at the end, in NAMES.
"""

import builtins
import re
from copy import replace
from dataclasses import dataclass

from rethinkdb import errors

# A message's first line ends here: what follows it prints data or the query.
_DETAILS = re.compile(r"^([^\n]*?)(?:(?: in)?:\n|\nFailed assertion:).*$", re.DOTALL)


class Mismatch(Exception):
    """Says how an answer differs from what was expected."""


@dataclass(frozen=True)
class Rules:
    """How values are compared; a rule holds for everything nested in its value too."""

    ordered: bool = True
    partial: bool = False
    precision: float = 0.0


EXACT = Rules()


@dataclass(frozen=True)
class WithRules:
    """An expected value that changes the rules."""

    value: object
    rules: dict

    def __repr__(self):
        return f"{'partial' if self.rules.get('partial') else 'bag'}({self.value!r})"


@dataclass(frozen=True)
class Typed:
    """A number that must have exactly this type."""

    value: object
    type: type


@dataclass(frozen=True)
class Error:
    """An error of a class, with a message or a pattern for it where one is given."""

    type: type
    message: object = None


@dataclass(frozen=True)
class Pattern:
    """A string that starts with a match of the pattern."""

    pattern: re.Pattern


class Anything:
    """Whatever it is, but no error."""

    def __repr__(self):
        return "anything()"


ANYTHING = Anything()


def check(expected, actual, rules: Rules = EXACT) -> None:
    """Raises Mismatch unless `actual` matches `expected`."""
    if isinstance(expected, WithRules):
        check(expected.value, actual, replace(rules, **expected.rules))
    elif isinstance(expected, Typed):
        _require(type(actual) is expected.type, f"expected type {expected.type.__name__}, got {_show(actual)}")
        check(expected.value, actual, rules)
    elif isinstance(expected, Anything):
        _require(not isinstance(actual, Exception), f"unexpected {_show(actual)}")
    elif isinstance(expected, Error):
        _check_error(expected, actual, rules)
    elif isinstance(expected, Pattern):
        _require(
            isinstance(actual, str) and expected.pattern.match(actual),
            f"expected a match of {expected.pattern.pattern!r}, got {_show(actual)}",
        )
    elif expected is None or isinstance(expected, (bool, str, bytes)):
        _require(_same_kind(expected, actual) and actual == expected, _difference(expected, actual))
    elif isinstance(expected, (int, float)):
        _require(
            isinstance(actual, (int, float))
            and not isinstance(actual, bool)
            and (actual == expected or abs(actual - expected) <= rules.precision),
            _difference(expected, actual),
        )
    elif isinstance(expected, dict):
        _check_dict(expected, actual, rules)
    elif hasattr(expected, "__iter__"):
        _require(
            hasattr(actual, "__iter__") and not isinstance(actual, (dict, str, bytes)), _difference(expected, actual)
        )
        (_check_ordered if rules.ordered else _check_unordered)(expected, actual, rules)
    else:
        _require(isinstance(expected, type(actual)) and actual == expected, _difference(expected, actual))


def _check_error(expected, actual, rules):
    _require(isinstance(actual, expected.type), f"expected {expected.type.__name__}, got {_show(actual)}")
    if expected.message is not None:
        message = str(getattr(actual, "message", actual))
        check(expected.message, _DETAILS.sub(r"\1:", message), rules)


def _check_dict(expected, actual, rules):
    _require(isinstance(actual, dict), _difference(expected, actual))
    missing = sorted(map(str, expected.keys() - actual.keys()))
    extra = sorted(map(str, actual.keys() - expected.keys()))
    _require(not missing, f"missing keys {missing} in {_show(actual)}")
    _require(rules.partial or not extra, f"extra keys {extra} in {_show(actual)}")
    for key, value in expected.items():
        check(value, actual[key], rules)


def _check_ordered(expected, actual, rules):
    """Compares in order; a partial comparison may skip items. Does not read on once done."""
    items = iter(actual)
    for expected_item in expected:
        for item in items:
            if matches(expected_item, item, rules):
                break
            if not rules.partial:
                check(expected_item, item, rules)
        else:
            raise Mismatch(f"the results end before {_show(expected_item)}")
    if not rules.partial:
        for item in items:
            raise Mismatch(f"an extra result: {_show(item)}")


def _check_unordered(expected, actual, rules):
    remaining = list(actual)
    for expected_item in expected:
        index = next((i for i, item in enumerate(remaining) if matches(expected_item, item, rules)), None)
        _require(index is not None, f"missing {_show(expected_item)} in {_show(remaining)}")
        del remaining[index]
    _require(rules.partial or not remaining, f"extra results: {_show(remaining)}")


def matches(expected, actual, rules: Rules = EXACT) -> bool:
    try:
        check(expected, actual, rules)
    except Mismatch:
        return False
    return True


def _same_kind(expected, actual) -> bool:
    kinds = (bool, str, bytes, type(None))
    return all(isinstance(expected, kind) == isinstance(actual, kind) for kind in kinds)


def _require(condition, reason: str) -> None:
    if not condition:
        raise Mismatch(reason)


def _difference(expected, actual) -> str:
    return f"expected {_show(expected)}, got {_show(actual)}"


def _show(value, limit: int = 400) -> str:
    """A short text for a value, on one line."""
    if isinstance(value, Exception):
        text = f"{type(value).__name__}: {getattr(value, 'message', value)}"
    else:
        text = repr(value)
    text = " ".join(text.split())
    return text if len(text) <= limit else text[:limit] + "..."


# -- the suite's vocabulary


def _error_type(name) -> type:
    if isinstance(name, type):
        return name
    found = getattr(errors, name, None) or getattr(builtins, name, None)
    if not (isinstance(found, type) and issubclass(found, Exception)):
        raise ValueError(f"not an error class: {name!r}")
    return found


def err(kind, message=None, frames=None):
    return Error(_error_type(kind), message)


def err_regex(kind, message, frames=None):
    return Error(_error_type(kind), Pattern(re.compile(message)))


def _modified(value, **rules):
    if isinstance(value, WithRules):
        value, rules = value.value, {**value.rules, **rules}
    return WithRules(value, rules)


def bag(items, ordered=False, partial=None):
    return _modified(items, ordered=ordered, **({} if partial is None else {"partial": partial}))


def partial(value, ordered=False, partial=True):
    return _modified(value, ordered=ordered, partial=partial)


def arrlen(length, item=ANYTHING):
    return [item] * length


def uuid():
    return Pattern(re.compile(r"[a-z0-9]{8}(-[a-z0-9]{4}){3}-[a-z0-9]{12}$"))


def regex(pattern):
    return Pattern(re.compile(pattern))


def int_cmp(number):
    return Typed(number, int)


def float_cmp(number):
    return Typed(number, float)


def anything():
    return ANYTHING


NAMES = {
    function.__name__: function
    for function in (err, err_regex, bag, partial, arrlen, uuid, regex, int_cmp, float_cmp, anything)
}
