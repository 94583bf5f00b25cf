"""What `current_issues` says of branches.

One rule: each alarm names what to do.
"""

from __future__ import annotations

from collections.abc import Iterator

from rewinddb.branches.branch import FAILED, PORT_TAKEN
from rewinddb.branches.record import LOG_FILE
from rewinddb.branches.service import BranchService
from rewinddb.model.issue import Issue


def branch_issues(branches: BranchService) -> Iterator[Issue]:
    """The alarms that there are now."""
    for branch in branches:
        record, own_mb = branch.record, branch.size.own // 1_000_000
        name, info = record.name, {"branch": record.name, "port": record.port}
        if branch.size.is_mostly_unshared:
            text = (
                f"Branch {name} takes {own_mb} MB of the disk for itself, as much as a copy, since it shares few files "
                f"with the server any more. `rewinddb branch drop {name}` frees them."
            )
            yield Issue("branch_is_a_copy", name, False, text, {**info, "own_bytes": branch.size.own})
        if branch.state == PORT_TAKEN:
            text = f"Branch {name} cannot be reached: another program has its port {record.port}. Stop that program."
            yield Issue("branch_port_taken", name, False, text, info)
        elif branch.state == FAILED:
            text = f"The process of branch {name} has failed. The reason is in {branch.folder / LOG_FILE}."
            yield Issue("branch_failed", name, False, text, info)
    if branches.space_left <= 0:
        text = (
            f"Branches take {branches.used_bytes // 1_000_000} MB of the disk, which is their limit "
            "(`branches.max_bytes`): they cannot be written to. Drop one, or reset one that has become large."
        )
        yield Issue("branches_full", "", False, text, {"limit_bytes": branches.max_bytes})
