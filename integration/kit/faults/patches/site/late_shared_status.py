"""A member sends its first shared status five seconds late."""

from itertools import count


def skip_first_ticks(module):
    tick, ticks = module.SharedStatus.tick, count()
    module.SharedStatus.tick = lambda status: tick(status) if next(ticks) >= 5 else None


CONSTANTS = {}
CHANGES = {"rewinddb.server.cluster.shared_status": skip_first_ticks}
