"""Words the operator's next steps after `rewinddb repair` has found no complete source for the rows.

A single server has one way to continue. The repair of a member cannot see the other members, so its advice lists the
ways in order of what they lose: a refill, the repair of another member, and only then giving up tables.
"""

import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rewinddb.app.salvage import REPLACEMENT_DIR
from rewinddb.storage.checking import DROPPED_SUFFIX

REJOINED_DIR: Final = "rejoined"  # not REPLACEMENT_DIR, which would start a cluster of its own


@dataclass(frozen=True, slots=True, kw_only=True)
class RepairAdvice:
    """The advice for one data directory. Each method returns the text for one outcome of the repair.

    Attributes:
        is_alone: No other member votes.
        has_peers: The members find each other through `cluster.peers`, and need no tokens.
        last_index, last_term: The last entry of the server's log.
    """

    data_dir: Path
    is_alone: bool
    has_peers: bool
    last_index: int
    last_term: int

    @property
    def replacement(self) -> Path:
        """The data directory of the new cluster that continues without the lost tables."""
        return self.data_dir / REPLACEMENT_DIR

    def drop_tables(self, names: str) -> str:
        """Advises a server that still starts to drop its unreadable tables."""
        servers = "the server" if self.is_alone else "the members"
        return self._as_last_resort(
            f"Dropping {names} permits the repair: start {servers}, save what is readable, drop, and repair again."
            + (" A table that is dropped already goes by itself at that start." if DROPPED_SUFFIX in names else "")
        )

    def use_new_copy(self, names: str) -> str:
        """Explains how to start the copy that the repair has made of all but the named tables."""
        choice = (
            f"That entry is of term {self.last_term}. Choose the member whose copy has the highest term, and then the "
            "highest entry, because the others may lack acknowledged writes. Delete the copies that you do not use."
        )
        return self._as_last_resort(
            f"This server cannot {'start' if self.is_alone else 'apply its log'}. Its users and all tables except "
            f"{names} were copied into {self.replacement}, complete up to entry {self.last_index}, the log's last.",
            *([] if self.is_alone else [choice]),
            self._start_steps(f"To continue without {names}"),
            "That is a new cluster: add its vaults, and enable its schedules and alert targets.",
        )

    def use_earlier_copy(self) -> str:
        """Explains how to start the directory that an earlier repair has left, or how to get a new one."""
        return self._as_last_resort(
            f"The data directory {self.replacement} already exists, and was left as it is. To start over, move it "
            "elsewhere and repair again.",
            self._start_steps("To use it"),
        )

    def start_empty(self, can_start: bool) -> str:
        """Explains how to continue without any table. `can_start` says that the damaged server still serves."""
        return self._as_last_resort(
            "No table could be proved complete, so none was copied.",
            *(["This server still starts, so first save what is readable with `rewinddb dump`."] if can_start else []),
            *([] if self.is_alone else ["Choose a member whose repair has copied tables, or else any member."]),
            self._start_steps("To continue with an empty server"),
            "On an empty server, set the password of admin, create the users, and load any dump with "
            "`rewinddb restore FILE`.",
        )

    def _as_last_resort(self, *steps: str) -> str:
        if self.is_alone:
            return " ".join(steps)
        lossless = (
            "If the cluster has a sound member, start this one, and it takes that member's rows. Otherwise stop and "
            "repair each other member: one that succeeds supplies the rest. Continue below only if all of them fail."
        )
        return "\n".join([lossless, *steps])

    def _start_steps(self, purpose: str) -> str:
        first = f"run `{_serve_command(self.replacement)}` with the server's other settings"
        if self.is_alone:
            return f"{purpose}, {first}."
        join = _serve_command(self.data_dir / REJOINED_DIR)
        if self.has_peers:
            other = f"run `{join}`"
        else:
            first += ", but without --join"
            other = f"get a token from it with `rewinddb member invite`, and run `{join} --join TOKEN`"
        return (
            f"{purpose}, keep all members stopped. If you choose this member, {first}.\n"
            f"If you choose another, start that one first. Then {other} here, also with the other settings."
        )


def _serve_command(data_dir: Path) -> str:
    return shlex.join(["rewinddb", "serve", "--data-dir", str(data_dir)])
