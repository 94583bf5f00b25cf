"""Adds key filters to a log, and damages them."""

import random
from typing import Any

from rewinddb.backup.service.checkpoints.key_filters import UpdateFilters, update_filters
from rewinddb.backup.vaults.format.key_filters import build_filters
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_segments, read_segment
from rewinddb.server.jobs.pipe import NullPipe
from tests.backup.history_requests import log_info


def add_vault_filters(vault: Vault) -> list[str]:
    built = [
        one for segment in list_segments(vault) for one in build_filters(segment, read_segment(vault, segment)).items()
    ]
    for name, content in built:
        vault.put(name, content)
    return list(dict(built))


def add_local_filters(log: dict[str, Any], checked_index: int = 0) -> int:
    return update_filters(UpdateFilters(log=log_info(log), checked_index=checked_index), NullPipe())


def damaged(content: bytes, rng: random.Random) -> bytes:
    at = rng.randrange(len(content))
    return rng.choice((content[:at], content[:at] + bytes((content[at] ^ 1 << rng.randrange(8),)) + content[at + 1 :]))
