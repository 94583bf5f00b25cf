"""Migration from RethinkDB: replication, proxy mode, cutover, rollback, and restores into a RethinkDB cluster."""

from typing import Final

CUTOVERS_TABLE: Final = "cut_overs"
REPLICA_STATES_TABLE: Final = "replica_states"
