"""Turns `--bind` and its variants into the addresses of each port."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from rewinddb.conf.settings import Settings
from rewinddb.model.listen_address import ListenAddress

LOOPBACK_V4, LOOPBACK_V6 = "127.0.0.1", "::1"
ANY_V4, ANY_V6 = "0.0.0.0", "::"
_LOOPBACK: Final = (LOOPBACK_V4, LOOPBACK_V6)
_ALIASES: Final = {"all": ANY_V4, "localhost": LOOPBACK_V4}


def bound_addresses(values: Sequence[str], *, is_rethinkdb: bool, has_default_bind: bool) -> list[ListenAddress]:
    """Returns the addresses of a port. The first one is that under which the server is known to others.

    With `is_rethinkdb`, the values have RethinkDB's meaning: they add to the loopback addresses, and any wildcard
    covers both IPv4 and IPv6.
    """
    hosts = list(dict.fromkeys(_ALIASES.get(value, value) for value in values))
    if is_rethinkdb and {ANY_V4, ANY_V6} & set(hosts):
        return [ListenAddress(ANY_V4), ListenAddress(ANY_V6, is_implied=True)]
    if not hosts or (hosts == [LOOPBACK_V6] and has_default_bind):
        hosts.append(LOOPBACK_V4)
    named = [host for host in hosts if (wildcard := ANY_V6 if ":" in host else ANY_V4) == host or wildcard not in hosts]
    named.sort(key=lambda host: (host != ANY_V4, host in _LOOPBACK, host == LOOPBACK_V6))
    implied = [host for host in _LOOPBACK if host not in named] if is_rethinkdb and has_default_bind else []
    return [*map(ListenAddress, named), *(ListenAddress(host, is_implied=True) for host in implied)]


def with_other_addresses(settings: Settings, by_section: Mapping[str, Sequence[ListenAddress]]) -> Settings:
    """Adds the addresses besides the first, which no setting can express."""
    sections = {
        name: replace(getattr(settings, name), other_addresses=tuple(more)) for name, more in by_section.items()
    }
    return replace(settings, **sections)
