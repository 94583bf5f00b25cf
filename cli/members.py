"""`rewinddb status` and `rewinddb member`: cluster health and membership.

Any member can be contacted, because the commands use the system tables `members` and `invitations`. The leader carries
out a change before the command returns.
"""

import secrets
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

import click

from rewinddb.cli.admin_client import AdminClient, system_table
from rewinddb.cli.click_classes import FiniteFloatRange, SectionedCommand, SectionedGroup
from rewinddb.cli.options import client_options, pop_connection_params
from rewinddb.cli.output import EXIT_FAILED, EXIT_OK, Output, format_table, terminal_width
from rewinddb.cli.status_reading import read_status, read_table
from rewinddb.cli.stored_rows import format_held_history, format_kept_tables, kept_tables
from rewinddb.cli.suggested_commands import complete_commands
from rewinddb.cli.system_tables import MEMBERS
from rewinddb.cli.wrapping import wrap_prose
from rewinddb.model.errors import ToolFailed
from rewinddb.model.text.formatting import format_size, format_time
from rewinddb.model.text.suggestions import did_you_mean
from rewinddb.server.cluster.health_labels import DAMAGED, PROBLEMS

if TYPE_CHECKING:
    from rewinddb.cli.rows import IssueRow, MemberRow, ProcessRow, Timestamp, VaultRow

MAX_CLOCK_SKEW_MS: Final = 5000
MAX_ISSUES_PER_TYPE: Final = 5
TRANSFER_TIMEOUT_S: Final = 10.0
POLL_INTERVAL_S: Final = 0.1
COLUMNS: Final = ("ID", "NAME", "ADDRESS", "ROLE", "HEALTH", "LOG", "APPLIED", "LAG", "STALL", "FREE", "VERSION")
OPTIONAL_COLUMNS: Final = ("APPLIED", "VERSION", "STALL")  # omitted in this order on a narrow terminal
SINGLE_SERVER_COLUMNS: Final = ("ID", "NAME", "ADDRESS", "ROLE", "HEALTH", "FREE", "VERSION")
PROCESS_COLUMNS: Final = ("PROCESS", "PID", "CONNECTIONS", "APPLIED", "MEMORY")


@contextmanager
def _connect(flags: dict[str, Any]) -> Iterator[tuple[Output, AdminClient]]:
    output = Output(flags, json_indent=2)
    with output.errors(name_options=False), AdminClient(pop_connection_params(flags)) as client:
        yield output, client


@click.command(cls=SectionedCommand)
@client_options
def status(**flags: Any) -> None:
    """Show the cluster's members with their roles, health and lag, and the current issues.

    The exit code is 1 if the cluster has a problem or a critical issue. Warnings do not affect it.
    """
    output = Output(flags, json_indent=2)
    with output.errors(name_options=False):
        found = read_status(pop_connection_params(flags))
    members, issues, processes, restorable = found.members, found.issues, found.processes, found.restorable
    has_leader = found.has_leader
    if all(row["kind"] == "server" for row in processes):
        processes = []
    problems = list(cluster_problems(members, found.contacted, has_leader=has_leader))
    warnings = [*found.unknown, *(() if found.vaults is None else vault_warnings(found.vaults))]
    document = {
        "members": members,
        "processes": processes,
        "problems": problems,
        "has_leader": has_leader,
        "issues": issues,
        "restorable": restorable,
        "warnings": warnings,
    }
    lines = format_members(members, terminal_width())
    if processes:
        lines += ["", *format_table(PROCESS_COLUMNS, map(_process_cells, processes))]
    notes = [row["description"] for row in restorable if "." not in row["id"]]  # the other rows are for single tables
    notes += [*format_kept_tables(kept_tables(members)), *format_held_history(members), *format_storage(members)]
    described = {issue["description"] for issue in issues or ()}
    notes += [f"Warning: {warning}" for warning in warnings if warning not in described]
    lines += wrap_prose([*notes, *problems], terminal_width())
    is_healthy = not problems and not any(issue["critical"] for issue in issues or ())
    output.done([*lines, *format_issues(issues)], document, EXIT_OK if is_healthy else EXIT_FAILED)


def format_storage(members: Sequence[MemberRow]) -> Iterator[str]:
    """Describes the last checks, by the member that is furthest behind, and repaired damage."""

    def oldest(*times: Timestamp | None) -> str:
        seconds = min(one["epoch_time"] if one else 0 for one in times)
        return format_time(1000 * seconds) if seconds else "none yet"

    if known := [row for row in members if "storage" in row]:
        scrub, comparison = (oldest(*(row["storage"][name] for row in known)) for name in ("scrubbed", "compared"))
        compared = f" Last comparison of the members: {comparison}." if members[1:] else ""
        yield f"Last complete check of the stored data: {scrub}.{compared}"
    for row in known:
        if (finding := row["storage"]["finding"]) and row["health"] != DAMAGED:
            yield f"{_label(row)} found damage in {finding['file']} at {oldest(finding['time'])}. It is repaired."


def vault_warnings(vaults: Sequence[VaultRow]) -> Iterator[str]:
    """Warns of each vault that does not last, and unless one is known to be off the data's disk."""
    yield from filter(None, (vault["storage_warning"] for vault in vaults))
    for vault in vaults:
        if problem := vault.get("restore_problem"):
            yield f"A restore from the vault {vault['name']} may fail: {problem}. See `rewinddb backups`."
    if vaults and not any(vault["state"] == "ok" and not vault["storage_warning"] for vault in vaults):
        yield "No vault protects the present data. See `rewinddb vault list`."
    if any(vault["storage"] in ("local", "remote") for vault in vaults):
        return
    remedy = "Add a vault elsewhere with `rewinddb vault add`."
    if not vaults:
        yield f"There is no vault, so the history is only on the same disk as the data. {remedy}"
    for vault in vaults:
        if vault["storage_warning"]:
            continue
        if vault["storage"]:
            yield f"The vault {vault['name']} is on the same disk as the data, and would be lost with it. {remedy}"
        else:
            yield f"It is unknown whether the vault {vault['name']} is on the same disk as the data."


def format_issues(issues: Sequence[IssueRow] | None) -> Iterator[str]:
    """Formats the rows of `current_issues`, critical ones first. None means that they could not be read."""
    if issues is None:
        yield "Issues are not shown: this user may not read the table `current_issues`."
        return
    groups: dict[tuple[str, str], list[str]] = {}
    for issue in sorted(issues, key=lambda issue: (not issue["critical"], issue["type"])):
        group = "Critical" if issue["critical"] else "Warning", issue["type"]
        groups.setdefault(group, []).append(complete_commands(" ".join(issue["description"].split())))
    for (severity, issue_type), texts in groups.items():
        yield from (f"{severity}: {text}" for text in texts[:MAX_ISSUES_PER_TYPE])
        if len(texts) > MAX_ISSUES_PER_TYPE:
            yield f"{severity}: {len(texts) - MAX_ISSUES_PER_TYPE} more of type {issue_type}; --json shows all."


def cluster_problems(members: Sequence[MemberRow], contacted: MemberRow | None, *, has_leader: bool) -> Iterator[str]:
    """Describes each problem. `contacted` is the row of the server that the command is connected to."""
    quorum = members[0].get("quorum") if members else None
    is_lost = quorum is not None and quorum.get("state") == "lost"
    if not has_leader:
        cause = "a majority of the voters is unreachable" if is_lost else "an election is in progress"
        yield f"There is no leader: {cause}." if quorum else "There is no leader."
        if contacted is not None and "leader_heard_ms_ago" in contacted:
            age_s = contacted["leader_heard_ms_ago"] / 1000
            yield f"{_label(contacted)} last heard from a leader {age_s:.1f} s ago; its data may be that stale."
        if is_lost:
            yield (
                "If the others are permanently lost, first compare LOG with the vault's last entry, since a recovery "
                "from the vault may lose less (docs/disaster-recovery.md). Otherwise restart a survivor with "
                "`rewinddb serve --as-new-cluster`."
            )
    for row in members:
        if row["health"] in PROBLEMS:
            heard = (
                f", last heard at {format_time(1000 * row['last_heard']['epoch_time'])}" if "last_heard" in row else ""
            )
            yield f"{_label(row)}: {row['health']}{heard}."
        ahead_ms = row.get("clock_ahead_ms", 0)
        if has_leader and abs(ahead_ms) > MAX_CLOCK_SKEW_MS:
            yield (
                f"{_label(row)}: its clock is {abs(ahead_ms) / 1000:.0f} s {'ahead of' if ahead_ms > 0 else 'behind'} "
                "the leader's. `r.now()` and the timestamps used for recovery come from the leader's clock."
            )
    if has_leader and quorum and not quorum["spare"] and quorum["reachable"] < quorum["voters"]:
        outcome = "writes are about to stop" if is_lost else "if one more fails, writes stop"
        yield f"{quorum['reachable']} of {quorum['voters']} voters are reachable: {outcome}."


def _label(member: MemberRow) -> str:
    return f"Member {member['id']} ({member['name']})"


def format_members(members: Sequence[MemberRow], width: int | None = None) -> list[str]:
    """Formats the members as a table, without OPTIONAL_COLUMNS where it would be wider than `width`."""
    rows = [dict(zip(COLUMNS, _member_cells(member), strict=True)) for member in members]
    relevant = SINGLE_SERVER_COLUMNS if len(members) == 1 else COLUMNS  # the others serve to compare members
    for count in range(len(OPTIONAL_COLUMNS) + 1):
        columns = [name for name in relevant if name not in OPTIONAL_COLUMNS[:count]]
        lines = format_table(columns, ([row[name] for name in columns] for row in rows))
        if width is None or max(map(len, lines)) <= width:
            break
    return lines


def _member_cells(row: MemberRow) -> tuple[str, ...]:
    log = row["log"] or {}
    role = "leader" if row["is_leader"] else row["role"]
    if row["role"] == "learner" and row["wanted"] == "voter":
        role = "learner (promoting)"
    health = row["health"]
    if "snapshot" in row:
        health = f"snapshot {row['snapshot']['sent_bytes'] * 100 // max(1, row['snapshot']['bytes'])} %"
    return (
        str(row["id"]),
        row["name"],
        row["address"],
        role,
        health,
        str(log.get("last", "-")),
        str(log.get("applied", "-")),
        "-" if row["lag_entries"] is None else str(row["lag_entries"]),
        f"{row['longest_stall_ms']:.0f} ms" if "longest_stall_ms" in row else "-",
        format_size(row["free_disk_bytes"]) if "free_disk_bytes" in row else "-",
        row["version"],
    )


def _process_cells(row: ProcessRow) -> tuple[str, ...]:
    return (
        f"{row['server']}, {row['kind']}",
        str(row["pid"]),
        str(row["connections"]) if row["is_ready"] else "starting",
        str(row["log_position"]),
        format_size(row["memory_bytes"]),
    )


@click.group(cls=SectionedGroup)
def member() -> None:
    """Change the membership of a running cluster."""


@member.command("list")
@client_options
def list_members(**flags: Any) -> None:
    """List the members."""
    with _connect({**flags, "quiet": False}) as (output, client):  # the list is all that the command does
        members = read_table(client, MEMBERS)
        output.done(format_members(members, terminal_width()), members)


@member.command()
@click.option(
    "--hours", type=FiniteFloatRange(0, min_open=True), default=24.0, help="How long the token is valid. [24]"
)
@click.option("--learner", is_flag=True, help="The new member replicates the data but does not vote until promoted.")
@client_options
def invite(hours: float, learner: bool, **flags: Any) -> None:
    """Print a token with which one new server can join (`rewinddb serve --join TOKEN`)."""
    from rewinddb.server.cluster.join_protocol import SECRET_BYTES, Invitation, encode_token, invitation_key

    with _connect(flags) as (output, client):
        members = read_table(client, MEMBERS)
        if not members:
            raise ToolFailed("The server has not registered its address yet; try again shortly.")
        secret, invitation_id = secrets.token_bytes(SECRET_BYTES), secrets.token_hex(8)
        row = {"id": invitation_id, "key": invitation_key(secret).hex(), "hours": hours, "learner": learner}
        client.write_once("create an invitation", system_table("invitations").insert(row))
    addresses = tuple(row["address"] for row in sorted(members, key=lambda row: not row["is_leader"]))
    token = encode_token(Invitation(addresses, members[0]["cluster_id"], invitation_id, secret))
    if not output.as_json:
        click.echo(token)  # even with --quiet
    validity = "1 hour" if hours == 1 else f"{hours:g} hours"
    output.notice("")
    output.notice(f"The token works once; keep it secret until then. On the new server, within {validity}:")
    output.notice("")
    output.notice("    rewinddb serve --data-dir EMPTY_DIRECTORY --join TOKEN")
    output.done([], {"token": token, "addresses": addresses, "hours": hours, "learner": learner})


@member.command()
@click.argument("name", metavar="MEMBER")
@client_options
def promote(name: str, **flags: Any) -> None:
    """Make a learner a voter once it has caught up. MEMBER is an ID or a name."""
    with _connect(flags) as (output, client):
        row = _find_member(read_table(client, MEMBERS), name)
        query = system_table(MEMBERS).get(row["id"]).update({"wanted": "voter"})
        client.write_once(f"promote member {row['id']}", query)
        output.done([f"{_label(row)} is a voter."], {"promoted": row["id"]})


@member.command()
@click.argument("name", metavar="MEMBER")
@client_options
def remove(name: str, **flags: Any) -> None:
    """Remove a member, running or lost. It can rejoin only as a new member, with an empty data directory."""
    with _connect(flags) as (output, client):
        row = _find_member(read_table(client, MEMBERS), name)
        client.write_once(f"remove member {row['id']}", system_table(MEMBERS).get(row["id"]).delete())
        output.done([f"{_label(row)} was removed from the cluster."], {"removed": row["id"]})


@member.command("transfer-leadership")
@click.argument("name", metavar="[MEMBER]", required=False)
@client_options
def transfer_leadership(name: str | None, **flags: Any) -> None:
    """Transfer leadership to MEMBER, or to the voter with the longest log."""
    with _connect(flags) as (output, client):
        members = read_table(client, MEMBERS)
        successor = _best_successor(members) if name is None else _find_member(members, name)
        member_id = successor["id"]
        query = system_table(MEMBERS).get(member_id).update({"is_leader": True})
        client.write_once(f"transfer leadership to member {member_id}", query)
        deadline_s = time.monotonic() + TRANSFER_TIMEOUT_S
        while not any(
            row["is_leader"] and row["id"] == member_id for row in read_table(client, MEMBERS, outdated=True)
        ):
            if time.monotonic() >= deadline_s:
                raise ToolFailed(f"Member {member_id} is not the leader yet; see `rewinddb status`.")
            time.sleep(POLL_INTERVAL_S)
        output.done([f"{_label(successor)} is the leader."], {"leads": member_id})


def _best_successor(members: Sequence[MemberRow]) -> MemberRow:
    eligible = [row for row in members if row["role"] == "voter" and not row["is_leader"] and row["health"] == "ok"]
    if not eligible:
        raise ToolFailed("No other member can become the leader now: there is no other healthy voter.")
    return max(eligible, key=lambda row: row.get("acknowledged", 0))


def _find_member(members: Sequence[MemberRow], id_or_name: str) -> MemberRow:
    matches = [row for row in members if id_or_name in (str(row["id"]), row["name"])]
    if len(matches) != 1:
        known = ", ".join(f"{row['id']} ({row['name']})" for row in members)
        hint = did_you_mean(id_or_name, (row["name"] for row in members))
        raise ToolFailed(f"There is no member {id_or_name!r}; the members are {known}.", hint)
    return matches[0]
