"""Validates declared vaults and schedules with the parsers of their system tables, and compares them with the rows."""

import json
import shlex
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from rewinddb.backup.service.declared.bootstrap_access import bootstrap_url
from rewinddb.backup.service.documents import (
    SCHEDULES,
    VAULTS,
    ScheduleDocument,
    VaultDocument,
    parse_schedule,
    parse_vault,
)
from rewinddb.backup.service.tables import SCHEDULE_FIELDS, VAULT_FIELDS, check_key_names
from rewinddb.backup.vaults.format.access import check_no_secrets
from rewinddb.backup.vaults.planning.successors import base_url
from rewinddb.conf.settings import Backup, Bootstrap, Settings
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Row
from rewinddb.model.errors import BadSetting, ReqlError
from rewinddb.model.text.suggestions import did_you_mean

KEY_FIELDS: Final = ("key_file", "passphrase_file")
SWITCHES: Final = ("pause", "enabled")  # commands turn these, so they are compared only if the file sets them


class Entry[DeclaredT: (VaultDocument, ScheduleDocument)](Struct, frozen=True):
    """A declared row of the system table `table`: as it was written, and as it would be stored."""

    table: str
    row: Row
    document: DeclaredT
    fields: Collection[str]

    @property
    def name(self) -> str:
        return self.document.name

    @property
    def title(self) -> str:
        return f"{'vault' if self.table == VAULTS.name else 'schedule'} {self.name}"

    def differences(self, stored: DeclaredT) -> Row:
        """Returns the file's value of each field in which a row differs."""
        compared = (name for name in sorted(self.fields) if name != "id" and (name in self.row or name not in SWITCHES))
        found = {name: value for name in compared if (value := getattr(self.document, name)) != getattr(stored, name)}
        if isinstance(stored, VaultDocument) and "url" in found and is_in_vault(stored, found["url"]):
            del found["url"]
        return found

    def update_command(self, stored: DeclaredT) -> str:
        """Returns the command that gives a row the file's values."""
        fields = ", ".join(f'"{name}": {_as_source(value)}' for name, value in self.differences(stored).items())
        return _query_command(self.table, f"get({json.dumps(stored.id)}).update({{{fields}}})")


class Declarations(NamedTuple):
    vaults: list[Entry[VaultDocument]]
    schedules: list[Entry[ScheduleDocument]]


def parse_declarations(settings: Backup) -> Declarations:
    """Raises BadSetting with the mistake of each entry. The tables of a schedule need not exist yet."""
    errors: list[str] = []

    def parse_all[DeclaredT: (VaultDocument, ScheduleDocument)](
        setting: str, rows: Sequence[Row], parse: Callable[[Row], Entry[DeclaredT]]
    ) -> list[Entry[DeclaredT]]:
        entries: list[Entry[DeclaredT]] = []
        for number, row in enumerate(rows):
            try:
                if not row.get("name") or any(other.name == row["name"] for other in entries):
                    raise BadSetting("Each entry needs a `name` of its own.")
                entries.append(parse(row))
            except (BadSetting, ReqlError) as error:
                errors.append(f"{setting}[{number}]: {error}")
        return entries

    vaults = parse_all("backup.vaults", settings.vaults, _vault_entry)
    vault_names = [str(row.get("name")) for row in settings.vaults]
    schedules = parse_all("backup.schedules", settings.schedules, partial(_schedule_entry, vault_names))
    if len({entry.document.url.rstrip("/") for entry in vaults}) < len(vaults):
        errors.append("backup.vaults: Each entry needs a `url` of its own.")
    if errors:
        raise BadSetting("\n".join(errors))
    return Declarations(vaults, schedules) if settings.enabled else Declarations([], [])


def declaration_warnings(settings: Settings) -> Iterator[str]:
    """Yields the likely mistakes in valid entries, such as a line that a template has left blank."""
    for entry in parse_declarations(settings.backup).vaults:
        for name, value in {**entry.row, **(entry.row.get("retention") or {})}.items():
            if value is None and name not in KEY_FIELDS:
                yield f"`{name}` of the {entry.title} is blank, and has no effect."


def check_declared_keys(settings: Settings) -> None:
    """Refuses a vault that would be stored in the clear although the settings mention a key for it."""
    for entry in parse_declarations(settings.backup).vaults:
        if mention := unused_key(entry.document, entry.row, settings.bootstrap):
            message = f"backup.vaults: The {entry.title} would not be encrypted, although {mention}."
            raise BadSetting(message, "Give its entry the key, or delete that line if it needs none.")


def unused_key(vault: VaultDocument, declared: Row, bootstrap: Bootstrap) -> str:
    """Says where the settings mention a key for a vault that has none. Returns "" if there is no such mention."""
    if vault.key_file or vault.passphrase_file:
        return ""
    for name in sorted(KEY_FIELDS, key=lambda name: not declared.get(name)):
        if name in declared:
            return f"its `{name}` in the settings is {declared[name] or 'blank'}"
        if getattr(bootstrap, name) and bootstrap_base_url(bootstrap) == base_url(vault.url):
            return f"bootstrap.{name} names a key for its URL"
    return ""


def bootstrap_base_url(settings: Bootstrap) -> str:
    try:
        return settings.vault and base_url(bootstrap_url(settings))
    except BadSetting:  # a server with data starts whatever the setting is, and reports it
        return settings.vault


def is_in_vault(stored: VaultDocument, url: str) -> bool:
    """Whether a row is at a URL, or at the location below it that a successor or a copy gets."""
    return url.rstrip("/") in (stored.url.rstrip("/"), base_url(stored.url))


def stored_vault(entry: Entry[VaultDocument], catalog: Catalog) -> VaultDocument | None:
    """Returns the row with the entry's name, or else the one with its location."""
    vaults = VAULTS.all(catalog).values()
    named = next((vault for vault in vaults if vault.name == entry.name), None)
    return named or next((vault for vault in vaults if is_in_vault(vault, entry.document.url)), None)


def stored_schedule(entry: Entry[ScheduleDocument], catalog: Catalog) -> ScheduleDocument | None:
    return next((schedule for schedule in SCHEDULES.all(catalog).values() if schedule.name == entry.name), None)


def insert_command(table: str, row: Row) -> str:
    return _query_command(table, f"insert({json.dumps(row, ensure_ascii=False)})")


def _vault_entry(row: Row) -> Entry[VaultDocument]:
    check_key_names(row, None)
    check_no_secrets(row)
    return Entry(VAULTS.name, row, parse_vault(row.get("id", ""), row, 0), VAULT_FIELDS)


def _schedule_entry(vault_names: Collection[str], row: Row) -> Entry[ScheduleDocument]:
    schedule = parse_schedule(row.get("id", ""), row, None, 0)
    for name in (*schedule.vaults, *filter(None, [schedule.to])):
        if name not in vault_names:
            hint = did_you_mean(name, vault_names) or "Declare it there, even if the cluster has it already."
            raise BadSetting(f"Vault `{name}` is not in backup.vaults. {hint}")
    return Entry(SCHEDULES.name, row, schedule, SCHEDULE_FIELDS)


def _query_command(table: str, write: str) -> str:
    return shlex.join(["rewinddb", "query", f'r.db("rethinkdb").table("{table}").{write}'])


def _as_source(value: object) -> str:
    """Formats a value for `update`, which merges objects, and takes null for no file."""
    text = json.dumps(None if value == "" else value, ensure_ascii=False)
    return f"r.literal({text})" if isinstance(value, dict) else text
