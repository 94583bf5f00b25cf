"""The server states reported by health probes."""

from enum import Enum


class ServerState(Enum):
    """A server's readiness. The value is the body of the probe response."""

    STARTING = "starting"
    WAITING = "waiting for a leader or its data"
    STALLED = "stalled, slow or cut off from the leader"
    READY = "ready"
    NOT_CURRENT = "demoted or replaced"
    STOPPING = "stopping"
