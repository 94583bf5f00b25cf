"""Builds a server's `Replica` from its Raft node, state machine and log store."""

from __future__ import annotations

from collections.abc import Callable

from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.node import Node
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.feeds.hub import FeedHub
from rewinddb.server.data.replica import Replica
from rewinddb.storage.machine import Machine
from rewinddb.storage.pending_writes import PendingWrites


def make_replica(
    node: Node,
    machine: Machine,
    store: LogStore,
    fibers: FiberPool,
    now_ms: Callable[[], int],
    feeds: FeedHub,
    on_soft_write: Callable[[int], None] | None,
) -> Replica:
    """`store` provides log entries for resumed feeds. For `on_soft_write`, see `Replica`."""
    return Replica(
        node,
        machine.store,
        PendingWrites(machine.store),
        fibers,
        now_ms,
        machine.note_proposed,
        past=store,
        on_catalog_changed=feeds.written,
        on_soft_write=on_soft_write,
        followed=machine.watched,
    )
