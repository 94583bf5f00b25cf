"""Assigns a data directory to a cluster before startup: by recovery, by peer discovery, or from a vault."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

from rewinddb.app.new_cluster.separation import read_log_state, remove_other_members, separate
from rewinddb.conf.settings import Settings
from rewinddb.consensus.messages import ConfState
from rewinddb.server.cluster.discovery import PeerDiscovery, find_cluster
from rewinddb.server.cluster.discovery_state import current_residence, read_discovery_state, update_discovery_state
from rewinddb.server.cluster.quorum_recovery import FoundNewCluster, JoinNewCluster
from rewinddb.server.cluster.startup_ports import StartupPorts
from rewinddb.server.host.data_directory import DataDirectory

if TYPE_CHECKING:
    from rewinddb.app.new_cluster.bootstrap import Bootstrapper


def resolve_cluster(
    settings: Settings, directory: DataDirectory, loop: asyncio.AbstractEventLoop, say: Callable[[str], None]
) -> Settings:
    """Returns the updated settings. Raises StartupInterrupted or RewindError."""
    from twisted.internet import reactor

    ports = StartupPorts(settings, loop, reactor, say)
    if directory.identity.is_separating:
        remove_other_members(directory)  # resume after a crash
    elif settings.cluster.as_new_cluster and settings.cluster.peers:
        _recover_with_peers(ports, directory)
    elif settings.cluster.as_new_cluster and (directory.has_cluster or not settings.bootstrap.vault):
        _recover_alone(settings, directory, say)
    with ExitStack() as stack:
        bootstrapper = None
        if settings.bootstrap.vault and not directory.has_cluster:
            from rewinddb.app.new_cluster.bootstrap import Bootstrapper

            bootstrapper = stack.enter_context(closing(Bootstrapper(settings, directory, say)))
        if settings.cluster.peers:
            return find_cluster(ports, directory, None if bootstrapper is None else bootstrapper.attempt)
        if bootstrapper is not None and ports.run(_bootstrap_alone(ports, bootstrapper)):
            directory.adopt_staged()
        elif bootstrapper is not None and settings.cluster.as_new_cluster:
            directory.confirm()
    return settings


def note_absent_flag(directory: DataDirectory, say: Callable[[str], None]) -> None:
    """Records a start without `--as-new-cluster`, after which that flag acts again."""
    try:
        update_discovery_state(directory, had_flag=False)
    except OSError as error:  # a server must start on a full disk
        say(f"Could not update peers.json, so --as-new-cluster may have no effect at the next start: {error}")


async def _bootstrap_alone(ports: StartupPorts, bootstrapper: Bootstrapper) -> bool:
    while (is_staged := await ports.deferred(bootstrapper.attempt())) is None:
        continue
    return is_staged


def _recover_alone(settings: Settings, directory: DataDirectory, say: Callable[[str], None]) -> None:
    """Handles `--as-new-cluster` without `--peers`. A flag that was left in place must not split a cluster."""
    state = read_discovery_state(directory)
    is_in_place = state.residence == current_residence(settings, directory)
    is_survivor = is_in_place and _has_other_voters(read_log_state(directory).conf, directory.identity.member_id)
    if is_survivor and directory.is_own_cluster and state.had_flag is not False:
        say(
            "--as-new-cluster has no effect: it has founded this cluster already. If that has lost its quorum too, "
            "start this server once without the flag, and then with it"
        )
        is_survivor = False
    if state.had_flag is False:
        update_discovery_state(directory, had_flag=True)
    separate(directory, say, is_recovery=is_survivor, is_flag_new=state.had_flag is False)


def _has_other_voters(conf: ConfState, member_id: int) -> bool:
    return conf.voters not in ((), (member_id,)) or bool(conf.voters_outgoing)


def _recover_with_peers(ports: StartupPorts, directory: DataDirectory) -> None:
    """Handles `--as-new-cluster` when every server may have it. Does nothing for a directory without data."""
    identity, say = directory.identity, ports.say
    if not directory.has_cluster or (identity.peers and not identity.is_begun):
        return
    state, had_flag = read_log_state(directory), read_discovery_state(directory).had_flag
    if not _has_other_voters(state.conf, identity.member_id):
        separate(directory, say, is_flag_new=had_flag is False)  # no quorum to lose, so this is a copy
        return
    is_flag_new = not (directory.is_own_cluster if had_flag is None else had_flag)
    step = PeerDiscovery(ports, directory).decide_recovery(state.conf, state.raft_term, state.last_index, is_flag_new)
    if isinstance(step, FoundNewCluster):
        separate(directory, say, is_recovery=True)
    elif isinstance(step, JoinNewCluster):
        kept = directory.set_aside()
        say(f"{step.founder} has founded a new cluster, which this server joins. Its old data are kept in {kept}")
    else:
        say(f"--as-new-cluster has no effect: {step.reason}")
