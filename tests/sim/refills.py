"""Damages the rows of a simulated server, and requests its refill. The node's part is the real one."""

from typing import TYPE_CHECKING

from rewinddb.consensus.messages import REFILL_CONTEXT, Kind, Message
from rewinddb.server.cluster.cluster import UNFIT_DELAY_TIMEOUTS
from tests.sim.server import SimServer

if TYPE_CHECKING:
    from tests.sim.simulation import Simulation


def request_refill(simulation: Simulation, server: SimServer) -> None:
    """Repeats until the rows are replaced. Any other server may answer, even one that lags or was removed."""
    rng = simulation.world.rng
    if not server.is_damaged:
        return
    simulation.world.after(rng.uniform(0.05, 1.0), request_refill, simulation, server)
    sources = [one for one in server.others() if one.node.applied_index and not one.node.core.log.snapshot]
    if not server.is_running or server.clock.missed is not None:
        return
    node = server.node
    node.core.campaign_delay_ticks = UNFIT_DELAY_TIMEOUTS * node.core.config.election_ticks
    if node.is_leader or not sources:
        node.resume_applying()
        if node.is_leader and node.core.others and not node.core.transferee:
            node.transfer_leadership(rng.choice(node.core.others))
    else:
        node.pause_applying()
        source = rng.choice(sources)
        source.send([Message(Kind.SNAPSHOT, server.id, source.id, context=REFILL_CONTEXT, snapshot=source.newest())])
