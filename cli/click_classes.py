"""Click classes for the `rewinddb` command line: help page layout and suggestions for mistyped commands.

Help texts are never truncated. Options that many commands share are listed in their own sections, after the command's
own.
"""

import math
import re
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from rewinddb.cli.usage_hints import command_hint, option_hint, usage_examples
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.user_paths import expand_home

OWN_OPTIONS: Final = "Options"
VAULT: Final = "Vault"
SERVER: Final = "Server to connect to"
GENERAL: Final = "General"
SECTIONS: Final = (OWN_OPTIONS, VAULT, SERVER, GENERAL)
_MAX_NAME_WIDTH: Final = 28  # a longer option name gets a line of its own
_NUMBER: Final = re.compile(r"\b(INTEGER|FLOAT)( RANGE)?\b")


class SectionOption(click.Option):
    def __init__(self, *names: Any, section: str = OWN_OPTIONS, **more: Any) -> None:
        super().__init__(*names, **more)
        self.section = section


class TableAlias(click.Option):
    """`--table`, for a command whose first argument names tables. `SectionedCommand` passes it on as that argument."""


class TableType(click.types.StringParamType):
    """The type of a parameter that names tables of the server. It says which ones a hint may suggest."""

    def __init__(self, *, takes_existing: bool, takes_dropped: bool) -> None:
        self.takes_existing = takes_existing
        self.takes_dropped = takes_dropped


ANY_TABLE: Final = TableType(takes_existing=True, takes_dropped=True)
EXISTING_TABLE: Final = TableType(takes_existing=True, takes_dropped=False)
DROPPED_TABLE: Final = TableType(takes_existing=False, takes_dropped=True)


class PathArgument(click.Path):
    """A path argument. An empty one is rejected, since it usually comes from an unset shell variable."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Converts like `click.Path`, with `~` expanded."""
        if value == "":
            self.fail("The name is empty.", param, ctx)
        try:
            return super().convert(expand_home(str(value)), param, ctx)
        except BadSetting as error:
            self.fail(str(error), param, ctx)


class ExistingDataDir(PathArgument):
    """The data directory of a server, as `serve` was given it. The value is the directory with RewindDB's files."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Path:
        from rewinddb.conf.settings import resolve_data_dir

        return resolve_data_dir(super().convert(value, param, ctx))


class SectionedCommand(click.Command):
    """A command whose help page groups the options into sections, and whose usage errors show an example."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, [*self._tables_as_arguments(ctx, args), *args])
        except click.NoSuchOption as error:
            hint = _option_hint(ctx, error.option_name)
            message = f"No such option '{error.option_name}'. {hint}".rstrip() + usage_examples(_path(ctx))
            if hint:
                ctx.fail(message)
            formatter = ctx.make_formatter()
            write_option_sections(self, ctx, formatter, only=OWN_OPTIONS)
            ctx.fail(f"{message}\n\n{formatter.getvalue()}".rstrip())
        except click.UsageError as error:
            ctx.fail(error.format_message() + usage_examples(_path(ctx)))

    def _tables_as_arguments(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Returns the values of the command's `TableAlias`, which stand for its first arguments."""
        alias = next((param for param in self.params if isinstance(param, TableAlias)), None)
        if alias is None:
            return []
        tables: list[str] = self.make_parser(ctx).parse_args(list(args))[0].get(str(alias.name), [])
        first = next(param for param in self.params if isinstance(param, click.Argument))
        if len(tables) > 1 and first.nargs == 1:
            raise click.UsageError("This command takes one table. Give --table only once.")
        return tables

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        write_option_sections(self, ctx, formatter)


class SectionedGroup(click.Group):
    """A command group whose help page shows the full first sentence of each subcommand."""

    command_class = SectionedCommand

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if hint := _option_hint(ctx, error.option_name):
                ctx.fail(f"No such option '{error.option_name}'. {hint}")
            self._fail_with_commands(ctx, f"No such option '{error.option_name}'. Give a command before its options.")

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Writes the options, then the subcommands."""
        write_option_sections(self, ctx, formatter)
        self.format_commands(ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        commands = {name: self.get_command(ctx, name) for name in self.list_commands(ctx)}
        rows = [(name, command.get_short_help_str(1000)) for name, command in commands.items() if command is not None]
        with formatter.section("Commands"):
            formatter.write_dl(rows)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolves a subcommand, or fails with a usage error that has a hint or lists the subcommands."""
        name = args[0]
        if not ctx.resilient_parsing and not name.startswith("-") and self.get_command(ctx, name) is None:
            if hint := command_hint(_path(ctx), args, self.list_commands(ctx)):
                ctx.fail(f"No such command '{name}'. {hint}")
            self._fail_with_commands(ctx, f"No such command '{name}'.")
        return super().resolve_command(ctx, args)

    def _fail_with_commands(self, ctx: click.Context, message: str) -> NoReturn:
        formatter = ctx.make_formatter()
        self.format_commands(ctx, formatter)
        ctx.fail(f"{message}{usage_examples(_path(ctx))}\n\n{formatter.getvalue().rstrip()}")


def _option_hint(ctx: click.Context, unknown: str) -> str:
    options = [param for param in ctx.command.get_params(ctx) if isinstance(param, click.Option) and not param.hidden]
    return option_hint(_path(ctx), unknown, [name for param in options for name in param.opts])


def _path(ctx: click.Context) -> str:
    """The words that select a command, without the program's name."""
    return "" if ctx.parent is None else f"{_path(ctx.parent)} {ctx.info_name}".strip()


def write_option_sections(
    command: click.Command, ctx: click.Context, formatter: click.HelpFormatter, only: str | None = None
) -> None:
    """Writes a command's options section by section, or `only` one section, with their help texts in one column."""
    sections: dict[str, list[tuple[str, str]]] = {section: [] for section in SECTIONS}
    for flag in command.get_params(ctx):
        record = flag.get_help_record(ctx) if isinstance(flag, click.Option) else None
        if record is not None and isinstance(flag, click.Option):
            section = getattr(flag, "section", OWN_OPTIONS)
            if "--help" in flag.opts and sections[GENERAL]:
                section = GENERAL
            text = f"{flag.help or ''}{' [required]' if flag.required else ''}"
            sections[section].append((_NUMBER.sub("N", record[0]), text))
    widths = [len(name) for rows in sections.values() for name, _ in rows]
    widest = max((width for width in widths if width <= _MAX_NAME_WIDTH), default=0)
    for section, rows in sections.items():
        if rows and only in (None, section):
            with formatter.section(section):
                formatter.write_dl([(name.ljust(widest), text) for name, text in rows], col_max=widest)


def fields_to_options(message: str) -> str:
    """Rewrites field names in a server error as the options of the current command that set them.

    Words that the user typed are left alone: a table may be called `replace`.
    """
    context = click.get_current_context(silent=True)
    if context is None:
        return message
    flags: dict[str | None, str] = {}
    for param in context.command.params:
        long = next((name for name in param.opts if name.startswith("--")), None)
        if long is not None:
            flags |= dict.fromkeys((param.name, long.removeprefix("--").replace("-", "_")), long)
    typed = {word for value in context.params.values() for word in re.findall(r"[\w-]+", str(value))}

    def flag(found: re.Match[str]) -> str:
        return found[0] if found[1] in typed else f"`{flags.get(found[1], found[1])}`"

    return re.sub(r"`(\w+)`", flag, message)


class FiniteFloat(click.types.FloatParamType):
    """Refuses `nan` and `inf`, which a query cannot carry."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if not math.isfinite(number := super().convert(value, param, ctx)):
            self.fail(f"{value!r} is not a finite number.", param, ctx)
        return number


class FiniteFloatRange(FiniteFloat, click.FloatRange):
    pass
