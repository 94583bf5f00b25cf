"""`rewinddb restore --to MOMENT --into rethinkdb://...`: writes a moment into another server.

One rule: what would be lost there is counted first, and only --replace lets it go.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from rewinddb.backup.driver_link import RAW_FORMATS, Session, Target, r
from rewinddb.backup.following.reaching import reached
from rewinddb.backup.past.restore_plan import plan_from
from rewinddb.backup.progress import Bar, plural
from rewinddb.backup.selection import Selection
from rewinddb.backup.vaults.copy_gaps import in_words, noted
from rewinddb.backup.vaults.timeline import format_time, parse_moment
from rewinddb.backup.write_back.moment_tables import PastTable, tables_at
from rewinddb.backup.write_back.writing import TablePlan, WriteBack
from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.keys import primary_key_bytes
from rewinddb.server.backups.restores.request import targets_of
from rewinddb.server.backups.vault_tables import tables_in
from rewinddb.server.commands.output import Output, VaultFlags, WorkBar, moment_in, not_there, now_ms
from rewinddb.server.commands.server_jobs import vault_with


@dataclass(frozen=True, slots=True)
class Into:
    """What --into and the flags beside it say."""

    url: str
    password_file: str
    tls_ca_file: str


def write_back(
    output: Output, given: VaultFlags, into: Into, moment: str, asked: dict[str, Any], server: Target
) -> None:
    """asked: databases, tables, as, the affixes, keys, replace, dry_run, as a row of `restores` has them."""
    wanted = [*asked["databases"], *asked["tables"]]
    keys = None if asked["keys"] is None else [primary_key_bytes(key) for key in asked["keys"]]
    if keys is not None and (len(asked["tables"]) != 1 or asked["databases"]):
        raise BadSetting("--key is of one table: name it with -i DB.TABLE.")
    target = reached(into.url, into.password_file, into.tls_ca_file)
    with _past(output, given, moment, wanted, server) as tables:
        if not tables:
            raise ToolFailed("There were no tables at that moment.")
        rows = [{"db": past.name.database, "table": past.name.table} for past in tables]
        names = [renamed.name for renamed in targets_of(asked, rows)]
        work = WriteBack(target, list(zip(tables, names, strict=True)), keys)
        try:
            _write(output, work, into, tables, asked)
        finally:
            work.close()


@contextmanager
def _past(
    output: Output, given: VaultFlags, moment: str, wanted: Sequence[str], server: Target
) -> Iterator[list[PastTable]]:
    """The tables of the moment, from the vault that was named, or else as the server knows them."""
    selection = Selection.parse(wanted)
    if given.vault is None:
        yield tables_at(server, _fixed(moment, server), selection)
        return
    asked = parse_moment(moment, now_ms())
    vault = given.open(lambda name: vault_with(server, name, asked))
    planned = plan_from(vault, moment_in(vault, moment), wanted=wanted)
    bar = Bar("loading rows", None, output.shows_bar)
    with bar, tables_in(planned, selection.wanted, WorkBar(bar)) as tables:
        bar.__exit__(None, None, None)
        yield tables


def _fixed(moment: str, server: Target) -> str:
    """Pins a relative recovery target to a time or a log index, so that every query reads the same state."""
    meant = parse_moment(moment, now_ms())
    if not (meant.newest or meant.is_ago or meant.before_drop is not None):
        return moment
    session = Session(server)
    try:
        if meant.before_drop is not None:
            resolved = session.run("", r.db("rethinkdb").table("recovery_targets").get(moment))
            return f"index:{resolved['log_index']}"
        server_ms = int(1000 * session.run("ask for the time", r.now(), **RAW_FORMATS)["epoch_time"])
        return format_time(server_ms) if meant.newest else parse_moment(moment, server_ms).lasting
    finally:
        session.close()


def _write(output: Output, work: WriteBack, into: Into, tables: Sequence[PastTable], asked: dict[str, Any]) -> None:
    with Bar("comparing", None, output.shows_bar) as bar:
        plans = work.survey(bar)
    document = {
        "into": into.url,
        "state": "planned",
        "tables": [plan.as_plain() for plan in plans],
        **noted([past.gap for past in tables if past.gap is not None]),
    }
    notes = [*(line for plan in plans for line in _missing(plan)), *in_words(document)]
    if asked["dry_run"]:
        output.done([*(_line(plan, "would be ") for plan in plans), *notes], document)
    if not asked["replace"] and any(plan.takes_away for plan in plans):
        for plan in plans:
            output.say(_line(plan, "would be "))
        raise ToolFailed(
            f"Nothing was written: rows in {into.url} would be changed or deleted.", "--replace does that."
        )
    try:
        with Bar("writing", None, output.shows_bar) as bar:
            work.write(plans, bar, output.warn)
    except KeyboardInterrupt:
        raise ToolFailed("Interrupted.", "The same command goes on with what is left.") from None
    output.done(
        [*(_line(plan, "") for plan in plans), *notes, "restore successful"], {**document, "state": "successful"}
    )


def _line(plan: TablePlan, mood: str) -> str:
    made = f" {mood}made," if plan.is_new else ""
    counts = f"{plural(plan.inserted, 'row', 'rows')} {mood}inserted, {plan.changed} changed, {plan.deleted} deleted"
    return f"{plan.name}:{made} {counts}"


def _missing(plan: TablePlan) -> list[str]:
    return list(not_there(plan.not_there))
