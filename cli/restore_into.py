"""`rewinddb restore --to TARGET --into URL`: writes a past state into another server, such as a RethinkDB cluster.

The differences are counted first. Rows there are changed or deleted only with --replace. With --since, only
the writes between two targets are applied, and only to rows that the other server has not changed.
"""

import json
import shlex
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn

from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, plan_from_vault, retry_with_older_image
from rewinddb.backup.vaults.format.erasure_list import read_erasures
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.planning.replication_gaps import format_gap_lines, gaps_field
from rewinddb.cli.admin_client import AdminClient, Row, system_table
from rewinddb.cli.output import Output, RestoreProgressBar, format_missing_keys, last_line, outcome_fields
from rewinddb.cli.typed_keys import resolve_keys
from rewinddb.cli.vault_arguments import VaultArguments, now_ms, parse_target_in_vault
from rewinddb.dump.driver_client import ConnectionParams, DriverSession, r
from rewinddb.history.restore.request import Affixes, describe_missing_keys, rename_tables
from rewinddb.migration.replication.worker.connect import find_reachable_server
from rewinddb.migration.restore_into.changed_keys import (
    ChangedKeys,
    Differences,
    differences_in_vault,
    differences_on_server,
)
from rewinddb.migration.restore_into.definitions import function_names
from rewinddb.migration.restore_into.remainder import find_remainder
from rewinddb.migration.restore_into.rescue import Rescue, TableRescue, read_erasure_list
from rewinddb.migration.restore_into.restore import RemoteRestore, TablePlan
from rewinddb.migration.restore_into.target_tables import TableAtTarget, replica_states, tables_at
from rewinddb.migration.restore_into.vault_tables import rebuilt_tables
from rewinddb.model.erasure import Erasure
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.repair_selection import RepairSelection
from rewinddb.model.selection import Selection
from rewinddb.model.text.formatting import format_time, plural
from rewinddb.model.values.datum import json_text
from rewinddb.model.values.keys import key_from_bytes, primary_key_bytes
from rewinddb.reql.context.permissions import ADMIN

if TYPE_CHECKING:
    from rewinddb.cli.rows import RecoveryTargetRow

MAX_LISTED_CONFLICTS: Final = 20

Position = str | RestorePlan
"""A recovery target as it was resolved on a server or in a vault."""


@dataclass(frozen=True, slots=True)
class RemoteServer:
    """The values of --into, --into-password-file and --into-tls-ca."""

    url: str
    password_file: str
    tls_ca_file: str

    def find(self) -> ConnectionParams:
        return find_reachable_server(self.url, self.password_file, self.tls_ca_file, "--into-tls-ca")

    def query_command(self, found: ConnectionParams, query: str) -> str:
        """Formats the command that runs a query on the server that `find` has returned."""
        host = f"[{found.host}]" if ":" in found.host else found.host
        words = ["rewinddb", "query", "-c", f"{host}:{found.port}"]
        words += [] if found.user == ADMIN else ["--user", found.user]
        words += ["--password-file", self.password_file] if self.password_file else []
        words += ["--tls-cert", self.tls_ca_file] if self.tls_ca_file else []
        return shlex.join([*words, query])


def restore_into_remote(
    output: Output,
    vault_args: VaultArguments,
    server: ConnectionParams,
    request: Row,
    remote: RemoteServer,
    typed_keys: Sequence[str],
) -> NoReturn:
    """Runs `request`, which has the fields of a row of `restores`, from `server` or a vault into `remote`."""
    selection = RepairSelection.parse(request)
    if typed_keys and selection.only_table is None:
        raise BadSetting("--key needs exactly one table: name it with --table DB.TABLE.")
    destination = remote.find()
    with _open_past_tables(output, vault_args, server, request) as (tables, position):
        if not tables:
            raise ToolFailed("There were no tables at that time.")
        resolved = resolve_keys(typed_keys, "the table at the recovery target", partial(_existed, tables[0]))
        keys = list(map(primary_key_bytes, resolved.keys)) or None
        affixes = Affixes(*(request.get(name, "") for name in Affixes._fields))
        names = rename_tables([table.name for table in tables], request["as"], affixes)
        # A replica's source is being repaired, and keeps its own definitions. Any other whole server is being moved.
        is_selection = any((selection.names, request["as"], *affixes))
        is_move = not is_selection and all(table.verdict is None for table in tables)
        commands = None
        if is_move and isinstance(position, str) and parse_recovery_target(request["to"], now_ms()).newest:
            commands = _remaining_commands(output, server, remote, destination, tables)
        with closing(RemoteRestore(destination, list(zip(tables, names, strict=True)), keys)) as writer:
            with output.progress_bar("comparing") as bar:
                plans = writer.survey(bar, with_functions=is_move and request["replace"])
            _write(output, writer, plans, remote.url, request, commands, resolved.omissions)


def _existed(table: TableAtTarget, keys: Sequence[Any]) -> list[bool]:
    encoded = list(map(primary_key_bytes, keys))
    found = {key for key, _ in table.side.digests_of(encoded)}
    return [key in found for key in encoded]


def _remaining_commands(
    output: Output,
    server: ConnectionParams,
    remote: RemoteServer,
    found: ConnectionParams,
    tables: Sequence[TableAtTarget],
) -> list[str]:
    with closing(DriverSession(server)) as source, closing(DriverSession(found)) as destination:
        remainder = find_remainder(source, destination, tables)
    output.warn(*remainder.notices)
    return [remote.query_command(found, query) for query in remainder.queries]


def rescue_into_remote(
    output: Output, vault_args: VaultArguments, server: ConnectionParams, request: Row, remote: RemoteServer, since: str
) -> NoReturn:
    """Like `restore_into_remote`, for the writes after `since`."""
    destination = remote.find()
    with (
        _open_past_tables(output, vault_args, server, request) as (later, end),
        _open_past_tables(output, vault_args, server, {**request, "to": since}) as (earlier, start),
    ):
        affixes = Affixes(*(request.get(name, "") for name in Affixes._fields))
        names = rename_tables([table.name for table in later], request["as"], affixes)
        follows_renames = not request["as"] and not any(affixes)
        pairs, erasures = list(zip(later, names, strict=True)), _source_erasures(vault_args, server, request["to"])
        changed = ChangedKeys(_differences(server, start, end), {table.name: table.rows for table in later})
        with closing(Rescue(destination, earlier, pairs, follows_renames, erasures, changed.of)) as rescue:
            try:
                tables = rescue.run(request["dry_run"], output.warn)
            except KeyboardInterrupt:
                raise ToolFailed("Interrupted.", "Run the same command again to write the rest.") from None
    _report_rescue(output, tables, remote.url, request["dry_run"])


def _differences(server: ConnectionParams, start: Position, end: Position) -> Differences:
    if isinstance(start, RestorePlan) and isinstance(end, RestorePlan):
        return partial(differences_in_vault, start, end)
    return partial(differences_on_server, server, str(start), str(end))


def _source_erasures(vault_args: VaultArguments, server: ConnectionParams, target: str) -> Sequence[Erasure]:
    if (opened := vault_args.open_for(target, server)) is not None:
        return read_erasures(opened.vault)
    with closing(DriverSession(server)) as session:
        return read_erasure_list(session)


def _report_rescue(output: Output, tables: Sequence[TableRescue], url: str, is_dry: bool) -> NoReturn:
    tables = sorted(tables, key=lambda one: str(one.counts.name))
    conflicts = [(str(one.counts.name), key_from_bytes(key)) for one in tables for key in sorted(one.conflicts)]
    lines = [_format_plan(one.counts, "would be " if is_dry else "") for one in tables]
    if skipped := sum(one.skipped for one in tables):
        lines.append(f"{plural(skipped, 'row')} skipped, because the destination has erased them")
    if conflicts:
        lines.append(f"{plural(len(conflicts), 'conflict')}, which the destination has changed or refuses:")
        lines += [f"  {table} {json_text(key)}" for table, key in conflicts[:MAX_LISTED_CONFLICTS]]
        lines += ["  --json lists all of them"] if conflicts[MAX_LISTED_CONFLICTS:] else []
    advice = "Compare each with `rewinddb history DB.TABLE KEY`, and write it by hand or with `--key KEY --replace`."
    omissions = [f"Conflicts leave {plural(len(conflicts), 'row')} unwritten. {advice}"] if conflicts else []
    document = {
        "into": url,
        **outcome_fields(omissions, is_preview=is_dry),
        "tables": [one.counts.as_plain() for one in tables],
        "conflicts": [{"table": table, "key": json.loads(json_text(key))} for table, key in conflicts],
        "warnings": output.warnings,
    }
    output.done([*lines, *last_line(document)], document)


@contextmanager
def _open_past_tables(
    output: Output, vault_args: VaultArguments, server: ConnectionParams, request: Row
) -> Iterator[tuple[list[TableAtTarget], Position]]:
    """Opens the selected tables at the recovery target: from the vault if one is named, or else from the server."""
    names, target_text = list(map(str, RepairSelection.parse(request).names or ())), request["to"]
    selection = Selection.parse(names)
    if (opened := vault_args.open_for(target_text, server)) is None:
        pinned = _pin_recovery_target(target_text, server, selection)
        yield tables_at(server, pinned, selection), pinned
        return
    vault, target = opened.vault, parse_target_in_vault(opened.vault, target_text)
    with output.progress_bar("loading rows") as bar, ExitStack() as stack:
        plan, tables = retry_with_older_image(
            lambda without: plan_from_vault(vault, target, None, names, without=without),
            lambda planned: stack.enter_context(rebuilt_tables(planned, selection.names, RestoreProgressBar(bar))),
            output.warn,
        )
        bar.stop()
        yield tables, plan


def _pin_recovery_target(text: str, server: ConnectionParams, selection: Selection) -> str:
    """Pins a relative recovery target to a time or a log index, so that every query reads the same state."""
    target = parse_recovery_target(text, now_ms())
    if not (target.newest or target.is_relative or target.before_drop is not None):
        return text
    if not target.is_relative:
        replica_states(server, text, selection)  # makes a replicating server fetch the latest writes and drops
    with AdminClient(server) as client:
        if target.before_drop is not None:
            resolved: RecoveryTargetRow = client.run(system_table("recovery_targets").get(text))
            return f"index:{resolved['log_index']}"
        server_ms = int(1000 * client.run(r.now(), "read the server's time")["epoch_time"])
    return format_time(server_ms) if target.newest else parse_recovery_target(text, server_ms).absolute_text


def _write(
    output: Output,
    writer: RemoteRestore,
    plans: Sequence[TablePlan],
    url: str,
    request: Row,
    commands: list[str] | None,
    ambiguous_keys: Sequence[str] = (),
) -> NoReturn:
    omissions = [text for plan in plans for text in describe_missing_keys(str(plan.name), len(plan.not_there))]
    omissions += ambiguous_keys
    document = {
        "into": url,
        **outcome_fields(omissions, is_preview=True),
        "warnings": output.warnings,
        "tables": [plan.as_plain() for plan in plans],
        **gaps_field([plan.past.gap for plan in plans if plan.past.gap is not None]),
        **({} if commands is None else {"remaining_commands": commands}),
    }
    notes = [*(line for plan in plans for line in format_missing_keys(plan.not_there)), *format_gap_lines(document)]
    if commands:
        notes.append(
            "A restore drops nothing and changes no user. For an exact copy, review these and run them after it:"
        )
        notes += (f"    {command}" for command in commands)
    preview = list(_format_plans(plans, is_preview=True))
    output.warn(*(notice for plan in plans for notice in plan.notices))
    is_refused = not request["replace"] and any(plan.is_destructive for plan in plans)
    if request["dry_run"]:
        needs = ["Changing or deleting rows needs --replace."] if is_refused else []
        output.done([*preview, f"into {url}", *notes, *needs], document)
    if is_refused:
        output.notice(*preview)
        raise ToolFailed(f"Nothing was written: rows in {url} would be changed or deleted.", "--replace allows that.")
    try:
        with output.progress_bar("writing") as bar:
            writer.write(plans, bar, output.warn)
    except KeyboardInterrupt:
        raise ToolFailed("Interrupted.", "Run the same command again to write the rest.") from None
    document |= {**outcome_fields(omissions), "tables": [plan.as_plain() for plan in plans]}
    output.done([*_format_plans(plans, is_preview=False), *notes, *last_line(document)], document)


def _format_plans(plans: Sequence[TablePlan], *, is_preview: bool) -> Iterator[str]:
    verbs = ("would get", "would replace") if is_preview else ("got", "replaced")
    for plan in plans:
        yield _format_plan(plan, "would be " if is_preview else "")
        for verb, functions in zip(verbs, plan.split_functions(), strict=True):
            yield from (f"    {verb} its {name}" for name in function_names(functions))


def _format_plan(plan: TablePlan, auxiliary: str = "") -> str:
    created = f" {auxiliary}created," if plan.is_new else ""
    counts = f"{plural(plan.inserted, 'row')} {auxiliary}inserted, {plan.changed} changed, {plan.deleted} deleted"
    return f"{plan.name}:{created} {counts}"
