"""`branches`: a row for each branch of this server. Inserting one makes it, deleting it drops it.

The table is ours and not RethinkDB's, so it can be used, but is not listed. One rule: it is `admin`'s alone, since a
branch shows all rows of all tables.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from typing import Any, Final, TypeVar

from twisted.internet.defer import Deferred, ensureDeferred
from twisted.python.failure import Failure

from rewinddb.backup.service.untyped_rows import refuse, time_at
from rewinddb.branches.branch import Branch
from rewinddb.branches.initialization import has_passwords
from rewinddb.branches.record import BranchRequest
from rewinddb.branches.request import BRANCHES, EXPIRES, lifetime_ms, parse_request
from rewinddb.branches.service import BranchService
from rewinddb.model.errors import ReqlOpFailedError, RewindError
from rewinddb.reql.env import Env
from rewinddb.reql.responses import DoneCallback, Interrupted
from rewinddb.server.system_tables import Row, RowChange, SystemTable

T = TypeVar("T")

CREATING: Final = "being made"
RESET: Final = "reset"


def branches_table(
    branches: BranchService, now_ms: Callable[[], int], keep_ms: int, has_own_data: bool = True
) -> SystemTable:
    """keep_ms: how long a branch is kept that does not say. has_own_data: drivers are not passed on to others."""

    def rows(env: Env, form: str) -> Iterator[Row]:
        made = {branch.record.name: _row(branch) for branch in branches}
        for request in branches.creating:
            made.setdefault(request.name, {"name": request.name, "state": CREATING, **_request_fields(request)})
        yield from made.values()

    def write(change: RowChange) -> Row | None:
        if change.new is None:
            if change.old is not None:
                _wait(change, ensureDeferred(branches.drop(change.key)))
            return None
        if change.old is not None:
            return _creation_row(_wait(change, ensureDeferred(_update(change, branches, now_ms()))))
        if not has_own_data and not change.env.data.catalog.tables:
            raise refuse(
                "This server passes drivers on to others (`driver.upstream`), and has none of their data. With "
                "`rewinddb follow` it keeps a live copy, of which it can make branches."
            )
        need_password = has_passwords(change.env.data.catalog)
        asked = parse_request(change.key, change.new, now_ms(), keep_ms, need_password)
        making = ensureDeferred(branches.create(asked.request))
        try:
            branch = _wait(change, making)
        except Interrupted:  # then nobody knows of it
            making.addCallback(lambda made: None if made is None else ensureDeferred(branches.drop(change.key)))
            raise
        return _creation_row(branch) | ({"password": asked.password} if asked.password else {})

    return SystemTable(BRANCHES, rows, write=write, key="name", admin_only=True, is_audited=True)


def _update(change: RowChange, branches: BranchService, now_ms: int) -> Coroutine[Any, Any, Branch]:
    old, new = change.old or {}, change.new or {}
    changed = {name for name in {*old, *new} if old.get(name) != new.get(name)}
    if changed == {EXPIRES}:
        return branches.keep(change.key, lifetime_ms(new[EXPIRES], now_ms))
    if changed != {RESET} or new[RESET] is not True:
        raise refuse(f"Of a branch, only `{EXPIRES}` can be changed. `update({{{RESET}: true}})` makes it anew.")
    return branches.reset(change.key)


def _wait(change: RowChange, work: Deferred[T]) -> T:
    """What comes of it; it goes on if the query is interrupted. Raises ReqlOpFailedError."""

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


def _creation_row(branch: Branch) -> Row:
    """The row for who has made the branch."""
    details = {"prepared": branch.prepared, "disabled_write_hooks": branch.disabled_hooks}
    return _row(branch) | {name: value for name, value in details.items() if value}


def _request_fields(request: BranchRequest) -> Row:
    return {
        "at": request.at or None,
        "from": request.source or None,
        "allow": list(request.allow),
        "read_only": request.read_only,
    }


def _row(branch: Branch) -> Row:
    record = branch.record
    return {
        "name": record.name,
        "port": record.port,
        "state": branch.state,
        "pid": None if branch.process is None else branch.process.pid,
        "used": branch.is_used,
        **_request_fields(record.request),
        "log_index": record.log_index,
        "moment": time_at(record.moment_ms),
        "made": time_at(record.made_ms),
        "expires": time_at(record.ends_ms) if record.ends_ms else None,
        "own_bytes": branch.size.own,
        "shared_bytes": branch.size.shared,
    }
