"""Selects which history of a forked vault to read (see `histories`).

A recovery target after the fork requires the user to name the history.
"""

from collections.abc import Sequence
from dataclasses import replace

from rewinddb.backup.vaults.format.histories import LogHistory
from rewinddb.backup.vaults.format.vault_contents import VaultContents
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget
from rewinddb.model.errors import RewindError
from rewinddb.model.text.formatting import format_time


class AmbiguousHistory(RewindError):
    """The vault holds several histories and none was selected."""

    is_of_source = True


def history_at(contents: VaultContents, target: RecoveryTarget, base: str | None, chosen: str | None) -> VaultContents:
    """Returns the contents of the history that contains a recovery target. Raises AmbiguousHistory if ambiguous."""
    if chosen is None and contents.histories:
        image = base if base is not None else target.image
        named = [history for history in contents.histories if any(held.image == image for held in history.images)]
        after, forked_ms = contents.histories[0].after_index, contents.histories[0].forked_ms
        is_common = (target.index is not None and target.index <= after) or (
            target.time_ms is not None and target.time_ms < forked_ms
        )
        if is_common or len(named) == 1 or (named and target.image is not None):
            chosen = (named or contents.histories)[0].history
    return select_history(contents, chosen, target.text)


def select_history(contents: VaultContents, chosen: str | None = None, target: str = "") -> VaultContents:
    """Restricts a vault's contents to one history. Raises AmbiguousHistory if the choice is missing or invalid."""
    if not contents.histories:
        if chosen is not None:
            raise AmbiguousHistory(f"The vault holds one history, so there is no {chosen!r}.", "Leave --history out.")
        return contents
    found = [history for history in contents.histories if history.history == chosen]
    if not found:
        ambiguity = f" {target!r} is in more than one of them." if target else ""
        raise AmbiguousHistory(
            describe_fork(contents.histories) + ambiguity,
            "Choose one with --history ID. A recovery target before the fork needs none.",
        )
    [history] = found
    marks = tuple(mark for mark in contents.marks if mark.index <= history.last_index)  # later ones belong to others
    return replace(contents, segments=history.segments, images=history.images, marks=marks, histories=())


def describe_fork(histories: Sequence[LogHistory]) -> str:
    described = "; ".join(history.describe(format_time(history.last_ms)) for history in histories)
    return (
        "Two servers wrote into this vault, one of them started from a copy of the other's data directory. After "
        f"entry {histories[0].after_index} of the log there are {len(histories)} histories: {described}."
    )


def common_prefix(contents: VaultContents) -> VaultContents:
    """Returns a vault's contents up to the fork, if any, for requests that name no history."""
    if not contents.histories:
        return contents
    last = contents.histories[0].after_index
    return replace(
        contents,
        segments=tuple(segment for segment in contents.segments if segment.last_index <= last),
        images=tuple(image for image in contents.images if image.log_index <= last),
        marks=tuple(mark for mark in contents.marks if mark.index <= last),
        histories=(),
    )
