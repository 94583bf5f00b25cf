"""`rewinddb serve --join TOKEN`: registers an empty data directory as a new member before the server starts.

A directory that has ever stored data is never modified; only an empty server can join.
"""

import logging
import socket
import ssl
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import click

from rewinddb.conf.settings import Settings, Tls
from rewinddb.consensus.releases import MEMBER_FEATURES
from rewinddb.model.errors import RewindError
from rewinddb.operating_system.tls_client import client_context
from rewinddb.server import VERSION
from rewinddb.server.cluster import join_protocol
from rewinddb.server.cluster.members import split_address
from rewinddb.server.host.data_directory import DataDirectory

log = logging.getLogger("rewinddb.server")

JOIN_TIMEOUT_S: Final = 60.0  # time limit for reaching a member
RETRY_DELAY_S: Final = 0.5
RESPONSE_TIMEOUT_S: Final = 20.0
_NO_TLS_REASONS: Final = frozenset({"WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG"})
_TLS_HINT: Final = "Set it on all servers of a cluster, or on none."


def advertised_address(settings: Settings, port: int) -> str:
    """Returns the host:port that this server advertises to the other members."""
    advertise = settings.cluster.advertise
    if split_address(advertise) is not None:
        return advertise
    address = advertise or settings.cluster.address
    if address in ("0.0.0.0", "::", "all"):
        address = socket.gethostname()
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def server_name(settings: Settings) -> str:
    """Returns the configured server name or the host name, restricted to the characters that RethinkDB allows."""
    requested = settings.server.name or socket.gethostname()
    return "".join(c if c.isascii() and (c.isalnum() or c == "-") else "_" for c in requested) or "server"


def join(settings: Settings, directory: DataDirectory, say: Callable[[str], None] = click.echo) -> Settings:
    """Joins the cluster of `cluster.join` unless already a member, and returns the updated settings.

    Raises BadSetting for an invalid token, JoinRefused or RewindError.
    """
    invitation = join_protocol.decode_token(settings.cluster.join)
    identity = directory.identity
    if identity.cluster_id == invitation.cluster_id:
        log.info("this server is already member %d of the cluster", identity.member_id)
        return settings
    if identity.is_begun:
        raise RewindError(
            f"The data directory {directory.path} belongs to another cluster.",
            "Use an empty one with --data-dir, or start without --join.",
        )
    if not settings.cluster.port:
        settings = replace(settings, cluster=replace(settings.cluster, port=_free_port(settings.cluster.address)))
    say(f"Joining the cluster {invitation.cluster_id} ...")
    try:
        membership = _request_membership(settings, invitation, identity.server_id)
    except join_protocol.JoinRefused as error:
        is_empty = f"The data directory {directory.path} is empty"
        error.hint = f"{is_empty}: if this server was already a member, check that its disk is mounted."
        raise
    directory.join(
        invitation.cluster_id, membership.member_id, membership.name, membership.secret, membership.addresses
    )
    say(f"Joined the cluster as member {membership.member_id}, {membership.name!r}")
    return settings


def _request_membership(
    settings: Settings, invitation: join_protocol.Invitation, server_id: str
) -> join_protocol.Membership:
    until = time.monotonic() + JOIN_TIMEOUT_S
    errors: dict[str, str] = {}
    while True:
        for address in invitation.addresses:
            request = join_protocol.JoinRequest(
                invitation,
                server_id=server_id,
                name=server_name(settings),
                address=advertised_address(settings, settings.cluster.port),
                program=VERSION,
                features=list(MEMBER_FEATURES),
            )
            try:
                return request.decode_response(_exchange(address, request.to_bytes(), settings.cluster.tls))
            except join_protocol.JoinRefused:
                raise
            except (OSError, ValueError) as error:
                if errors.get(address) != str(error):
                    errors[address] = str(error)
                    log.warning("no response from the member at %s: %s", address, error)
        if time.monotonic() >= until:
            raise RewindError(
                "No member of the cluster can be reached: "
                + "; ".join(f"{address}: {error}" for address, error in errors.items())
                + ".",
                "Check that they are running, and that their cluster.address is reachable from here.",
            )
        time.sleep(RETRY_DELAY_S)


def _exchange(address: str, request: bytes, tls: Tls) -> bytes:
    endpoint = split_address(address)
    if endpoint is None:
        raise ValueError("not a valid host:port")
    with socket.create_connection(endpoint, timeout=5) as plain:
        plain.settimeout(RESPONSE_TIMEOUT_S)
        if not tls.is_on:
            try:
                return _round_trip(plain, request)
            except OSError:
                if _speaks_tls(endpoint):
                    raise join_protocol.JoinRefused(
                        f"{address} uses TLS, but this server has no `cluster.tls`. {_TLS_HINT}"
                    ) from None
                raise
        try:
            with client_tls_context(tls).wrap_socket(plain) as secured:
                return _round_trip(secured, request)
        except ssl.SSLError as error:
            if error.reason in _NO_TLS_REASONS:
                raise join_protocol.JoinRefused(
                    f"{address} does not use TLS, but this server has `cluster.tls`. {_TLS_HINT}"
                ) from error
            raise OSError(f"TLS failed: {getattr(error, 'verify_message', '') or error.reason or error}") from error


def client_tls_context(tls: Tls) -> ssl.SSLContext:
    """Returns the TLS client context for a server that is not yet a member."""
    context = client_context(tls.ca_file)
    context.check_hostname = False  # the token authenticates the peer, and the cluster's CA its certificate
    context.load_cert_chain(tls.certificate_file, tls.key_file)
    return context


def _speaks_tls(endpoint: tuple[str, int]) -> bool:
    """Whether a port that closed a plain connection without responding expects TLS."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # no data is sent on this connection
    try:
        with socket.create_connection(endpoint, timeout=5) as plain, context.wrap_socket(plain):
            return True
    except OSError:
        return False


def _round_trip(connection: socket.socket, request: bytes) -> bytes:
    connection.sendall(request)
    length = join_protocol.LENGTH.unpack(_read_exactly(connection, join_protocol.LENGTH.size))[0]
    if length > join_protocol.MAX_BYTES:
        raise join_protocol.JoinRefused(join_protocol.NOT_A_MEMBER)
    return _read_exactly(connection, length)


def _read_exactly(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        more = connection.recv(size - len(data))
        if not more:
            raise OSError("the connection was closed without a response")
        data += more
    return data


def _free_port(address: str) -> int:
    """Picks a free port, because the address must be advertised before the server listens."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.bind((address, 0))
        return int(probe.getsockname()[1])
