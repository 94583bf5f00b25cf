"""`rewinddb status` and `rewinddb member ...`: the cluster from the command line.

One rule: they talk to any server over the driver port, as anybody could through the tables `rethinkdb.members` and
`rethinkdb.invitations`; what changes something is carried out by the leader before the command ends.
"""

from __future__ import annotations

import json
import secrets
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import click

from rewinddb.cli.click_classes import SectionedCommand, SectionedGroup
from rewinddb.cli.options import client_options, pop_connection_params
from rewinddb.model.errors import ToolFailed
from rewinddb.model.escaping import escape_line
from rewinddb.model.suggestions import did_you_mean
from rewinddb.server.cluster.health import DISK_LOW, UNREACHABLE

Row = dict[str, Any]
Command = Callable[..., Any]

UNHEALTHY: Final = (UNREACHABLE, DISK_LOW)
MAX_CLOCK_SKEW_MS: Final = 5000  # a clock that is further off is told of
MAX_ISSUES_PER_TYPE: Final = 5  # alarms of one type that are shown
TRANSFER_TIMEOUT_S: Final = 10.0
POLL_INTERVAL_S: Final = 0.1


class ClusterClient:
    """A connection for one command. Raises ToolFailed."""

    def __init__(self, flags: dict[str, Any]) -> None:
        from rewinddb.dump.driver_client import DriverSession

        self.quiet = flags.pop("quiet")
        self.as_json = flags.pop("as_json")
        flags.pop("debug")
        self._session = DriverSession(pop_connection_params(flags))

    @property
    def server_id(self) -> str:
        """Of the server that is asked."""
        return str(self._session.connection.server()["id"])

    def rows(self, table: str, **options: str) -> list[Row]:
        """All rows of one of our system tables. options: `read_mode`."""
        from rewinddb.dump.driver_client import r

        query = r.db("rethinkdb").table(table, **options).order_by("id")
        found: list[Row] = list(self._session.run(f"read the table {table}", query, time_format="raw"))
        return found

    def rows_if_any(self, table: str, options: Mapping[str, str]) -> list[Row]:
        """As `rows`; none if the user may not read them or an older server has no such table."""
        from rethinkdb.errors import ReqlRuntimeError

        try:
            return self.rows(table, **options)
        except ToolFailed as error:
            if isinstance(error.__cause__, ReqlRuntimeError):
                return []
            raise

    def processes(self, options: Mapping[str, str]) -> list[Row]:
        """The rows of `processes`, if there are readers."""
        rows = self.rows_if_any("processes", options)
        return rows if any(row["kind"] != "server" for row in rows) else []

    def issues(self, options: Mapping[str, str]) -> list[Row] | None:
        """The rows of `current_issues`; None if the user may not read them."""
        from rethinkdb.errors import ReqlPermissionError

        try:
            return self.rows("current_issues", **options)
        except ToolFailed as error:
            if isinstance(error.__cause__, ReqlPermissionError):
                return None
            raise

    def write(self, what: str, query: Any) -> Row:
        """A write that is done once; raises ToolFailed with the server's reason."""
        from rethinkdb.errors import ReqlError

        try:
            answer: Row = query.run(self._session.connection, time_format="raw")
        except ReqlError as error:
            raise ToolFailed(f"{what}: {error.message}") from error
        if answer.get("errors"):
            raise ToolFailed(f"{what}: {answer['first_error']}")
        return answer

    def say(self, value: Any, *lines: str) -> None:
        """The outcome: a JSON document, or lines for people."""
        if self.as_json:
            click.echo(json.dumps(value, indent=2))
        elif not self.quiet:
            for line in lines:
                click.echo(escape_line(line))


@click.command(cls=SectionedCommand)
@client_options
def status(**flags: Any) -> None:
    """Show the cluster: members, roles, log positions, lag, health, alarms; exit code 1 if something is wrong.

    Warnings alone do not fail; critical alarms do.
    """
    asking = ClusterClient(flags)
    local = asking.rows("members", read_mode="outdated")
    has_leader = any(row["is_leader"] for row in local)
    rows = asking.rows("members") if has_leader else local
    asked = next((row for row in local if row["server_id"] == asking.server_id), None)
    problems = list(_cluster_problems(rows, has_leader, asked))
    options = {} if has_leader else {"read_mode": "outdated"}
    issues, processes = asking.issues(options), asking.processes(options)
    restorable = asking.rows_if_any("restorable", options)
    document = {
        "members": rows,
        "processes": processes,
        "problems": problems,
        "has_leader": has_leader,
        "issues": issues,
        "restorable": restorable,
    }
    lines = [*_format_members(rows, _terminal_width()), *_format_processes(processes)]
    lines += [row["description"] for row in restorable if "." not in row["id"]]  # else it is a table's
    asking.say(document, *lines, *problems, *_format_issues(issues))
    sys.exit(1 if problems or any(issue["critical"] for issue in issues or ()) else 0)


def _format_issues(issues: Sequence[Row] | None) -> Iterator[str]:
    """The rows of `current_issues` as a line each, critical ones first."""
    if issues is None:
        yield "Alarms are not shown: this user may not read the table `current_issues`."
        return
    kinds: dict[tuple[str, str], list[str]] = {}
    for issue in sorted(issues, key=lambda issue: (not issue["critical"], issue["type"])):
        kind = "Critical" if issue["critical"] else "Warning", issue["type"]
        kinds.setdefault(kind, []).append(" ".join(issue["description"].split()))
    for (severity, name), texts in kinds.items():
        yield from (f"{severity}: {text}" for text in texts[:MAX_ISSUES_PER_TYPE])
        if len(texts) > MAX_ISSUES_PER_TYPE:
            yield f"{severity}: {len(texts) - MAX_ISSUES_PER_TYPE} more of type {name}; --json shows all."


def _cluster_problems(rows: Sequence[Row], has_leader: bool, asked: Row | None) -> Iterator[str]:
    """What is wrong, in sentences. asked: the row of the server that was asked."""
    if not has_leader:
        yield "No member leads: a majority of the voters cannot be reached, or an election is under way."
        if asked is not None and "leader_heard_ms_ago" in asked:
            age = asked["leader_heard_ms_ago"] / 1000
            yield f"Member {asked['id']} ({asked['name']}) heard of a leader {age:.1f} s ago: so old are its answers."
        voters = [row for row in rows if row["role"] == "voter"]
        if 2 * sum(row["health"] == UNREACHABLE for row in voters) >= len(voters):
            yield "If they are lost for good, start one that is left with `rewinddb serve --as-new-cluster`."
    for row in rows:
        if row["health"] in UNHEALTHY:
            yield f"Member {row['id']} ({row['name']}): {row['health']}."
        ahead_ms = row.get("clock_ahead_ms", 0)
        if has_leader and abs(ahead_ms) > MAX_CLOCK_SKEW_MS:
            side = "ahead of" if ahead_ms > 0 else "behind"
            yield (
                f"Member {row['id']} ({row['name']}): its clock is {abs(ahead_ms) / 1000:.0f} s {side} the leader's. "
                "The time of `r.now()`, and of entries for restores, is that of whoever leads."
            )
    voters = [row for row in rows if row["role"] == "voter"]
    alive = sum(row["health"] != UNREACHABLE for row in voters)
    if voters and has_leader and len(voters) > 1 and alive <= len(voters) // 2 + 1 and alive < len(voters):
        yield f"{alive} of {len(voters)} voters are there: if one more is lost, nothing can be written."


COLUMNS: Final = ("ID", "NAME", "ADDRESS", "ROLE", "HEALTH", "LOG", "APPLIED", "LAG", "STALL", "FREE", "VERSION")
OPTIONAL_COLUMNS: Final = ("APPLIED", "VERSION", "STALL")


def _format_members(rows: Sequence[Row], width: int | None = None) -> Iterator[str]:
    """A line for each member. width: of the terminal; columns that few need are left out where it is narrow."""
    lines = [COLUMNS, *(tuple(map(escape_line, _member_cells(row))) for row in rows)]
    for name in OPTIONAL_COLUMNS:
        if width is not None and max(map(len, aligned(lines))) > width:
            at = lines[0].index(name)
            lines = [line[:at] + line[at + 1 :] for line in lines]
    yield from aligned(lines)


PROCESS_COLUMNS: Final = ("PROCESS", "PID", "CONNECTIONS", "APPLIED", "MEMORY")


def _format_processes(rows: Sequence[Row]) -> Iterator[str]:
    """A line for each process of servers with readers, behind an empty one."""
    if rows:
        yield ""
        yield from aligned([PROCESS_COLUMNS, *map(_process_cells, rows)])


def _process_cells(row: Row) -> tuple[str, ...]:
    return (
        escape_line(f"{row['server']}, {row['kind']}"),
        str(row["pid"]),
        str(row["connections"]) if row["is_ready"] else "starting",
        str(row["log_position"]),
        f"{row['memory_bytes'] >> 20} MiB",
    )


def _terminal_width() -> int | None:
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def aligned(lines: Sequence[tuple[str, ...]]) -> Iterator[str]:
    """Lines of cells, in columns."""
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for line in lines:
        yield "  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip()


def _member_cells(row: Row) -> tuple[str, ...]:
    log: Mapping[str, Any] = row["log"] or {}
    role = "leader" if row["is_leader"] else row["role"]
    if row["role"] == "learner" and row["wanted"] == "voter":
        role = "learner, to vote"
    health = row["health"]
    if "snapshot" in row:
        sent, size = row["snapshot"]["sent_bytes"], row["snapshot"]["bytes"]
        health = f"snapshot {sent * 100 // max(1, size)} %"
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
        f"{row['free_disk_bytes'] / (1 << 30):.1f} GiB" if "free_disk_bytes" in row else "-",
        row["version"],
    )


@click.group(cls=SectionedGroup)
def member() -> None:
    """Change who belongs to the cluster, while it runs."""


@member.command("list")
@client_options
def list_(**flags: Any) -> None:
    """List the members."""
    asking = ClusterClient(flags)
    rows = asking.rows("members")
    if asking.as_json:
        asking.say(rows)
    else:
        click.echo("\n".join(_format_members(rows, _terminal_width())))


def invitation_options(command: Command) -> Command:
    """What an invitation is for."""
    hours = click.option(
        "--hours", type=click.FloatRange(0, min_open=True), default=24.0, help="For how long the token is valid. [24]"
    )
    learner = click.option("--learner", is_flag=True, help="The new member only copies; it never votes by itself.")
    return hours(learner(command))


def _invite(**flags: Any) -> None:
    from rewinddb.dump.driver_client import r
    from rewinddb.server.cluster.join_protocol import SECRET_BYTES, Invitation, encode_token, invitation_key

    hours, learner = flags.pop("hours"), flags.pop("learner")
    asking = ClusterClient(flags)
    members = asking.rows("members")
    if not members:
        raise ToolFailed("The server has not told its address yet; try again in a moment.")
    secret, invitation_id = secrets.token_bytes(SECRET_BYTES), secrets.token_hex(8)
    row = {"id": invitation_id, "key": invitation_key(secret).hex(), "hours": hours, "learner": learner}
    asking.write("make an invitation", r.db("rethinkdb").table("invitations").insert(row))
    addresses = tuple(row["address"] for row in sorted(members, key=lambda row: not row["is_leader"]))
    token = encode_token(Invitation(addresses, members[0]["cluster_id"], invitation_id, secret))
    asking.say(
        {"token": token, "addresses": addresses, "hours": hours, "learner": learner},
    )
    if not asking.as_json:
        click.echo(token)  # also with --quiet: it is what was asked for
    if not asking.as_json and not asking.quiet:
        click.echo(
            f"\nOn the new server, within {hours:g} hour{'' if hours == 1 else 's'} "
            "(the token works once, and is a secret until then):\n\n"
            "    rewinddb serve --data-dir EMPTY_FOLDER --join TOKEN",
            err=True,
        )


@member.command()
@invitation_options
@client_options
def invite(**flags: Any) -> None:
    """Print a token with which one new server may join (`rewinddb serve --join TOKEN`)."""
    _invite(**flags)


@member.command()
@invitation_options
@client_options
def add(**flags: Any) -> None:
    """The same as `invite`: a server is added when it joins with the token."""
    _invite(**flags)


@member.command()
@click.argument("which", metavar="MEMBER")
@client_options
def promote(which: str, **flags: Any) -> None:
    """Let a learner vote, as soon as it has caught up. MEMBER: an id or a name."""
    from rewinddb.dump.driver_client import r

    asking = ClusterClient(flags)
    row = _find_member(asking.rows("members"), which)
    asking.write(
        f"promote member {row['id']}", r.db("rethinkdb").table("members").get(row["id"]).update({"wanted": "voter"})
    )
    asking.say({"promoted": row["id"]}, f"Member {row['id']} ({row['name']}) votes.")


@member.command()
@click.argument("which", metavar="MEMBER")
@client_options
def remove(which: str, **flags: Any) -> None:
    """Remove a member, running or lost. It can only come back as a new one, with an empty folder."""
    from rewinddb.dump.driver_client import r

    asking = ClusterClient(flags)
    row = _find_member(asking.rows("members"), which)
    asking.write(f"remove member {row['id']}", r.db("rethinkdb").table("members").get(row["id"]).delete())
    asking.say({"removed": row["id"]}, f"Member {row['id']} ({row['name']}) does not belong to the cluster any more.")


@member.command("transfer-leadership")
@click.argument("which", metavar="[MEMBER]", required=False)
@client_options
def transfer_leadership(which: str | None, **flags: Any) -> None:
    """Have another member lead: MEMBER, or the voter whose log is longest."""
    from rewinddb.dump.driver_client import r

    asking = ClusterClient(flags)
    rows = asking.rows("members")
    if which is not None:
        row = _find_member(rows, which)
    else:
        fit = [row for row in rows if row["role"] == "voter" and not row["is_leader"] and row["health"] == "ok"]
        if not fit:
            raise ToolFailed("No other member can lead now.")
        row = max(fit, key=lambda row: row.get("acknowledged", 0))
    asking.write(
        f"let member {row['id']} lead", r.db("rethinkdb").table("members").get(row["id"]).update({"is_leader": True})
    )
    until = time.monotonic() + TRANSFER_TIMEOUT_S
    while not any(now["is_leader"] and now["id"] == row["id"] for now in asking.rows("members", read_mode="outdated")):
        if time.monotonic() >= until:
            raise ToolFailed(f"Member {row['id']} does not lead yet; `rewinddb status` shows who does.")
        time.sleep(POLL_INTERVAL_S)
    asking.say({"leads": row["id"]}, f"Member {row['id']} ({row['name']}) leads.")


def _find_member(rows: Sequence[Row], which: str) -> Row:
    """The member of that id or name. Raises ToolFailed."""
    found = [row for row in rows if str(row["id"]) == which or row["name"] == which]
    if len(found) != 1:
        known = ", ".join(f"{row['id']} ({row['name']})" for row in rows)
        near = did_you_mean(which, (row["name"] for row in rows))
        raise ToolFailed(f"There is no member {which!r}; there are {known}.", near)
    return found[0]
