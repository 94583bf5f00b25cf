"""Name-based UUIDs for `r.uuid(text)`, in RethinkDB's namespace so that both give the same result."""

import hashlib
from typing import Final

_NAMESPACE: Final = bytes.fromhex("91461c99f89d49d2af96d8e2e14e9b58")


def uuid_of(name: str) -> str:
    """The version 5 UUID of `name`."""
    digest = bytearray(hashlib.sha1(_NAMESPACE + name.encode(), usedforsecurity=False).digest()[:16])
    digest[6] = digest[6] & 0x0F | 0x50
    digest[8] = digest[8] & 0x3F | 0x80
    text = digest.hex()
    return "-".join((text[:8], text[8:12], text[12:16], text[16:20], text[20:]))
