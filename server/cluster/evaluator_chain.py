"""Builds the chain of evaluators that decides which member runs a query. DESIGN.md explains it.

    Forwarder ─► ViewRouter ─► ClusterEvaluator ─┬─► the server's evaluator     on a confirmed leader
                                                 └─► FollowerEvaluator          elsewhere

Each one runs a query, or raises NotLeader before any effect. The `Forwarder` then sends it to the leader.
"""

from rewinddb.consensus.node import Node
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import Forwarder
from rewinddb.reql.context.env import World
from rewinddb.reql.context.responses import Evaluator
from rewinddb.server.cluster.cluster_evaluator import ClusterEvaluator
from rewinddb.server.cluster.follower_evaluator import FollowerEvaluator
from rewinddb.server.cluster.follower_feeds import FollowerFeeds
from rewinddb.server.cluster.service import ClusterService, LinkChannel
from rewinddb.server.cluster.view_routing import ViewRouter
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.views import Views
from rewinddb.storage.machine import Machine


def evaluator_chain(
    evaluator: Evaluator,
    world: World,
    cluster: ClusterService,
    *,
    node: Node,
    machine: Machine,
    replica: Replica,
    views: Views,
    feeds: FollowerFeeds,
    fibers: FiberPool,
) -> Forwarder:
    on_follower = FollowerEvaluator(world, machine.store, node.follower_reads, feeds, fibers)
    router = ViewRouter(
        ClusterEvaluator(evaluator, on_follower, node, replica, fibers, world.system.is_local),
        evaluator,
        views,
        node,
        tables=lambda: cluster.remote_tables,
        forwarder=lambda: forwarder,
    )
    forwarder: Forwarder = Forwarder(
        router,
        LinkChannel(cluster.links),
        own_id=node.core.id,
        leader=lambda: node.leader_id,
        silent_ms=lambda: node.silent_ms,
        pool=fibers,
        feed_order=feeds,
        raft_term=lambda: node.core.raft_term,
        catalog=machine.catalog,
    )
    return forwarder
