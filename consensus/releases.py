"""The upgrade rule: a server runs in one cluster with the previous release and the next one, and with no other."""

import re
from typing import Final

from rewinddb.model.features import NEW_FEATURES

PREVIOUS_RELEASE: Final = "0.10.0"

LINK_VERSIONS: Final = (2, 3)
"""The link version of the previous release, and this one's. Each release raises both by one.

All releases up to 0.10.0 have version 2. Those up to 0.8.0 lack one of LINK_FEATURES, and 0.9.0 is recognized by its
first status report.
"""

LINK_FEATURES: Final = (
    "rocksdb checkpoint 2", "forwarded logins", "chained writes", "compressed catch-up", "refills", "departures",
    "follower feeds", "change streams", "views on followers",
)  # fmt: skip
"""What a link announces, because 0.10.0 uses each of these only with a peer that does."""

MEMBER_FEATURES: Final = (
    "checkpoint snapshots", "joint changes", "images by followers", "packed rows", "cut-overs", "confirmed releases",
    "log stretches", "kept tables", "atomic queries", "unique indexes", "row expiry", "erasure",
    "the history permission", "schemas", "demote and promote", "undo by shape, period or field", "undo by value",
    *NEW_FEATURES,
)  # fmt: skip
"""What a member's document lists, because a release uses each of these only once all members do."""

TOO_FAR_APART: Final = (
    "The versions of these servers are more than one release apart, and a rolling upgrade works only from the previous "
    "release. Stop all members of the cluster, and start them on the new version."
)


def is_too_old(version: str) -> bool:
    """Whether a version, such as "0.9.0", is before the previous release."""
    return _numbers(version) < _numbers(PREVIOUS_RELEASE)


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"[0-9]{1,9}", version)]
