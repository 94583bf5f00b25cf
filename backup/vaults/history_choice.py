"""Selects which history of a forked vault to read (see `histories`).

A recovery target after the fork requires the user to name the history.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from rewinddb.backup.vaults.histories import History
from rewinddb.backup.vaults.timeline import Moment, format_time
from rewinddb.backup.vaults.vault_contents import VaultContents
from rewinddb.model.errors import RewindError


class SeveralHistories(RewindError):
    """The vault holds several histories and none was selected."""

    is_of_source = True


def history_at(contents: VaultContents, moment: Moment, base: str | None, chosen: str | None) -> VaultContents:
    """Returns the contents of the history that contains a recovery target. Raises SeveralHistories if ambiguous."""
    if chosen is None and contents.histories:
        image = base if base is not None else moment.image
        named = [one for one in contents.histories if any(held.image == image for held in one.images)]
        after, forked_ms = contents.histories[0].after_index, contents.histories[0].forked_ms
        is_common = (moment.index is not None and moment.index <= after) or (
            moment.time_ms is not None and moment.time_ms < forked_ms
        )
        if is_common or len(named) == 1 or (named and moment.image is not None):
            chosen = (named or contents.histories)[0].history
    return only_history(contents, chosen, moment.text)


def only_history(contents: VaultContents, chosen: str | None = None, moment: str = "") -> VaultContents:
    """Restricts a vault's contents to one history. Raises SeveralHistories if the choice is missing or invalid."""
    if not contents.histories:
        if chosen is not None:
            raise SeveralHistories(f"The vault holds one history, so there is no {chosen!r}.", "Leave --history out.")
        return contents
    found = [history for history in contents.histories if history.history == chosen]
    if not found:
        raise SeveralHistories(
            f"{in_words(contents.histories)} {f'{moment!r} is in more than one of them.' if moment else ''}".strip(),
            "Say which one is meant with --history ID; up to the fork there is no need to.",
        )
    [one] = found
    marks = tuple(mark for mark in contents.marks if mark.index <= one.last_index)  # later ones belong to others
    return replace(contents, slices=one.slices, images=one.images, marks=marks, histories=())


def in_words(histories: Sequence[History]) -> str:
    """Describes a fork for the user."""
    told = "; ".join(history.describe(format_time(history.last_ms)) for history in histories)
    return (
        "Two servers wrote into this vault, one of them started from a copy of the other one's data folder. After "
        f"entry {histories[0].after_index} of the log there are {len(histories)} histories: {told}."
    )


def common_part(contents: VaultContents) -> VaultContents:
    """Returns a vault's contents up to the fork, if any, for requests that name no history."""
    if not contents.histories:
        return contents
    last = contents.histories[0].after_index
    return replace(
        contents,
        slices=tuple(log_slice for log_slice in contents.slices if log_slice.last_index <= last),
        images=tuple(image for image in contents.images if image.log_index <= last),
        marks=tuple(mark for mark in contents.marks if mark.index <= last),
        histories=(),
    )
