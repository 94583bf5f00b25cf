"""The options that give a vault's retention policy, and its description in listings."""

from collections.abc import Mapping
from typing import Any, Final

import click

from rewinddb.cli.click_classes import FiniteFloat
from rewinddb.cli.options import Decorator, combine
from rewinddb.model.text.formatting import plural

NO_RULE: Final = "none"
_COUNT: Final = click.IntRange(1)
_OPTIONS: Final[dict[str, tuple[click.ParamType[Any], str]]] = {
    "keep_images": (_COUNT, "keep the latest N base backups"),
    "keep_full": (_COUNT, "keep the latest N full backups and later ones"),
    "keep_days": (FiniteFloat(), "keep the base backups of the last N days"),
    "window_days": (FiniteFloat(), "keep any time of the last N days restorable"),
    "minimum_images": (_COUNT, "keep at least N base backups"),
}


class _NumberOrNone(click.types.StringParamType):
    name = f"N|{NO_RULE}"

    def __init__(self, number: click.ParamType[Any]) -> None:
        self._number = number

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return value if value == NO_RULE else self._number.convert(value, param, ctx)


def _option(field: str, **more: Any) -> Decorator:
    return click.option(f"--{field.replace('_', '-')}", help=f"Retention: {_OPTIONS[field][1]}.", **more)


retention_options = combine(*(_option(field, type=number) for field, (number, _) in _OPTIONS.items()))
retention_update_options = combine(
    *(_option(field, type=_NumberOrNone(number), metavar=_NumberOrNone.name) for field, (number, _) in _OPTIONS.items())
)


def pop_retention(flags: dict[str, Any]) -> dict[str, Any]:
    """Removes the retention options from `flags` and returns those that were given."""
    return {field: value for field in _OPTIONS if (value := flags.pop(field)) is not None}


def format_retention(retention: Mapping[str, Any] | None) -> str:
    """Describes the field `retention` of a vault's row."""
    policy, kept = retention or {}, []
    if days := policy.get("window_days"):
        kept.append(f"any time of the last {_days(days)}")
    if days := policy.get("keep_days"):
        kept.append(f"the base backups of the last {_days(days)}")
    if count := policy.get("keep_full"):
        kept.append(f"all since the latest {plural(count, 'full backup')}")
    if count := policy.get("keep_images"):
        kept.append(f"the latest {plural(count, 'base backup')}")
    if not kept:  # `minimum_images` deletes nothing by itself
        return "everything is kept, so the vault grows without limit"
    if count := policy.get("minimum_images"):
        kept.append(f"at least {plural(count, 'base backup')}")
    return f"keeps {', and '.join(kept)}"


def _days(days: float) -> str:
    return "day" if days == 1 else f"{days:g} days"
