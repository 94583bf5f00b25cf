"""Tracks which base backups each vault holds, from its latest listing and the backups taken since.

A backup counts only while a vault has it; a successful job does not prove that it still exists.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from rewinddb.backup.service.untyped_rows import BACKUPS, VAULTS, Row
from rewinddb.server.jobs.documents import SystemDocuments

MAX_AHEAD_S: Final = 86_400.0  # a later date comes from a wrong clock


class VaultInventory:
    """The contents of all vaults. `inventories` maps vault IDs to their latest listing, with its time in `seen`."""

    def __init__(self, records: SystemDocuments, inventories: Mapping[str, Row]) -> None:
        self._records = records
        self._inventories = inventories

    def inventory(self, vault: Row) -> Row | None:
        """Returns a vault's latest listing, or None if it has not been listed at its current location."""
        found = self._inventories.get(vault["id"])
        return found if found is not None and epoch_s(found["seen"]) >= added_s(vault) else None

    def newest_s(self, vault: Row) -> float | None:
        """Returns the time of a vault's newest full backup, or None."""
        inventory = self.inventory(vault)
        since_s = added_s(vault)
        times: list[float] = []
        if inventory is not None:
            since_s = epoch_s(inventory["seen"])
            times = [image["time_ms"] / 1000 for image in inventory["images"] if not image["selection"]]
        taken = [epoch_s(row["finished"]) for row, _ in self._taken(vault) if _is_full_backup(row)]
        times += [time_s for time_s in taken if time_s >= since_s]
        latest_s = self._records.now_ms() / 1000 + MAX_AHEAD_S
        return max((time_s for time_s in times if time_s <= latest_s), default=None)

    def age_s(self) -> float | None:
        """Returns the age of the newest full backup in any vault, or None."""
        times = [self.newest_s(vault) for vault in self._records.documents(VAULTS).values()]
        newest_s = max((time_s for time_s in times if time_s is not None), default=None)
        return None if newest_s is None else max(self._records.now_ms() / 1000 - newest_s, 0.0)

    def lost(self, vault: Row) -> list[tuple[Row, Row]]:
        """Returns (row of `backups`, image) for each backup that is missing from a vault but was not expired."""
        inventory = self.inventory(vault)
        if inventory is None:
            return []
        there, seen_s = {image["image"] for image in inventory["images"]}, epoch_s(inventory["seen"])
        return [
            (row, image)
            for row, image in self._taken(vault)
            if epoch_s(row["finished"]) < seen_s and image["image"] not in there
        ]

    def has_lost_all(self, vault: Row) -> bool:
        """Whether a vault had full backups and has none now."""
        return self.newest_s(vault) is None and any(_is_full_backup(row) for row, _ in self.lost(vault))

    def backup_rows(self, rows: Iterable[Row]) -> Iterator[Row]:
        """Yields the rows of `backups`, with `lost` set on images that are missing from their vault."""
        lost = {
            (vault["name"], image["image"])
            for vault in self._records.documents(VAULTS).values()
            for _, image in self.lost(vault)
        }
        for row in rows:
            if any((image["vault"], image["image"]) in lost for image in row["images"]):
                images = [
                    {**image, "lost": True} if (image["vault"], image["image"]) in lost else image
                    for image in row["images"]
                ]
                yield {**row, "images": images}
            else:
                yield row

    def _taken(self, vault: Row) -> Iterator[tuple[Row, Row]]:
        """Yields (row of `backups`, image) for each backup stored at this location and not expired since."""
        for row in self._records.documents(BACKUPS).values():
            for image in row["images"] if row["finished"] else ():
                is_here = image["vault"] == vault["name"] and image["url"] == vault["url"]
                if is_here and not image.get("expired"):
                    yield row, image


def _is_full_backup(row: Row) -> bool:
    """Whether a row of `backups` is a full backup."""
    return not row["databases"] and not row["tables"]


def epoch_s(time: Mapping[str, Any]) -> float:
    """A ReQL time in seconds."""
    return float(time["epoch_time"])


def added_s(vault: Row) -> float:
    """Returns when a vault got its current location, or 0 if an earlier version did not record it."""
    return epoch_s(vault["added"]) if vault.get("added") else 0.0
