"""An address on which a port listens."""

from msgspec import Struct


class ListenAddress(Struct, frozen=True):
    """`host` is a name or an IP address. An implied one was not named by the operator, and may be unavailable."""

    host: str
    is_implied: bool = False
