"""The collections that a new cluster drops or disables are named as the packages that own them name them."""

from rewinddb.backup.service.documents import BACKUPS, SCHEDULES, TASKS, VAULTS
from rewinddb.backup.service.erasure.member import PURGES
from rewinddb.backup.service.erasure.request import ERASURES
from rewinddb.backup.service.restore.request import RESTORES
from rewinddb.backup.service.undo.request import UNDOS
from rewinddb.backup.vaults.replication_gaps import COPY_STATES
from rewinddb.migration.replication.documents import COMPARISONS, REPLICATED_TABLES, REPLICATED_USERS, SOURCES
from rewinddb.migration.replication.ownership import OWNERSHIP
from rewinddb.server.alerts.documents import ALERTS, TARGETS
from rewinddb.server.cluster.new_log import DISABLED_COLLECTIONS, DROPPED_COLLECTIONS
from rewinddb.server.system_tables.server_info import SERVERS


def test_collection_names_match_their_owners():
    backup = (VAULTS, BACKUPS, TASKS, RESTORES, UNDOS, ERASURES, PURGES)
    replication = (SOURCES, REPLICATED_TABLES, REPLICATED_USERS, COMPARISONS, OWNERSHIP)
    assert set(DROPPED_COLLECTIONS) == {
        SERVERS.name,
        COPY_STATES,
        *(one.name for one in (*backup, *replication, ALERTS)),
    }
    assert set(DISABLED_COLLECTIONS) == {SCHEDULES.name, TARGETS.name}
