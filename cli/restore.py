"""The verb `restore`: to a moment of a vault if there is a `--to`, else from an archive as RethinkDB's tools do.

One rule: what cannot be done is said before anything is written; `--dry-run` says it and stops.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from rewinddb.backup.vaults.recovery_target import format_time, parse_recovery_target
from rewinddb.backup.vaults.replication_gaps import format_gap_lines, gaps_field
from rewinddb.cli.admin_client import AdminClient, wait_for_vault
from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.options import client_options, import_option, pop_connection_params
from rewinddb.cli.output import (
    EXIT_CODES,
    RECOVERY_TARGETS,
    Output,
    RestoreProgressBar,
    VaultArguments,
    format_missing_keys,
    now_ms,
    parse_key,
    parse_target_in_vault,
    split_names,
    vault_options,
)
from rewinddb.cli.vault_listing import size
from rewinddb.dump.driver_client import ServerUnreachable
from rewinddb.dump.progress import ProgressBar, plural
from rewinddb.model.errors import BadSetting
from rewinddb.model.selection import Renames

if TYPE_CHECKING:
    from rewinddb.app.new_cluster.restore_directory import NewCluster
    from rewinddb.backup.recovery.partial_restore import PartialRestorePlan
    from rewinddb.backup.recovery.restore_plan import RestorePlan

FILE: Final = PathArgument(exists=True, dir_okay=False)
AFFIXES: Final = ("db_prefix", "db_suffix", "table_prefix", "table_suffix")


@click.command("restore", cls=SectionedCommand, epilog=EXIT_CODES)
@click.option("--to", "moment", required=True, metavar="MOMENT", help=f"The moment: {RECOVERY_TARGETS}")
@click.option("--data-dir", type=PathArgument(path_type=Path), help="Make this the data folder of a new cluster.")
@vault_options
@click.option("--image", metavar="NAME", help="Begin with this image. [the newest that leads to the moment]")
@click.option(
    "--history", metavar="ID", help="Which history, in a vault that two servers wrote into; `backups` lists them."
)
@import_option
@click.option("--as", "renames", multiple=True, metavar="FROM=TO", help="Under another name: db=db or db.t=db.t.")
@click.option("--db-prefix", default="", metavar="TEXT", help="Put before the names of databases.")
@click.option("--db-suffix", default="", metavar="TEXT", help="Put behind the names of databases.")
@click.option("--table-prefix", default="", metavar="TEXT", help="Put before the names of tables.")
@click.option("--table-suffix", default="", metavar="TEXT", help="Put behind the names of tables.")
@click.option("--key", "keys", multiple=True, metavar="KEY", help="Only this document of the one table; JSON or text.")
@click.option("--replace", is_flag=True, help="Replace tables that exist.")
@click.option("--into", "into_url", metavar="URL", help="Write into this server, such as rethinkdb://admin@db1:28015.")
@click.option("--into-password-file", type=FILE, help="With --into: its first line is the password there.")
@click.option("--into-tls-ca", type=FILE, help="With --into: CA in PEM format; connect there with TLS.")
@click.option("--dry-run", is_flag=True, help="Only say what would be done.")
@client_options
def restore_point_in_time(
    moment: str,
    data_dir: Path | None,
    image: str | None,
    history: str | None,
    wanted: tuple[str, ...],
    renames: tuple[str, ...],
    keys: tuple[str, ...],
    replace: bool,
    into_url: str | None,
    into_password_file: str | None,
    into_tls_ca: str | None,
    dry_run: bool,
    **flags: Any,
) -> None:
    """Bring a moment back: into a new data folder, as a new cluster, or into a running server (-c).

    A running server shows the restored tables once they are complete. With --into, rows that differ are written into
    another server, such as the RethinkDB that this one follows.
    """
    affixes = {name: flags.pop(name) for name in AFFIXES}
    output, vault_given = Output(flags), VaultArguments.pop_from(flags)
    with output.errors():
        if data_dir is not None:
            if wanted or renames or keys or replace or into_url or any(affixes.values()):
                raise BadSetting("--data-dir restores everything; -i, --as, --key and --replace need a server (-c).")
            _restore_into_directory(
                output, vault_given, pop_connection_params(flags), moment, data_dir, image, history, dry_run
            )
            return
        parse_recovery_target(moment, now_ms())  # a time ago counts from the server's time
        asked: dict[str, Any] = {
            "to": moment,
            **split_names(wanted),
            "as": parse_renames(renames),
            **affixes,
            "replace": replace,
            "dry_run": dry_run,
        }
        if into_url is not None:
            if image or history:
                raise BadSetting("--image and --history do not go with --into.")
            from rewinddb.cli.restore_into import RemoteServer, restore_into_remote

            into = RemoteServer(into_url, into_password_file or "", into_tls_ca or "")
            asked["keys"] = [parse_key(key) for key in keys] or None
            restore_into_remote(output, vault_given, into, asked["to"], asked, pop_connection_params(flags))
        if into_password_file or into_tls_ca:
            raise BadSetting("--into-password-file and --into-tls-ca go with --into.")
        asked |= {"image": image} if image else {}
        asked |= {"history": history} if history else {}
        asked |= {"keys": [parse_key(key) for key in keys]} if keys else {}
        restore_in_server(output, vault_given, asked, pop_connection_params(flags))


def parse_renames(texts: tuple[str, ...]) -> dict[str, str]:
    """--as FROM=TO as the field `as` of a row. Raises BadSetting."""
    Renames.parse(texts)
    return dict(text.split("=", 1) for text in texts)


def restore_in_server(output: Output, given: VaultArguments, asked: dict[str, Any], target: Any) -> None:
    """A row of `restores`, followed to its end. A vault given by URL is read by the server too."""
    with AdminClient(target) as client:
        if given.vault is not None:
            asked = {**asked, "vault": given.vault if not given.is_url else given.access().as_plain()}
        row = client.run_job("restores", asked, "restore", output.show_progress)
    for warning in row.get("warnings", ()):
        output.warn(warning)
    if asked["dry_run"]:
        lines = [*row["lines"], *(f"would restore {name}" for name in row["restored"])]
        output.done([*lines, *format_gap_lines(row)], row)
    rate = f"{row['rows'] / max(row['seconds'], 0.001):,.0f} rows/s"
    lines = [
        f"{', '.join(row['restored'])} as of log index {row['log_index']} ({row['moment']})",
        *format_missing_keys(row.get("not_there", ())),
        *row.get("opened", ()),
        *format_gap_lines(row),
        f"{plural(row['rows'], 'row', 'rows')}, {size(row['bytes'])} in {row['seconds']:.2f} seconds, {rate}",
        "restore successful",
    ]
    output.done(lines, row)


def _restore_into_directory(
    output: Output,
    vault_given: VaultArguments,
    target: Any,
    words: str,
    data_dir: Path,
    image: str | None,
    history: str | None,
    dry_run: bool,
) -> None:
    from rewinddb.app.new_cluster.lineage import cluster_location, list_successors
    from rewinddb.app.new_cluster.restore_directory import check_empty, restore_to_directory
    from rewinddb.backup.recovery.gap_report import gaps_at_restore
    from rewinddb.backup.recovery.partial_restore import plan_full_restore
    from rewinddb.backup.recovery.restore_plan import retry_with_older_image

    asked = parse_recovery_target(words, now_ms())
    check_empty(data_dir)
    if vault_given.vault is None:
        raise BadSetting("Say which vault: --vault URL, or --vault NAME for one of a running server's (-c).")
    try:
        vault = vault_given.open(lambda name: wait_for_vault(target, name, asked))
    except ServerUnreachable as error:
        error.hint += " If that server is gone, give the vault's URL: --vault file:///..."
        raise

    def restore_planned(planned: RestorePlan | PartialRestorePlan) -> NewCluster:
        if dry_run:
            output.done([*planned.describe(), f"into the new folder {data_dir}"], planned.as_plain())
        for line in planned.describe():
            output.notice(line)
        with ProgressBar("loading rows", None, output.show_progress) as bar:
            return restore_to_directory(planned, data_dir, RestoreProgressBar(bar), now_ms)

    moment = parse_target_in_vault(vault, words)
    for url in list_successors(vault):
        output.warn(f"This vault ends where its cluster was lost. A cluster that was recovered from it writes to {url}")
    planned, made = retry_with_older_image(
        lambda without: plan_full_restore(vault, moment, image, history, without), restore_planned, output.warn
    )
    rebuilt, base = made.rebuilt, planned.base
    gaps = gaps_field(gaps_at_restore(rebuilt, base.source, base.contents.segments))
    missing = [] if made.not_back is None else list(made.not_back.in_words())
    for line in missing:
        output.warn(line)
    place = cluster_location(vault.url, made.cluster_id)
    databases = rebuilt.catalog.databases_by_uuid
    names = sorted(f"{databases[table.database].name}.{table.name}" for table in rebuilt.catalog.tables.values())
    rate = rebuilt.rows / max(made.seconds, 0.001)
    lines = [
        f"{plural(rebuilt.rows, 'row', 'rows')} in {plural(made.tables, 'table', 'tables')} as of log index "
        f"{rebuilt.log_index} ({format_time(rebuilt.time_ms)}), {rebuilt.entries} entries of the log replayed",
        f"{made.seconds:.2f} seconds, {rate:,.0f} rows/s; new cluster {made.cluster_id}",
        *([f"Back: {', '.join(names)}"] if missing else []),
        *format_gap_lines(gaps),
        f"Start it with: rewinddb serve --data-dir {data_dir}",
        "It has no vault yet. To go on with backups beside the old ones: "
        f"rewinddb vault add {'main' if vault_given.is_url else vault_given.vault} {place}{vault_given.as_flags()}",
        "restore successful",
    ]
    document = {
        "state": "successful",
        "data_dir": str(made.data_dir),
        "cluster_id": made.cluster_id,
        "log_index": rebuilt.log_index,
        "time": format_time(rebuilt.time_ms),
        "tables": made.tables,
        "restored": names,
        "not_restored": [] if made.not_back is None else list(made.not_back.tables),
        "warnings": missing,
        "next_vault": place,
        "rows": rebuilt.rows,
        "log_entries": rebuilt.entries,
        "seconds": round(made.seconds, 3),
        **gaps,
        "plan": planned.as_plain(),
    }
    output.done(lines, document)


class RestoreDispatcher(click.Command):
    """Runs one of two commands. Without an argument it explains both."""

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        from rewinddb.cli.dump import restore as restore_archive

        if extra.get("resilient_parsing"):  # a shell completes the flags of both
            both = {flag.name: flag for flag in (*restore_archive.params, *restore_point_in_time.params)}
            return click.Command("restore", params=list(both.values())).make_context(info_name, args, parent, **extra)
        if any(arg in ("-h", "--help") for arg in args):
            return super().make_context(info_name, ["--help"], parent, **extra)
        given = {arg.partition("=")[0] for arg in args if arg.startswith("--")}
        archives = {name for parameter in restore_archive.params for name in parameter.opts}
        of_moments = {name for parameter in restore_point_in_time.params for name in parameter.opts} - archives
        chosen = restore_point_in_time if given & of_moments else restore_archive
        return chosen.make_context(info_name, args, parent, **extra)

    def get_help(self, ctx: click.Context) -> str:
        from rewinddb.cli.dump import restore as restore_archive

        parts = []
        for command, usage in ((restore_point_in_time, " --to MOMENT"), (restore_archive, "")):
            with click.Context(command, info_name=f"{ctx.info_name}{usage}", parent=ctx.parent) as sub:
                parts.append(command.get_help(sub))
        return "\n\n".join(parts)


restore = RestoreDispatcher("restore", help="Bring back a moment of a vault (--to), or load an archive (FILE).")
