"""`rewinddb restore --to MOMENT --into rethinkdb://...`: writes a moment into another server.

One rule: what would be lost there is counted first, and only --replace lets it go.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from rewinddb.backup.recovery.restore_plan import plan_from_vault
from rewinddb.backup.service.restore.request import rename_tables
from rewinddb.backup.vaults.recovery_target import format_time, parse_recovery_target
from rewinddb.backup.vaults.replication_gaps import format_gap_lines, gaps_field
from rewinddb.cli.admin_client import wait_for_vault
from rewinddb.cli.output import (
    Output,
    RestoreProgressBar,
    VaultArguments,
    format_missing_keys,
    now_ms,
    parse_target_in_vault,
)
from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession, r
from rewinddb.dump.progress import ProgressBar, plural
from rewinddb.migration.replication.worker.connect import find_reachable_server
from rewinddb.migration.restore_into.restore import RemoteRestore, TablePlan
from rewinddb.migration.restore_into.target_tables import TableAtTarget, tables_at
from rewinddb.migration.restore_into.vault_tables import rebuilt_tables
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.selection import Selection


@dataclass(frozen=True, slots=True)
class RemoteServer:
    """What --into and the flags beside it say."""

    url: str
    password_file: str
    tls_ca_file: str


def restore_into_remote(
    output: Output,
    given: VaultArguments,
    into: RemoteServer,
    moment: str,
    asked: dict[str, Any],
    server: ConnectionParams,
) -> None:
    """asked: databases, tables, as, the affixes, keys, replace, dry_run, as a row of `restores` has them."""
    wanted = [*asked["databases"], *asked["tables"]]
    keys = None if asked["keys"] is None else [primary_key_bytes(key) for key in asked["keys"]]
    if keys is not None and (len(asked["tables"]) != 1 or asked["databases"]):
        raise BadSetting("--key is of one table: name it with -i DB.TABLE.")
    target = find_reachable_server(into.url, into.password_file, into.tls_ca_file)
    with _open_past_tables(output, given, moment, wanted, server) as tables:
        if not tables:
            raise ToolFailed("There were no tables at that moment.")
        rows = [{"db": past.name.database, "table": past.name.table} for past in tables]
        names = [renamed.name for renamed in rename_tables(asked, rows)]
        work = RemoteRestore(target, list(zip(tables, names, strict=True)), keys)
        try:
            _write(output, work, into, tables, asked)
        finally:
            work.close()


@contextmanager
def _open_past_tables(
    output: Output, given: VaultArguments, moment: str, wanted: Sequence[str], server: ConnectionParams
) -> Iterator[list[TableAtTarget]]:
    """The tables of the moment, from the vault that was named, or else as the server knows them."""
    selection = Selection.parse(wanted)
    if given.vault is None:
        yield tables_at(server, _pin_recovery_target(moment, server), selection)
        return
    asked = parse_recovery_target(moment, now_ms())
    vault = given.open(lambda name: wait_for_vault(server, name, asked))
    planned = plan_from_vault(vault, parse_target_in_vault(vault, moment), wanted=wanted)
    bar = ProgressBar("loading rows", None, output.show_progress)
    with bar, rebuilt_tables(planned, selection.wanted, RestoreProgressBar(bar)) as tables:
        bar.__exit__(None, None, None)
        yield tables


def _pin_recovery_target(moment: str, server: ConnectionParams) -> str:
    """Pins a relative recovery target to a time or a log index, so that every query reads the same state."""
    meant = parse_recovery_target(moment, now_ms())
    if not (meant.newest or meant.is_relative or meant.before_drop is not None):
        return moment
    session = DriverSession(server)
    try:
        if meant.before_drop is not None:
            resolved = session.run("", r.db("rethinkdb").table("recovery_targets").get(moment))
            return f"index:{resolved['log_index']}"
        server_ms = int(1000 * session.run("ask for the time", r.now(), **RAW_FORMATS)["epoch_time"])
        return format_time(server_ms) if meant.newest else parse_recovery_target(moment, server_ms).absolute_text
    finally:
        session.close()


def _write(
    output: Output, work: RemoteRestore, into: RemoteServer, tables: Sequence[TableAtTarget], asked: dict[str, Any]
) -> None:
    with ProgressBar("comparing", None, output.show_progress) as bar:
        plans = work.survey(bar)
    document = {
        "into": into.url,
        "state": "planned",
        "tables": [plan.as_plain() for plan in plans],
        **gaps_field([past.gap for past in tables if past.gap is not None]),
    }
    notes = [*(line for plan in plans for line in _missing(plan)), *format_gap_lines(document)]
    if asked["dry_run"]:
        output.done([*(_format_plan(plan, "would be ") for plan in plans), *notes], document)
    if not asked["replace"] and any(plan.is_destructive for plan in plans):
        for plan in plans:
            output.notice(_format_plan(plan, "would be "))
        raise ToolFailed(
            f"Nothing was written: rows in {into.url} would be changed or deleted.", "--replace does that."
        )
    try:
        with ProgressBar("writing", None, output.show_progress) as bar:
            work.write(plans, bar, output.warn)
    except KeyboardInterrupt:
        raise ToolFailed("Interrupted.", "The same command goes on with what is left.") from None
    output.done(
        [*(_format_plan(plan, "") for plan in plans), *notes, "restore successful"], {**document, "state": "successful"}
    )


def _format_plan(plan: TablePlan, mood: str) -> str:
    made = f" {mood}made," if plan.is_new else ""
    counts = f"{plural(plan.inserted, 'row', 'rows')} {mood}inserted, {plan.changed} changed, {plan.deleted} deleted"
    return f"{plan.name}:{made} {counts}"


def _missing(plan: TablePlan) -> list[str]:
    return list(format_missing_keys(plan.not_there))
