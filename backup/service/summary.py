"""The backup summary for issues, metrics and the console. The leader computes it and broadcasts it every second."""

from typing import Any

import msgspec

from rewinddb.backup.service.recovery_window import RecoveryWindow
from rewinddb.model.issue import Issue


class VaultSummary(msgspec.Struct, frozen=True):
    """The state of one vault. New fields must have defaults, for members of the previous release.

    Attributes:
        images: number of whole-server backups at the last listing; None if it has not been listed.
        label: its vault.json.
    """

    vault_id: str
    name: str
    url: str
    state: str
    is_up: bool
    gap_s: float
    shipped_index: int
    shipped_bytes: int
    images: int | None
    newest_s: float | None
    label: dict[str, Any] | None


class BackupSummary(msgspec.Struct, frozen=True):
    """The state of all backups. `age_s` is the newest whole-server one's."""

    issues: list[Issue]
    age_s: float | None
    vaults: list[VaultSummary]
    reach: RecoveryWindow | None = None


def encode_summary(summary: BackupSummary | None) -> Any:
    """Converts a summary to values that MessagePack can encode."""
    return None if summary is None else msgspec.to_builtins(summary)


def decode_summary(encoded: Any) -> BackupSummary | None:
    """Inverse of `encode_summary`. Raises msgspec.ValidationError."""
    return None if encoded is None else msgspec.convert(encoded, BackupSummary)
