"""What the verbs on backups, restores and the past share: flags for vaults, output and exit codes.

One rule: with --json standard output is one JSON document, for failures too, and everything else goes to standard
error. Exit codes: 0 done, 1 failed (the message says why and what to do), 2 wrong flags.
"""

from __future__ import annotations

import json
import shlex
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from rewinddb.backup.vaults.locations import directory_url
from rewinddb.backup.vaults.recovery_target import RecoveryTarget, parse_recovery_target
from rewinddb.backup.vaults.vault import Vault
from rewinddb.backup.vaults.vault_time import log_end_ms
from rewinddb.cli.click_classes import VAULT, PathArgument, SectionOption, fields_to_options
from rewinddb.cli.options import json_option, quiet_option
from rewinddb.dump.progress import ProgressBar
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.escaping import escape_indented, escape_line
from rewinddb.model.selection import parse_name

EXIT_OK: Final = 0
EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
EXIT_CODES: Final = "Exit codes: 0 done, 1 failed, 2 wrong flags."

RECOVERY_TARGETS: Final = (
    'latest; index:N; 2026-03-01T12:00:00Z; "2026-03-01 12:00 Europe/Berlin"; -10m; before-drop:DB.TABLE; image:NAME.'
)

Command = Callable[..., Any]


def output_options(command: Command) -> Command:
    """--json, --quiet: for verbs that need no server."""
    return quiet_option(json_option(command))


def vault_options(command: Command) -> Command:
    """Which vault, and the files with its secrets."""
    file = PathArgument(exists=True, dir_okay=False, path_type=Path)
    option = partial(click.option, cls=SectionOption, section=VAULT)
    flags = [
        option("--vault", metavar="NAME|URL", help="A vault of the server by name, or any vault by its URL."),
        option("--vault-key", type=file, help="With a URL: the vault's key file."),
        option("--vault-passphrase-file", type=file, help="With a URL: file with the vault's passphrase."),
        option("--vault-options", type=file, help="With a URL: JSON file with options of its file system."),
    ]
    for flag in reversed(flags):
        command = flag(command)
    return command


@dataclass(frozen=True)
class VaultArguments:
    """The flags for a vault: the name of one of the server's vaults, or a URL."""

    vault: str | None
    key: Path | None
    passphrase_file: Path | None
    options: Path | None

    @classmethod
    def pop_from(cls, flags: dict[str, Any]) -> VaultArguments:
        """Takes them out of `flags`."""
        names = ("vault", "vault_key", "vault_passphrase_file", "vault_options")
        return cls(*(flags.pop(name) for name in names))

    @property
    def is_url(self) -> bool:
        return self.vault is not None and "/" in self.vault  # no name has one

    def as_flags(self) -> str:
        """The files with secrets, as `vault add` takes them."""
        flags = {"key-file": self.key, "passphrase-file": self.passphrase_file, "options-file": self.options}
        return "".join(f" --{name} {file.absolute()}" for name, file in flags.items() if file is not None)

    def access(self) -> Any:
        """The access to a vault by URL. Raises BadSetting for a name."""
        from rewinddb.backup.vaults.access import access_for_url

        if self.vault is None or not self.is_url:
            raise BadSetting(
                "--vault has to be the URL of a vault here, such as file:///var/backups/rewinddb.",
                "`rewinddb vault list` shows the URLs of a server's vaults.",
            )
        url = self.vault if "://" in self.vault else directory_url(self.vault)
        files = (self.key, self.passphrase_file, self.options)
        return access_for_url(url, *("" if file is None else str(file.absolute()) for file in files))

    def open(self, named: Callable[[str], Mapping[str, Any]] | None = None) -> Any:
        """The vault. Raises BadSetting, VaultUnavailable; UnfitArchive where there is none.

        named: the row of a server's vault, where a name will do; its files and variables have to be here, too.
        """
        from rewinddb.backup.vaults.access import open_vault, stored_access
        from rewinddb.backup.vaults.vault import LABEL, DamagedLabel
        from rewinddb.backup.vaults.vault_contents import IMAGES
        from rewinddb.model.errors import UnfitArchive

        is_name = named is not None and self.vault is not None and not self.is_url
        vault = open_vault(stored_access(named(self.vault)) if is_name else self.access())  # type: ignore[misc,arg-type]
        try:
            lost = "" if vault.label() is not None else f"{LABEL} in {vault.url} is missing."
        except DamagedLabel as error:
            lost = error.message
        if lost and not vault.names(IMAGES):
            raise UnfitArchive(f"There is no vault at {vault.url}.", "Check the URL; a vault holds a file vault.json.")
        if lost:
            click.echo(f"Warning: {lost} Its backups are used all the same.", err=True)
        return vault


class Output:
    """Where lines go."""

    def __init__(self, flags: dict[str, Any], to_stderr: bool = False) -> None:
        """Takes `quiet`, `as_json` and `debug` out of the flags. to_stderr: standard output is for something else."""
        self._to_stderr = to_stderr
        self.quiet = flags.pop("quiet")
        self.as_json = flags.pop("as_json")
        self.debug = flags.pop("debug", False)

    @property
    def show_progress(self) -> bool:
        return not self.quiet

    def notice(self, line: str) -> None:
        """A notice."""
        if not self.quiet and not self.as_json:
            click.echo(escape_line(line), err=True)

    def warn(self, line: str) -> None:
        click.echo(f"Warning: {escape_indented(line)}", err=True)

    def done(self, lines: Sequence[str], document: Any, code: int = EXIT_OK) -> NoReturn:
        """Ends the process with the text, or with the document."""
        if self.as_json:
            click.echo(json.dumps(document, default=str), err=self._to_stderr)
        elif not self.quiet:
            for line in lines:
                click.echo(escape_line(line), err=self._to_stderr)
        sys.exit(code)

    def failed(self, why: str, document: Any) -> NoReturn:
        """Ends the process with what went wrong, and the document."""
        click.echo(f"Error: {escape_indented(why)}", err=True)
        self.done([], document, EXIT_FAILED)

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Errors as one line, or as a document, and an exit code."""
        try:
            yield
        except RewindError as error:
            if self.debug:
                raise
            click.echo(f"Error: {escape_indented(fields_to_options(str(error)))}", err=True)
            if self.as_json:
                click.echo(json.dumps({"error": error.message, "hint": error.hint}), err=self._to_stderr)
            sys.exit(EXIT_USAGE if isinstance(error, BadSetting) else EXIT_FAILED)
        except KeyboardInterrupt:
            click.echo("Interrupted", err=True)
            sys.exit(EXIT_FAILED)


class RestoreProgressBar:
    """A bar over Progress calls: (what, done, of how many); starts over with each kind of work."""

    TITLES: Final = {"log": "replaying the log", "files": "reading files"}  # what is neither is a table's name

    def __init__(self, bar: ProgressBar) -> None:
        self._bar = bar
        self._kind = ""
        self._done = 0

    def __call__(self, what: str, done: int, total: int) -> None:
        kind = self.TITLES.get(what, "loading rows")
        if kind != self._kind or done < self._done:
            self._kind, self._done = kind, 0
            self._bar.start_phase(kind, None)
            self._bar.measure_by_rows(total)
            self._bar.rows = 0
        self._bar.add(rows=done - self._done)
        self._done = done


def parse_key(text: str) -> Any:
    """A primary key on a command line: JSON, else text."""
    try:
        return json.loads(text)
    except ValueError:
        return text


def string_key_hint(typed: str) -> list[str]:
    """What helps where nothing has a key as it was typed. After an import of CSV, texts look like numbers."""
    if isinstance(parse_key(typed), str):
        return []
    return [f"if the key {typed} is text, write {shlex.quote(json.dumps(typed))}"]


def format_missing_keys(keys: Iterable[Any]) -> Iterator[str]:
    """What is said of keys that no document had."""
    for key in keys:
        yield f"there was no document {json.dumps(key)} at that moment"
        yield from string_key_hint(json.dumps(key))


def split_names(names: Sequence[str]) -> dict[str, list[str]]:
    """`databases` and `tables` of a row, from DB and DB.TABLE. Raises BadSetting."""
    parsed = [parse_name(name) for name in names]
    return {
        "databases": [name.database for name in parsed if name.table is None],
        "tables": [str(name) for name in parsed if name.table is not None],
    }


def parse_target_in_vault(vault: Vault, words: str) -> RecoveryTarget:
    """The moment of a vault that a user's words mean. A time ago counts from the newest one that the vault knows."""
    moment = parse_recovery_target(words, now_ms())
    return parse_recovery_target(words, log_end_ms(vault) or now_ms()) if moment.is_relative else moment


def now_ms() -> int:
    """The wall clock."""
    return time.time_ns() // 1_000_000
