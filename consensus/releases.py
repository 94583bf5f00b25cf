"""The upgrade rule: a server runs in one cluster with the previous release and the next one, and with no other."""

import re
from typing import Final

from rewinddb.model.features import NEW_FEATURES

PREVIOUS_RELEASE: Final = "0.11.0"

LINK_VERSIONS: Final = (3, 4)
"""The link version of the previous release, and this one's. Each release raises both by one."""

MEMBER_FEATURES: Final = ("tags", "where", *NEW_FEATURES)
"""What a member's document lists, because this release or the previous one uses each only once all members do."""

TOO_FAR_APART: Final = (
    "The versions of these servers are more than one release apart, and a rolling upgrade works only from the previous "
    "release. Stop all members of the cluster, and start them on the new version."
)


def is_too_old(version: str) -> bool:
    """Whether a version, such as "0.9.0", is before the previous release."""
    return _numbers(version) < _numbers(PREVIOUS_RELEASE)


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"[0-9]{1,9}", version)]
