"""The system table `branches`. Inserting a row creates a branch, and deleting it drops the branch.

Only `admin` may use it, because a branch exposes all tables. It is not a RethinkDB table, so it is not listed.
"""

from collections.abc import Coroutine, Iterator
from typing import Any, Final

from msgspec import UNSET, Struct, UnsetType
from twisted.internet.defer import Deferred, ensureDeferred
from twisted.python.failure import Failure

from rewinddb.branches.accounts import branch_password
from rewinddb.branches.branch import Branch
from rewinddb.branches.initialization import has_passwords
from rewinddb.branches.prepare.statements import StatementReport
from rewinddb.branches.record import BranchRequest
from rewinddb.branches.request import BRANCHES, EXPIRES, lifetime_ms, parse_request
from rewinddb.branches.service import BranchService
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import ReqlOpFailedError, RewindError
from rewinddb.model.users import USERS
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.reql.context.responses import DoneCallback, Interrupted
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.system_tables import Row, RowChange, SystemTable
from rewinddb.server.system_tables.row_parser import refuse
from rewinddb.server.system_tables.table import PerMember

CREATING: Final = "being made"
RESET: Final = "reset"


class BranchRow(Struct, frozen=True, kw_only=True, rename={"source": "from"}):
    """A row of `rethinkdb.branches`. The fields from `port` on are unset while the branch is being created.

    Attributes:
        server: the member that has the branch.
        also_on: the other members that have a branch of this name, if any.
        own_password: whether the server's passwords were replaced.
        password, passwords, prepared: only in the response to the query that creates or resets the branch.
    """

    name: str
    server: str
    also_on: list[str] | UnsetType = UNSET
    state: str
    at: str | None
    source: str | None
    allow: list[str]
    read_only: bool
    own_password: bool
    port: int | UnsetType = UNSET
    pid: int | UnsetType | None = UNSET
    used: bool | UnsetType = UNSET
    login_refused: bool | UnsetType = UNSET
    log_index: int | UnsetType = UNSET
    moment: Timestamp | UnsetType = UNSET
    made: Timestamp | UnsetType = UNSET
    expires: Timestamp | UnsetType | None = UNSET
    own_bytes: int | UnsetType = UNSET
    shared_bytes: int | UnsetType = UNSET
    password: str | UnsetType = UNSET
    passwords: dict[str, str] | UnsetType = UNSET
    prepared: list[StatementReport] | UnsetType = UNSET


def branches_table(branches: BranchService, context: ServerContext) -> SystemTable:
    now_ms, keep_ms = context.log_time.now_ms, context.settings.branches.keep_ms
    is_proxy = bool(context.settings.driver.upstream.servers)

    def own_server(identifier_format: str) -> str:
        return context.system_tables.own(context.machine.catalog).identifier(identifier_format)

    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        server = own_server(identifier_format)
        made = {branch.record.name: _row(branch, server) for branch in branches}
        for request in branches.creating:
            made.setdefault(request.name, _requested_row(request, server, CREATING))
        yield from map(to_datum, made.values())

    def write(change: RowChange) -> Row | None:
        server = own_server(change.identifier_format)
        if change.new is None:
            if change.old is not None:
                _wait(change, ensureDeferred(branches.drop(change.key)))
            return None
        if change.old is not None:
            return _creation_row(
                _wait(change, ensureDeferred(_update(change, branches, now_ms()))), server, change.env.rows.catalog
            )
        if is_proxy and not change.env.rows.catalog.tables:
            raise refuse(
                "This server is a proxy (`driver.upstream`) and has no data to branch from. "
                "Replicate the data with `rewinddb replicate` first."
            )
        need_password = has_passwords(change.env.rows.catalog)
        parsed = parse_request(change.key, change.new, now_ms(), keep_ms, need_password)
        creation = ensureDeferred(branches.create(parsed.request))
        try:
            branch = _wait(change, creation)
        except Interrupted:  # the client never learns of the branch, so drop it
            creation.addCallback(lambda made: None if made is None else ensureDeferred(branches.drop(change.key)))
            raise
        return _creation_row(branch, server, change.env.rows.catalog, parsed.password)

    per_member = PerMember(merge=_note_namesake, names_server=True, parent_key=_source_name)
    return SystemTable(
        BRANCHES,
        rows,
        write=write,
        key="name",
        admin_only=True,
        is_audited=True,
        has_secrets=True,
        per_member=per_member,
    )


def _note_namesake(shown: Row, hidden: Row) -> Row:
    return {**shown, "also_on": [*shown.get("also_on", ()), hidden["server"]]}


def _source_name(row: Row) -> str:
    source = row.get("from")
    return source if isinstance(source, str) else ""


def _update(change: RowChange, branches: BranchService, now_ms: int) -> Coroutine[Any, Any, Branch]:
    old, new = change.old or {}, change.new or {}
    changed = {name for name in {*old, *new} if old.get(name) != new.get(name)}
    if changed == {EXPIRES}:
        return branches.keep(change.key, lifetime_ms(new[EXPIRES], now_ms))
    if changed - {EXPIRES} != {RESET} or new[RESET] is not True:
        raise refuse(f"Only `{EXPIRES}` of a branch can be changed. `update({{{RESET}: true}})` resets it.")
    return branches.reset(change.key, lifetime_ms(new.get(EXPIRES), now_ms) if EXPIRES in changed else None)


def _wait[T](change: RowChange, work: Deferred[T]) -> T:
    """Waits for `work`, which continues if the query is interrupted. Raises ReqlOpFailedError."""

    def begin(done: DoneCallback) -> None:
        def over(outcome: Any) -> Any:
            if isinstance(outcome, Failure):
                done(outcome.value)
                return None
            done(None, outcome)
            return outcome

        work.addBoth(over)

    try:
        outcome: T = change.env.fibers.wait_for(begin)
    except RewindError as error:
        raise ReqlOpFailedError(str(error)) from error
    return outcome


def _creation_row(branch: Branch, server: str, catalog: Catalog, password: str | None = None) -> Row:
    """Returns the row with the details that only the creating query gets."""
    credential, users = branch.record.request.credential, USERS.all(catalog)
    names = [name for name, user in users.items() if user.has_password and name != ADMIN]
    row = replace(
        _row(branch, server),
        password=password or UNSET,
        passwords={name: branch_password(credential, name) for name in names} if credential and names else UNSET,
        prepared=branch.prepared or UNSET,
    )
    return dict(to_datum(row))


def _requested_row(request: BranchRequest, server: str, state: str) -> BranchRow:
    return BranchRow(
        name=request.name,
        server=server,
        state=state,
        at=request.at or None,
        source=request.source or None,
        allow=list(request.allow),
        read_only=request.read_only,
        own_password=request.credential is not None,
    )


def _row(branch: Branch, server: str) -> BranchRow:
    record = branch.record
    return replace(
        _requested_row(record.request, server, branch.state),
        port=record.port,
        pid=None if branch.process is None else branch.process.pid,
        used=branch.is_used,
        login_refused=branch.has_refused_login or UNSET,
        log_index=record.log_index,
        moment=Timestamp.at(record.moment_ms),
        made=Timestamp.at(record.made_ms),
        expires=Timestamp.at(record.ends_ms) if record.ends_ms else None,
        own_bytes=branch.size.own,
        shared_bytes=branch.size.shared,
    )
