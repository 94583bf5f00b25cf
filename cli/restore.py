"""`rewinddb restore` and `rewinddb undrop`: point-in-time recovery.

Without --to, `restore` loads a dump archive or RethinkDB's data directories instead (see `dump`). A restore is planned
and checked before anything is written; --dry-run stops there.
"""

import json
import shlex
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from rewinddb.backup.vaults.format.vault import DamagedLabel, Label
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.planning.replication_gaps import format_gap_lines, gaps_field
from rewinddb.cli.admin_client import AdminClient, Row, without_none
from rewinddb.cli.click_classes import ANY_TABLE, DROPPED_TABLE, PathArgument, SectionedCommand
from rewinddb.cli.dump import restore as restore_archive
from rewinddb.cli.local_times import (
    TARGET,
)
from rewinddb.cli.options import (
    RECOVERY_TARGETS,
    client_options,
    import_option,
    pop_connection_params,
    rename_option,
    same_server,
    table_argument,
    where_option,
)
from rewinddb.cli.output import (
    EXIT_CODES,
    Output,
    RestoreProgressBar,
    format_disk_estimate,
    format_left_rows,
    format_missing_keys,
    format_rate,
    last_line,
    outcome_fields,
    warnings_of,
)
from rewinddb.cli.system_tables import RESTORES
from rewinddb.cli.typed_keys import resolve_keys
from rewinddb.cli.vault_arguments import (
    OpenedVault,
    VaultArguments,
    image_option,
    now_ms,
    parse_target_in_vault,
    vault_options,
)
from rewinddb.cli.writes import list_drops
from rewinddb.dump.driver_client import ConnectionParams, ServerUnreachable
from rewinddb.model.errors import BadSetting
from rewinddb.model.repair_selection import RepairSelection
from rewinddb.model.selection import Renames, Selection, parse_name
from rewinddb.model.table_definition import paused_notices
from rewinddb.model.text.formatting import format_size, format_time, plural
from rewinddb.model.values.keys import primary_key_bytes

if TYPE_CHECKING:
    from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
    from rewinddb.backup.recovery.restore.partial_restore import PartialRestorePlan
    from rewinddb.backup.recovery.restore.restore_directory import NewCluster
    from rewinddb.cli.rows import RestoreJob, TablePreview

FILE: Final = PathArgument(exists=True, dir_okay=False)
MAX_LISTED_KEYS: Final = 10
LOST_TABLES: Final = "Some tables are in no backup of this vault. `rewinddb restore --table` can add them from another."
AFFIXES: Final = ("db_prefix", "db_suffix", "table_prefix", "table_suffix")


@click.command("restore", cls=SectionedCommand, epilog=EXIT_CODES)
@click.option("--to", required=True, type=TARGET, metavar="TARGET", help=f"Recovery target: {RECOVERY_TARGETS}")
@click.option("--data-dir", type=PathArgument(path_type=Path), help="Restore into this directory, as a new cluster.")
@vault_options
@image_option
@click.option(
    "--history", metavar="ID", help="The history to use in a vault that two servers wrote to; `backups` lists them."
)
@import_option(kind=ANY_TABLE)
@rename_option
@click.option("--db-prefix", default="", metavar="TEXT", help="Prefix for database names.")
@click.option("--db-suffix", default="", metavar="TEXT", help="Suffix for database names.")
@click.option("--table-prefix", default="", metavar="TEXT", help="Prefix for table names.")
@click.option("--table-suffix", default="", metavar="TEXT", help="Suffix for table names.")
@click.option("--key", "keys", multiple=True, metavar="KEY", help="Only this document of one table; JSON or a string.")
@where_option
@click.option("--replace", is_flag=True, help="Replace existing tables.")
@click.option("--into", "into_url", metavar="URL", help="Write into this server, such as rethinkdb://admin@db1:28015.")
@click.option(
    "--since",
    type=TARGET,
    metavar="TARGET",
    help="With --into: only writes after this, to rows that are unchanged there.",
)
@click.option("--into-password-file", type=FILE, help="With --into: file whose first line is the password.")
@click.option("--into-tls-ca", type=FILE, help="With --into: connect with TLS, and trust the CA in this PEM file.")
@click.option("--dry-run", is_flag=True, help="Only show what would be done.")
@client_options
def restore_point_in_time(
    to: str, data_dir: Path | None, image: str | None, history: str | None, into_url: str | None, **flags: Any
) -> None:
    """Restore a past state into a running server (-c), or into a data directory as a new cluster.

    A running server shows the restored tables once they are complete. With --into, the rows that differ are written to
    another server, such as the RethinkDB cluster that this one replicates. A proxy of that cluster does so by itself.
    """
    output, vault_args = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        server = pop_connection_params(flags)
        if flags["since"] is not None and into_url is None:
            raise BadSetting("--since needs --into.")
        if data_dir is not None:
            if into_url or any(flags[name] for name in ("selected", "renames", "keys", "where", "replace", *AFFIXES)):
                raise BadSetting(
                    "--data-dir restores everything; --table, --as, --key, --where and --replace need a server (-c)."
                )
            _restore_into_directory(
                output, vault_args, server, to, data_dir, image=image, history=history, dry_run=flags["dry_run"]
            )
        parse_recovery_target(to, now_ms())  # only to validate it: a relative time counts from the server's clock
        selection = RepairSelection.from_arguments(tables=flags["selected"], where=flags["where"])
        request = {
            "to": to,
            **selection.as_fields(has_databases=True),
            "as": _parse_renames(flags["renames"], flags["selected"]),
            **{name: flags[name] for name in (*AFFIXES, "replace", "dry_run")},
        }
        if into_url is not None:
            if image or history or flags["where"]:
                raise BadSetting("--image, --history and --where cannot be combined with --into.")
            from rewinddb.cli.restore_into import RemoteServer, rescue_into_remote, restore_into_remote

            remote = RemoteServer(into_url, flags["into_password_file"] or "", flags["into_tls_ca"] or "")
            if flags["since"] is not None:
                if flags["replace"] or flags["keys"]:
                    raise BadSetting(
                        "--since cannot be combined with --replace or --key: it overwrites no row that has changed."
                    )
                parse_recovery_target(flags["since"], now_ms())
                rescue_into_remote(output, vault_args, server, request, remote, flags["since"])
            restore_into_remote(output, vault_args, server, request, remote, flags["keys"])
        if flags["into_password_file"] or flags["into_tls_ca"]:
            raise BadSetting("--into-password-file and --into-tls-ca need --into.")
        request |= without_none({"image": image or None, "history": history or None})
        _restore_into_server(output, vault_args, server, request, typed_keys=flags["keys"])


@click.command("undrop", cls=SectionedCommand, epilog=EXIT_CODES)
@table_argument("name", "DB[.TABLE]", kind=DROPPED_TABLE)
@click.option("--list", "only_list", is_flag=True, help="List the drops of this name, and restore nothing.")
@click.option("--drop", type=click.IntRange(1), metavar="INDEX", help="Which drop, as --list shows it. [the latest]")
@rename_option
@click.option("--replace", is_flag=True, help="Replace the table or database that has its name now.")
@click.option("--dry-run", is_flag=True, help="Only show what would be done.")
@vault_options
@client_options
def undrop(name: str, only_list: bool, drop: int | None, renames: tuple[str, ...], **flags: Any) -> None:
    """Restore a dropped table or database as it was just before the drop."""
    output, vault_args = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        dropped, server = parse_name(name), pop_connection_params(flags)
        if only_list:
            if drop is not None or renames or flags["replace"] or vault_args.vault is not None:
                raise BadSetting("--list cannot be combined with --drop, --as, --replace or --vault.")
            list_drops(output, server, dropped)
        request = {"replace": flags["replace"], "dry_run": flags["dry_run"], "as": _parse_renames(renames, [name])}
        notices = []
        if drop is None:
            listing = same_server("undrop", dropped, "--list")
            notices.append(f"Using the newest drop of {dropped}. `{listing}` shows all.")
            if flags["replace"]:
                notices.append("What this replaces counts as dropped too, so repeating the command switches back.")
            request["undrop"] = name
        else:
            request |= {"to": f"before-drop:{dropped}@{drop}", "database" if dropped.table is None else "table": name}
        _restore_into_server(output, vault_args, server, request, notices)


def _parse_renames(texts: Sequence[str], selected: Sequence[str]) -> dict[str, str]:
    """Converts the --as options to a job's `as` field. Raises BadSetting."""
    return Renames.parse(texts, Selection.parse(selected)).resolve(()).as_texts()


def _restore_into_server(
    output: Output,
    vault_args: VaultArguments,
    server: ConnectionParams,
    request: Row,
    notices: Sequence[str] = (),
    typed_keys: Sequence[str] = (),
) -> NoReturn:
    """Runs a job in the system table `restores`. The server reads the vault, even one given by URL.

    The `notices` are printed only if the job succeeds.
    """
    if vault_args.vault is not None:
        request = {**request, "vault": vault_args.access().as_plain() if vault_args.is_url else vault_args.vault}
    with AdminClient(server) as client:

        def existed(keys: Sequence[Any]) -> list[bool]:
            preview = {**request, "keys": list(keys), "dry_run": True}
            missing = client.run_job(RESTORES, preview, "keys", quiet=output.quiet).get("not_there", ())
            encoded = set(map(primary_key_bytes, missing))
            return [primary_key_bytes(key) not in encoded for key in keys]

        resolved = resolve_keys(typed_keys, "the table at the recovery target", existed)
        if typed_keys:
            request = {**request, "keys": resolved.keys}
        row = resolved.added_to(client.run_job(RESTORES, request, "restore", quiet=output.quiet))
    output.notice(*notices)
    output.warn(*warnings_of(row, request.get("where", ())))
    if request["dry_run"]:
        previews = [line for effect in row["effects"] for line in _format_preview(effect, request.get("keys"))]
        notes = [*format_missing_keys(row.get("not_there", ())), *format_gap_lines(row)]
        method, left = _format_method(row, "would be"), format_left_rows(row)
        output.done([*row["lines"], *previews, *method, *left, *notes, *format_disk_estimate(row)], row)
    assert row["seconds"] is not None  # it has finished
    rate = format_rate(row["rows"], row["seconds"])
    lines = [
        f"{', '.join(row['restored'])} as of log index {row['log_index']} ({row['moment']})",
        *([f"into the cluster {row['into']}"] if "into" in row else []),
        *format_missing_keys(row.get("not_there", ())),
        *format_gap_lines(row),
        *_format_method(row, "were"),
        *format_left_rows(row),
        f"{plural(row['rows'], 'row')}, {format_size(row['bytes'])} in {row['seconds']:.2f} seconds, {rate}",
        *([f"To reverse this: {same_server('undo', row['query'])}"] if "query" in row else []),
        *last_line(row),
    ]
    output.done(lines, row)


def _format_method(row: RestoreJob, verb: str) -> list[str]:
    """Says which tables a restore takes from the server's storage, and which it copies from the history."""
    revived, unchanged = row.get("revived", []), row.get("unchanged", [])
    if (row.get("rewritten") and len(unchanged) < len(row["effects"])) or "where" in row:
        written = (one for one in row["effects"] if one["table"] in row["restored"] or one["table"] not in unchanged)
        counts = [
            f"    {one['table']}: {one['inserted']} inserted, {one['changed']} changed, {one['deleted']} deleted"
            for one in written
        ]
        return (
            [f"Only the rows that differ {verb} written."]
            if row["dry_run"]
            else ["Only the rows that differ were written:", *counts]
        )
    if not revived and not unchanged:
        is_undrop = row["to"].startswith("before-drop:") and "into" not in row
        return [f"The rows {verb} copied from the history."] if is_undrop else []
    reasons = (revived, "the server has kept them"), (unchanged, "they have not changed since the target")
    sentences = [f"No rows of {', '.join(names)} {verb} copied, because {why}." for names, why in reasons if names]
    if len(revived) + len(unchanged) < len(row["restored"]):
        sentences.append(f"Those of the other tables {verb} copied from the history.")
    return [" ".join(sentences)]


def _format_preview(effect: TablePreview, keys: list[Any] | None) -> list[str]:
    """Describes what a restore would do to one table."""
    subject = effect["table"]
    if keys is not None:
        listed = ", ".join(json.dumps(key, ensure_ascii=False) for key in keys[:MAX_LISTED_KEYS])
        more = ", ..." if len(keys) > MAX_LISTED_KEYS else ""
        subject = f"{'key' if len(keys) == 1 else 'keys'} {listed}{more} of {subject}"
    inserted, changed, deleted = plural(effect["inserted"], "row"), effect["changed"], effect["deleted"]
    return [f"would restore {subject}", f"    {inserted} would be inserted, {changed} changed, {deleted} deleted"]


def _restore_into_directory(
    output: Output,
    vault_args: VaultArguments,
    server: ConnectionParams,
    target_text: str,
    data_dir: Path,
    *,
    image: str | None,
    history: str | None,
    dry_run: bool,
) -> NoReturn:
    """Restores in this process. `server` is contacted only to look up a vault that is given by name."""
    from rewinddb.backup.recovery.reading.restore_plan import retry_with_older_image
    from rewinddb.backup.recovery.restore.partial_restore import plan_full_restore
    from rewinddb.backup.recovery.restore.restore_directory import (
        check_destination,
        check_space,
        restore_to_directory,
        without_kept_rows,
    )

    parse_recovery_target(target_text, now_ms())  # only to validate it
    check_destination(data_dir)
    try:
        opened = vault_args.open_for(target_text, server, image)
    except ServerUnreachable as error:
        error.hint += " If that server is lost, give the vault's URL: --vault file:///..."
        raise
    if opened is None:
        raise BadSetting("--data-dir needs a vault: --vault URL, or --vault NAME for one of a running server's (-c).")
    vault, label = opened.vault, None
    with suppress(DamagedLabel):  # which opening the vault has reported
        label = vault.label()

    def run_restore(planned: RestorePlan | PartialRestorePlan) -> NewCluster:
        if dry_run:
            check_space(data_dir, without_kept_rows(planned).stored_bytes)
            output.done([*planned.describe(), f"into the new directory {data_dir}"], planned.as_plain())
        output.notice(*planned.describe())
        with output.progress_bar("loading rows") as bar:
            return restore_to_directory(planned, data_dir, RestoreProgressBar(bar), now_ms)

    target = parse_target_in_vault(vault, target_text)
    planned, cluster = retry_with_older_image(
        partial(plan_full_restore, vault, target, image, history), run_restore, output.warn
    )
    _report_new_cluster(output, opened, label, data_dir, planned, cluster)


def _report_new_cluster(
    output: Output,
    opened: OpenedVault,
    label: Label | None,
    data_dir: Path,
    planned: RestorePlan | PartialRestorePlan,
    cluster: NewCluster,
) -> NoReturn:
    from rewinddb.backup.recovery.restore.gap_report import gaps_at_restore
    from rewinddb.backup.vaults.planning.successors import cluster_location
    from rewinddb.cli.backup_steps import steps_to_continue_backups

    state, built, base = cluster.rebuilt, cluster.indexes, planned.base
    gaps = gaps_field(gaps_at_restore(state, base.source))
    missing = cluster.missing_data
    warnings = [] if missing is None else list(missing.in_words())
    outcome = outcome_fields([LOST_TABLES] if missing and (missing.tables or missing.others) else [])
    output.warn(*warnings, *built.warnings, *paused_notices(state.catalog))
    next_vault = cluster_location(opened.vault.url, cluster.cluster_id)
    steps = steps_to_continue_backups(state.catalog, opened.access, label, cluster.cluster_id)
    indexes = f"{plural(built.count, 'index', 'indexes')} built in {built.seconds:.2f} seconds"
    names = sorted(map(state.catalog.name_of, state.catalog.tables.values()))
    lines = [
        f"{plural(state.rows, 'row')} in {plural(cluster.tables, 'table')} as of log index {state.log_index} "
        f"({format_time(state.time_ms)}), {plural(state.entries, 'log entry', 'log entries')} replayed",
        f"{cluster.seconds:.2f} seconds, {format_rate(state.rows, cluster.seconds)}; new cluster {cluster.cluster_id}",
        *([f"{indexes}, {built.reused} from stored entries" if built.reused else indexes] if built.count else []),
        *([f"Restored: {', '.join(names)}"] if warnings else []),
        *format_gap_lines(gaps),
        f"Start it with: rewinddb serve --data-dir {shlex.quote(str(data_dir))}",
        "It has no vault yet. To continue backups next to the old ones, then run:",
        *(f"    {step}" for step in steps),
        f"It is a copy, so its own backups are restored with --vault {shlex.quote(next_vault)}",
        "To replace a lost server, start one with --bootstrap-vault instead. That keeps its vaults and schedules.",
        *last_line(outcome),
    ]
    document = {
        **outcome,
        "data_dir": str(cluster.data_dir),
        "cluster_id": cluster.cluster_id,
        "log_index": state.log_index,
        "time": format_time(state.time_ms),
        "tables": cluster.tables,
        "restored": names,
        "not_restored": [] if missing is None else list(missing.tables),
        "warnings": [*warnings, *built.warnings, *opened.notes],
        "next_vault": next_vault,
        "rows": state.rows,
        "log_entries": state.entries,
        "indexes": built.count,
        "indexes_reused": built.reused,
        "index_seconds": round(built.seconds, 3),
        "seconds": round(cluster.seconds, 3),
        **gaps,
        "plan": planned.as_plain(),
    }
    output.done(lines, document)


ARCHIVE_EQUIVALENTS: Final = {
    "--replace": "--force",
    **{f"--{name.replace('_', '-')}": "--as OLD=NEW" for name in AFFIXES},
    "--into": "-c HOST:PORT",
}


class RestoreDispatcher(click.Command):
    """Chooses between point-in-time recovery and loading an archive, by the options given. Its help shows both."""

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        if extra.get("resilient_parsing"):  # shell completion offers the options of both
            both = {option.name: option for option in (*restore_archive.params, *restore_point_in_time.params)}
            return click.Command("restore", params=list(both.values())).make_context(info_name, args, parent, **extra)
        if any(arg in ("-h", "--help") for arg in args):
            return super().make_context(info_name, ["--help"], parent, **extra)
        given = {arg.partition("=")[0] for arg in args if arg.startswith("--")}
        recovery_only = _option_names(restore_point_in_time) - _option_names(restore_archive)
        command = restore_point_in_time if given & recovery_only else restore_archive
        if "--to" not in given and (misplaced := sorted(given & recovery_only)):
            equivalent = ARCHIVE_EQUIVALENTS.get(misplaced[0])
            raise click.UsageError(
                f"{misplaced[0]} is an option of a point-in-time restore, which needs --to TARGET, as in --to latest. "
                f"To load an archive, {f'use {equivalent} instead' if equivalent else 'leave it out'}."
            )
        return command.make_context(info_name, args, parent, **extra)

    def get_help(self, ctx: click.Context) -> str:
        pages = []
        for command, usage in ((restore_point_in_time, " --to TARGET"), (restore_archive, "")):
            with click.Context(command, info_name=f"{ctx.info_name}{usage}", parent=ctx.parent) as context:
                pages.append(command.get_help(context))
        return "\n\n".join(pages)


def _option_names(command: click.Command) -> set[str]:
    return {name for parameter in command.params for name in parameter.opts}


restore = RestoreDispatcher("restore", help="Restore a past state (--to), or load a dump or RethinkDB's files.")
