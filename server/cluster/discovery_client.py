"""The client side of peer discovery: sends requests to cluster ports, authenticated by `cluster.secret_file`."""

import asyncio
from typing import Final

from rewinddb.conf.settings import Tls
from rewinddb.consensus.handshake import AuthenticationFailed, KeyExchange
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.server.cluster.discovery_protocol import (
    PeerRequest,
    PeerResponse,
    decode_peer_response,
    encode_peer_message,
)
from rewinddb.server.cluster.join import client_tls_context
from rewinddb.server.cluster.join_protocol import LENGTH, MAX_BYTES
from rewinddb.server.cluster.members import split_address
from rewinddb.server.cluster.sealed_exchange import HELLO_BYTES, WRONG_SECRET, ExchangeClient

RESPONSE_TIMEOUT_S: Final = 3.0
REQUEST_ERRORS: Final = (OSError, EOFError, RewindError, *UNDECODABLE)
"""The errors that `send` raises when it gets no valid response."""


class DiscoveryClient:
    """Opens one connection per request."""

    def __init__(self, key: bytes, tls: Tls) -> None:
        """`key` is derived from the shared secret."""
        self._key = key
        self._settings = tls
        self._tls = client_tls_context(tls) if tls.is_on else None

    def reload_certificate(self) -> None:
        """Call once the cluster port has accepted the same files."""
        self._tls = client_tls_context(self._settings)

    async def send(self, name: str, request: PeerRequest, timeout_s: float = RESPONSE_TIMEOUT_S) -> PeerResponse:
        """Sends a request to the server at `name` and returns its response. Raises one of REQUEST_ERRORS."""
        address = split_address(name)
        if address is None:
            raise BadSetting(f"cluster.peers: {name} is not a valid address")
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(*address, ssl=self._tls)
            try:
                client = ExchangeClient(KeyExchange(self._key))
                writer.write(client.hello)
                writer.write(
                    client.encrypt_request(await reader.readexactly(HELLO_BYTES), encode_peer_message(request))
                )
                size = LENGTH.unpack(await reader.readexactly(LENGTH.size))[0]
                if size > MAX_BYTES:
                    raise AuthenticationFailed
                return decode_peer_response(client.decrypt_response(await reader.readexactly(size)))
            except AuthenticationFailed:
                raise RewindError(WRONG_SECRET) from None
            finally:
                writer.close()
