"""Selects an upstream server for each new connection: round robin, with recently failed servers last."""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.text.digits import parse_port
from rewinddb.operating_system.keepalive import enable_keepalive
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.operating_system.tls_client import client_context

log = logging.getLogger("rewinddb.proxy")

CONNECT_TIMEOUT_S: Final = 5.0
FAILURE_PENALTY_S: Final = 10.0
DRIVER_PORT: Final = 28015

Address = tuple[str, int]


class UpstreamUnreachable(RewindError):
    """No upstream server is reachable. The message lists the error of each."""


def parse_servers(text: str) -> tuple[Address, ...]:
    """Parses a comma-separated list of HOST[:PORT]. Raises BadSetting."""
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
    """The servers of one cluster.

    Args:
        addresses: At least one.
        ca_file: The certificates to trust, or "" for a cluster without TLS.
        setting: The name of the setting for `ca_file`, for error messages.
    """

    def __init__(
        self,
        addresses: tuple[Address, ...],
        ca_file: str = "",
        seconds: MonotonicClock = monotonic_seconds,
        setting: str = "driver.upstream.ca_file",
    ) -> None:
        self._addresses = addresses
        self._seconds = seconds
        self._next = 0
        self._failed_s: dict[Address, float] = {}
        try:
            self._tls = client_context(ca_file) if ca_file else None
        except OSError as error:
            raise BadSetting(f"{setting}: {ca_file} cannot be used: {error}") from error

    def in_order(self) -> list[Address]:
        """Returns the addresses in the order in which the next connection tries them."""
        first, self._next = self._next, (self._next + 1) % len(self._addresses)
        now_s = self._seconds()
        rotated = self._addresses[first:] + self._addresses[:first]
        return sorted(
            rotated, key=lambda address: now_s - self._failed_s.get(address, float("-inf")) < FAILURE_PENALTY_S
        )

    async def connect[P: asyncio.BaseProtocol](self, make: Callable[[], P]) -> P:
        """Connects a protocol to the first reachable server. Raises UpstreamUnreachable."""
        loop = asyncio.get_running_loop()
        reasons = []
        for address in self.in_order():
            host, port = address
            try:
                async with asyncio.timeout(CONNECT_TIMEOUT_S):
                    transport, protocol = await loop.create_connection(make, host, port, ssl=self._tls)
                if not transport.is_closing():
                    enable_keepalive(transport.get_extra_info("socket"))
            except (OSError, TimeoutError) as error:
                if address not in self._failed_s:
                    log.warning("cannot connect to the upstream server %s:%d: %s", host, port, error)
                self._failed_s[address] = self._seconds()
                reasons.append(f"{host}:{port}: {error or 'no answer'}")
            else:
                self._failed_s.pop(address, None)
                return protocol
        raise UpstreamUnreachable("; ".join(reasons))
