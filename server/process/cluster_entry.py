"""Assigns a data directory to a cluster before startup: by recovery, by peer discovery, or from a vault."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

from rewinddb.conf.settings import Settings
from rewinddb.server.host.data_folder import DataFolder
from rewinddb.server.membership.find_cluster import Finder, find_cluster
from rewinddb.server.membership.peers_note import note_in
from rewinddb.server.membership.recovery import Found, Rejoin
from rewinddb.server.membership.startup_ports import StartupPorts
from rewinddb.server.new_clusters.separation import leave_others, log_state, separate

if TYPE_CHECKING:
    from rewinddb.server.new_clusters.bootstrap import Bootstrapper


def enter_cluster(
    settings: Settings, folder: DataFolder, loop: asyncio.AbstractEventLoop, say: Callable[[str], None]
) -> Settings:
    """Returns the updated settings. Raises Stopped or RewindError."""
    from twisted.internet import reactor

    ports = StartupPorts(settings, loop, reactor, say)
    if folder.identity.is_separating:
        leave_others(folder)  # resume after a crash
    elif settings.cluster.as_new_cluster and settings.cluster.peers:
        _recover_with_peers(ports, folder)
    elif settings.cluster.as_new_cluster and (folder.has_cluster or not settings.bootstrap.vault):
        separate(folder, say)
    with ExitStack() as stack:
        bootstrapper = None
        if settings.bootstrap.vault and not folder.has_cluster:
            from rewinddb.server.new_clusters.bootstrap import Bootstrapper

            bootstrapper = stack.enter_context(closing(Bootstrapper(settings.bootstrap, folder, say)))
        if settings.cluster.peers:
            return find_cluster(ports, folder, None if bootstrapper is None else bootstrapper.attempt)
        if bootstrapper is not None and ports.run(_bootstrap_alone(ports, bootstrapper)):
            folder.adopt_staged()
        elif bootstrapper is not None and settings.cluster.as_new_cluster:
            folder.confirm()
    return settings


async def _bootstrap_alone(ports: StartupPorts, bootstrapper: Bootstrapper) -> bool:
    while (is_staged := await ports.deferred(bootstrapper.attempt())) is None:
        continue
    return is_staged


def _recover_with_peers(ports: StartupPorts, folder: DataFolder) -> None:
    """Handles `--as-new-cluster` when every server may have it. Does nothing for a directory without data."""
    identity, say = folder.identity, ports.say
    if not folder.has_cluster or (identity.peers and not identity.is_begun):
        return
    state = log_state(folder)
    if state.conf.voters in ((), (identity.member_id,)) and not state.conf.voters_outgoing:
        separate(folder, say)  # no quorum to lose: this is a copy, or was already separated
        return
    had_flag = note_in(folder).had_flag
    is_flag_new = not (folder.is_own_cluster if had_flag is None else had_flag)
    step = Finder(ports, folder).decide_recovery(state.conf, state.raft_term, state.last_index, is_flag_new)
    if isinstance(step, Found):
        separate(folder, say, is_recovery=True)
    elif isinstance(step, Rejoin):
        kept = folder.set_aside()
        say(f"{step.founder} has founded a new cluster, which this server joins. Its old data are kept in {kept}")
    else:
        say(f"--as-new-cluster has no effect: {step.why}")
