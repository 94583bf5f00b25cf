"""The servers of the cluster behind the driver port: which of them a new connection goes to.

One rule: connections take turns, and a server that could not be reached is asked last for a while.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
import time
from collections.abc import Callable
from typing import Final, TypeVar

from rewinddb.model.digits import parse_port
from rewinddb.model.errors import BadSetting, RewindError

log = logging.getLogger("rewinddb.proxy")

CONNECT_TIMEOUT_S: Final = 5.0
FAILURE_PENALTY_S: Final = 10.0
DRIVER_PORT: Final = 28015

Address = tuple[str, int]
P = TypeVar("P", bound=asyncio.BaseProtocol)


class UpstreamUnreachable(RewindError):
    """None of the cluster's servers could be reached: the message has each one's reason."""


def parse_servers(text: str) -> tuple[Address, ...]:
    """HOST[:PORT], several of them separated by commas. Raises BadSetting."""
    found = []
    for part in filter(None, (part.strip() for part in text.split(","))):
        host, colon, port = part.rpartition(":") if not part.endswith("]") else (part, "", "")
        host, port = (host, port) if colon else (part, str(DRIVER_PORT))
        number = parse_port(port)
        if not host or number is None:
            raise BadSetting(
                f"driver.upstream.servers: found {part!r}; allowed: HOST or HOST:PORT, separated by commas"
            )
        found.append((host.strip("[]"), number))
    return tuple(found)


class UpstreamServers:
    """addresses: at least one. ca_file: certificates to trust, for a cluster that speaks TLS; empty for none. setting:
    where that is said."""

    def __init__(
        self,
        addresses: tuple[Address, ...],
        ca_file: str = "",
        seconds: Callable[[], float] = time.monotonic,
        setting: str = "driver.upstream.ca_file",
    ) -> None:
        self._addresses = addresses
        self._seconds = seconds
        self._turn = 0
        self._failed_s: dict[Address, float] = {}
        try:
            self._tls = ssl.create_default_context(cafile=ca_file) if ca_file else None
        except OSError as error:
            raise BadSetting(f"{setting}: {ca_file} cannot be used: {error}") from error

    def in_order(self) -> list[Address]:
        """The addresses as the next connection tries them."""
        turn, self._turn = self._turn, (self._turn + 1) % len(self._addresses)
        now_s = self._seconds()
        turned = self._addresses[turn:] + self._addresses[:turn]
        return sorted(
            turned, key=lambda address: now_s - self._failed_s.get(address, float("-inf")) < FAILURE_PENALTY_S
        )

    async def connect(self, make: Callable[[], P]) -> P:
        """Connects a protocol to the first server that can be reached. Raises NoServer."""
        loop = asyncio.get_running_loop()
        reasons = []
        for address in self.in_order():
            host, port = address
            try:
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    _, protocol = await loop.create_connection(make, host, port, ssl=self._tls)
            except (OSError, TimeoutError) as error:
                if address not in self._failed_s:
                    log.warning("the server %s:%d, where clients log in, cannot be reached: %s", host, port, error)
                self._failed_s[address] = self._seconds()
                reasons.append(f"{host}:{port}: {error or 'no answer'}")
            else:
                self._failed_s.pop(address, None)
                return protocol
        raise UpstreamUnreachable("; ".join(reasons))
