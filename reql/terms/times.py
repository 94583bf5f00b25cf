"""Date and time terms (terms/time.cc). The calendar arithmetic is in `model.values.pseudo_time`."""

from typing import Any

from rewinddb.model.errors import THE_TERM, ReqlQueryLogicError
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values import pseudo_time as times
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.values import as_datum, as_integer, as_number, as_string, datum_of, wrong_type
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import convert_argument
from rewinddb.reql.syntax.registry import CONSTANT_NOW, fail, term, unevaluated
from rewinddb.reql.syntax.traits import ALL, CHEAP_SCALAR, INLINABLE, KEY_EXPRESSION, SIZE_SCALAR, VOLATILE
from rewinddb.reql.terms.select import BOUNDS


def as_time(env: Env, value: Any) -> dict[str, Any]:
    """A time; raises `Not a TIME pseudotype`, and for a binary what RethinkDB says instead."""
    value = datum_of(env, value)
    if not d.is_ptype(value, d.TIME):
        if d.is_ptype(value, d.BINARY):
            error = wrong_type("OBJECT", value)
            error.at = THE_TERM
            raise error
        raise ReqlQueryLogicError(f"Not a TIME pseudotype: `{d.trunc_print(value)}`.")
    return value  # type: ignore[no-any-return]


# ---- construction and conversion -------------------------------------------------------------------------------


@term(Term.NOW, "now", "0", determinism=CONSTANT_NOW, traits=VOLATILE | CHEAP_SCALAR, result_kind="time")
def now(env: Env) -> dict[str, Any]:
    """The time at which the query began."""
    return times.make_time(env.now_s())


@term(
    Term.TIME,
    "time",
    "4..7",
    takes=(as_integer, as_integer, as_integer, None),
    traits=INLINABLE | SIZE_SCALAR,
    lifts=ALL,
)
def time(env: Env, *arguments: Any) -> dict[str, Any]:
    """From (year, month, day, timezone) or (year, month, day, hours, minutes, seconds, timezone)."""
    count = len(arguments)
    if count == 4 and arguments[3].__class__ is str and all(0 < part < 10_000 for part in arguments[:3]):
        year, month, day, timezone = arguments
        return times.from_parts(year, month, day, 0, 0, 0, timezone)
    if count not in (4, 7):
        fail(f"Got {count} arguments to TIME (expected 4 or 7).")
    kinds: list[Any] = [as_integer] * 5 + [as_number]
    parts: list[Any] = []
    for at, given in enumerate(arguments):
        parts.append(convert_argument(as_string if at == count - 1 else kinds[at], env, given, at))
    if count == 4:
        parts[3:3] = [0, 0, 0]
    for whole in parts[:5]:
        if not -(2**31) <= whole < 2**31:
            fail(f"Integer too large: {whole}", parts.index(whole))
    return times.from_parts(*parts)


@term(Term.EPOCH_TIME, "epoch_time", "1", takes=(as_number,), traits=CHEAP_SCALAR, lifts=ALL, result_kind="time")
def epoch_time(env: Env, seconds: float) -> dict[str, Any]:
    return times.make_time(seconds)


@term(Term.TO_EPOCH_TIME, "to_epoch_time", "1", takes=(as_time,), traits=CHEAP_SCALAR, result_kind="number")
def to_epoch_time(env: Env, value: dict[str, Any]) -> Any:
    return value["epoch_time"]


@term(
    Term.ISO8601,
    "iso8601",
    "1",
    takes=(as_string,),
    optargs={"default_timezone": as_string},
    optargs_after=0,
    traits=CHEAP_SCALAR,
    result_kind="time",
)
def iso8601(env: Env, text: str, default_timezone: str = "") -> dict[str, Any]:
    try:
        return times.from_iso8601(text, default_timezone)
    except ReqlQueryLogicError as error:
        error.at = 0
        raise


@term(Term.TO_ISO8601, "to_iso8601", "1", takes=(as_time,), traits=CHEAP_SCALAR, result_kind="string")
def to_iso8601(env: Env, value: dict[str, Any]) -> str:
    return times.to_iso8601(value)


@term(Term.IN_TIMEZONE, "in_timezone", "2", takes=(None, as_datum), traits=CHEAP_SCALAR, result_kind="time")
def in_timezone(env: Env, value: Any, timezone: Any) -> dict[str, Any]:
    return times.in_timezone(convert_argument(as_time, env, value, 0), timezone)


@term(Term.TIMEZONE, "timezone", "1", takes=(as_time,), traits=SIZE_SCALAR)
def timezone_of(env: Env, value: dict[str, Any]) -> Any:
    return value["timezone"]


# ---- parts and ranges ------------------------------------------------------------------------------------------


@term(Term.DATE, "date", "1", takes=(as_time,), traits=KEY_EXPRESSION | CHEAP_SCALAR, result_kind="time")
def date(env: Env, value: dict[str, Any]) -> dict[str, Any]:
    return times.start_of_day(value)


@term(Term.TIME_OF_DAY, "time_of_day", "1", takes=(as_time,), traits=CHEAP_SCALAR, result_kind="number")
def time_of_day(env: Env, value: dict[str, Any]) -> int | float:
    return times.time_of_day(value)


def _date_part(id: Term, traits: int) -> None:
    name = id.name.lower()
    part_of = times.portion_of(name)

    @term(id, name, "1", takes=(as_time,), traits=traits | CHEAP_SCALAR, result_kind="number")
    def part(env: Env, value: dict[str, Any]) -> int | float:
        return part_of(value)


for _id in (Term.YEAR, Term.MONTH, Term.DAY):
    _date_part(_id, KEY_EXPRESSION)
for _id in (Term.DAY_OF_WEEK, Term.DAY_OF_YEAR, Term.HOURS, Term.MINUTES, Term.SECONDS):
    _date_part(_id, 0)


@term(
    Term.DURING,
    "during",
    "3",
    takes=(as_time, as_time, as_time),
    optargs={"left_bound": unevaluated, "right_bound": unevaluated},
    traits=CHEAP_SCALAR,
    lifts=ALL,
    result_kind="bool",
)
def during(env: Env, value: Any, low: Any, high: Any, **bounds: Any) -> bool:
    """Whether a time lies between two others. A bound option is evaluated only if it matters."""

    def is_open(name: str, default: bool) -> bool:
        return default if name not in bounds else convert_argument(BOUNDS[name], env, bounds[name](), name) == "open"

    after, before = order.compare(value, low), order.compare(value, high)
    return (after > 0 or (after == 0 and not is_open("left_bound", default=False))) and (
        before < 0 or (before == 0 and not is_open("right_bound", default=True))
    )


# ---- names of days and months ----------------------------------------------------------------------------------


def _constant(id: Term, value: int) -> None:
    @term(id, id.name.lower(), "0")
    def constant(env: Env) -> int:
        return value


for _value, _id in enumerate(
    (Term.MONDAY, Term.TUESDAY, Term.WEDNESDAY, Term.THURSDAY, Term.FRIDAY, Term.SATURDAY, Term.SUNDAY), 1
):
    _constant(_id, _value)
for _value, _id in enumerate(
    (
        Term.JANUARY, Term.FEBRUARY, Term.MARCH, Term.APRIL, Term.MAY, Term.JUNE, Term.JULY, Term.AUGUST,
        Term.SEPTEMBER, Term.OCTOBER, Term.NOVEMBER, Term.DECEMBER,
    ), 1,
):  # fmt: skip
    _constant(_id, _value)
