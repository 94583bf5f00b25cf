"""Finds the cluster of a server with `cluster.peers` at startup, or founds it together with the other servers.

Only a data directory that has never been written to searches for a cluster; any other keeps its membership.
"""

from __future__ import annotations

import logging
import os
import socket
import time
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any, Final
from uuid import uuid4

import msgspec
from twisted.internet.defer import Deferred, succeed
from twisted.internet.protocol import Factory, Protocol

from rewinddb.conf.settings import Settings
from rewinddb.consensus.links import refused_greeting
from rewinddb.consensus.messages import ConfState
from rewinddb.model.errors import BadSetting
from rewinddb.model.text_files import read_text
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.server import VERSION
from rewinddb.server.host.data_folder import SECRET_BYTES, DataFolder
from rewinddb.server.membership.first_members import (
    Answer,
    Enter,
    FirstCluster,
    NotEntered,
    Question,
    ReplicaState,
    Standing,
    Vote,
    Wait,
    addresses_of,
    decode_question,
    encode,
    name_for,
)
from rewinddb.server.membership.join import server_name
from rewinddb.server.membership.join_listener import JoinListener, Peers
from rewinddb.server.membership.join_protocol import refusal
from rewinddb.server.membership.members import FEATURES
from rewinddb.server.membership.peer_caller import ANSWER_S, PROBLEMS, PeerCaller
from rewinddb.server.membership.peer_search import PeerSearch
from rewinddb.server.membership.peers_note import note_in, update_note
from rewinddb.server.membership.recovery import Found, Rejoin, Resume, recovery_step
from rewinddb.server.membership.sealed_exchange import key_of
from rewinddb.server.membership.startup_ports import StartupPorts

log = logging.getLogger("rewinddb.server")

Attempt = Callable[[], Coroutine[Any, Any, bool | None]]
"""`peer_search.Bootstrap` as an asyncio coroutine."""

SECRET_CHARACTERS: Final = 16
REST_S: Final = 0.5
LINGER_S: Final = 3 * REST_S  # keeps the port open so that the other survivors see this one too
ENTER_S: Final = 60.0  # a cluster may have to elect a leader and remove a member before it admits a server
NO_CLUSTER: Final = "This server belongs to no cluster yet."
LOOKS: Final = 6  # attempts of an existing member to find its own address


def first_cluster_of(folder: DataFolder) -> FirstCluster | None:
    """Returns the founding proposal of this directory's cluster, if this server was one of several founders."""
    first, identity = note_in(folder).vote.accepted, folder.identity
    is_one = first is not None and (first.cluster_id, first.id_of(identity.server_id)) == (
        identity.cluster_id,
        identity.member_id,
    )
    return first if is_one else None


def key_in(file: str) -> bytes:
    """Derives the shared key from the first line of `cluster.secret_file`. Raises BadSetting."""
    try:
        secret = (read_text(file).splitlines() or [""])[0].strip()
    except OSError as error:
        raise BadSetting(f"cluster.secret_file: {file} cannot be read: {error.strerror}") from error
    if len(secret) < SECRET_CHARACTERS:
        raise BadSetting(
            f"cluster.secret_file: the first line of {file} has {len(secret)} characters; allowed: {SECRET_CHARACTERS} "
            "or more",
            "Make one with `openssl rand -hex 24`, and give it to all servers.",
        )
    return key_of(secret)


def own_name(names: tuple[str, ...]) -> str:
    """Returns the entry of `names` that matches this host's name, as in pods and containers, or ""."""
    host = socket.gethostname().partition(".")[0]
    found = [name for name in names if name_for("", name) == host]
    return found[0] if len(found) == 1 else ""


def find_cluster(ports: StartupPorts, folder: DataFolder, bootstrap: Attempt | None = None) -> Settings:
    """Waits until the directory belongs to a cluster and returns the updated settings.

    Raises Stopped or RewindError.
    """
    settings = ports.settings
    names = addresses_of(settings.cluster.peers, settings.cluster.port)
    known = settings.cluster.advertise or own_name(names)
    address = known or note_in(folder).address
    if not folder.has_cluster or not (settings.cluster.advertise or address in names):
        Finder(ports, folder).find(bootstrap)
        address = known or note_in(folder).address
    note, first = note_in(folder), first_cluster_of(folder)
    earlier = note.listed or ([] if first is None else [member.address for member in first.members])
    try:
        update_note(folder, listed=tuple(dict.fromkeys((*names, *earlier))), had_flag=settings.cluster.as_new_cluster)
    except OSError as error:  # a full disk must not prevent startup, which frees space
        log.warning("the present cluster.peers could not be recorded: %s", error)
    return replace(settings, cluster=replace(settings.cluster, advertise=address)) if address else settings


class Finder:
    """Runs a `PeerSearch` with real ports, clocks and files. Implements `Surroundings`."""

    def __init__(self, ports: StartupPorts, folder: DataFolder) -> None:
        settings, identity = ports.settings, folder.identity
        self._ports = ports
        self._folder = folder
        self.say = ports.say
        self._key = key_in(settings.cluster.secret_file)
        self._caller = PeerCaller(self._key, settings.cluster.tls)
        self._problems: dict[str, str] = {}
        names, note = addresses_of(settings.cluster.peers, settings.cluster.port), note_in(folder)
        standing = Standing(
            identity.server_id,
            server_name(settings) if settings.server.name else "",
            names,
            identity.cluster_id if folder.has_cluster else "",
            note.vote,
            predecessor=note.predecessor,
            bootstraps=bool(settings.bootstrap.vault),
        )
        self._search = PeerSearch(standing, self, VERSION, FEATURES, own_name(names))

    def find(self, bootstrap: Attempt | None) -> None:
        """Gives an empty directory a cluster, and records this server's address. Raises Stopped or RewindError."""
        self._ports.run(self._find(bootstrap), self._listener())

    def decide_recovery(
        self, conf: ConfState, raft_term: int, last_index: int, is_flag_new: bool
    ) -> Resume | Found | Rejoin:
        """Decides what a member with `--as-new-cluster` and this log does. Raises Stopped or RewindError."""
        replica = ReplicaState(self._folder.identity.member_id, raft_term, last_index, is_recovering=True)
        self._search.standing = msgspec.structs.replace(self._search.standing, replica=replica)
        return self._ports.run(self._decide_recovery(conf, is_flag_new), self._listener())

    async def _decide_recovery(self, conf: ConfState, is_flag_new: bool) -> Resume | Found | Rejoin:
        search = self._search
        until_s = time.monotonic() + self._ports.settings.cluster.recovery_wait_ms / 1000
        seen: dict[str, Standing] = {}
        while True:
            has_waited = time.monotonic() >= until_s
            seen |= {name: standing for name, standing in (await search.look()).items() if standing is not None}
            step = recovery_step(search.standing, conf, seen, has_waited, is_flag_new)
            if not isinstance(step, Wait):
                await self._ports.sleep(LINGER_S)
                return step
            search.say_once(step.why)
            await self.rest()

    async def _find(self, bootstrap: Attempt | None) -> None:
        folder, search = self._folder, self._search
        if folder.has_cluster:
            address = await search.find_address(LOOKS)
            if not address:
                log.warning("none of cluster.peers leads to this server: others may not find it")
            update_note(folder, address=address)
            return
        self.say("Looking for the servers of cluster.peers ...")
        entered = await search.run(None if bootstrap is None else lambda: self._ports.deferred(bootstrap()))
        if entered is None:
            folder.adopt_staged()
            folder.rename_server(name_for(search.standing.name, search.address))
            update_note(folder, address=search.address, vote=Vote())
            self.say(f"This server founds the cluster {folder.identity.cluster_id} with the restored data")
            return
        update_note(folder, address=search.address)
        folder.join(entered.cluster_id, entered.member_id, entered.name, entered.secret, dict(entered.addresses))
        self.say(f"This server is member {entered.member_id}, {entered.name!r}, of the cluster {entered.cluster_id}")

    # -- the `Surroundings` interface

    def ask(self, name: str, question: Question) -> Deferred[Answer | None]:
        return self._ports.deferred(self._ask(name, question))

    def keep(self, vote: Vote) -> None:
        update_note(self._folder, address=self._search.address, vote=vote)

    def rest(self) -> Deferred[None]:
        return self._ports.sleep(REST_S)

    def new_cluster(self) -> tuple[str, bytes]:
        return str(uuid4()), os.urandom(SECRET_BYTES)

    async def _ask(self, name: str, question: Question) -> Answer | None:
        try:
            answer = await self._caller.ask(name, question, ENTER_S if isinstance(question, Enter) else ANSWER_S)
        except PROBLEMS as error:
            self._note_problem("no answer of", name, str(error) or type(error).__name__)
            return None
        self._problems.pop(name, None)
        return answer

    # -- requests from other servers

    def _listener(self) -> Factory:
        no_token, peers = refusal(NO_CLUSTER), Peers(self._key, self._answer)
        return JoinListener(_NoLinks(), lambda asked: succeed(no_token), self._ports.reactor, self._refused, peers)

    def _answer(self, question: bytes) -> Deferred[bytes]:
        try:
            answer = self._search.answer(decode_question(question))
        except UNDECODABLE:
            answer = NotEntered("the versions of the servers do not fit")
        except OSError as error:
            log.error("the data folder takes nothing, so this server can take part in no cluster: %s", error)
            answer = NotEntered("its disk takes nothing")
        return succeed(encode(answer))

    def _refused(self, address: str, problem: str) -> None:
        self._note_problem("refused a connection from", address, problem)

    def _note_problem(self, what: str, address: str, problem: str) -> None:
        """Logs a problem unless it repeats the last one for that address."""
        if self._problems.get(address) != problem:
            self._problems[address] = problem
            log.info("%s %s: %s", what, address, problem)


class _NoLink(Protocol):
    """Refuses cluster links from members that take this server for the previous owner of its address."""

    def dataReceived(self, data: bytes) -> None:
        socket: Any = self.transport
        socket.write(refused_greeting(NO_CLUSTER))
        socket.loseConnection()


class _NoLinks(Factory):
    noisy = False
    protocol = _NoLink
