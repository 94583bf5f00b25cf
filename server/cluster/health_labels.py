"""The values of a member's `health` that mean a problem. Commands import them without loading the query engine."""

from typing import Final

UNREACHABLE: Final = "unreachable"
DISK_NEARLY_FULL: Final = "disk nearly full"
DAMAGED: Final = "damaged"
STALLED: Final = "stalled"
SLOW: Final = "slow"
WITHOUT_QUORUM: Final = "waiting for a quorum"
PROBLEMS: Final = (UNREACHABLE, DISK_NEARLY_FULL, DAMAGED, STALLED, SLOW, WITHOUT_QUORUM)
