"""The collections that a new cluster drops or disables are named as the packages that own them name them."""

from rewinddb.backup.service.documents import SCHEDULES, VAULTS
from rewinddb.backup.service.promised_images import PROMISED_IMAGES
from rewinddb.backup.vaults.planning.replication_gaps import COPY_STATES
from rewinddb.history.erasure.member import PURGES
from rewinddb.migration.replication.documents import (
    ACCOUNTS,
    ENDED_REPLICATION,
    PER_TABLE,
    REPLICATED_TABLES,
    REPLICATED_USERS,
    SOURCES,
)
from rewinddb.migration.replication.ownership import OWNERSHIP
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, delete_effect, put_effect
from rewinddb.server.alerts.documents import ALERTS, TARGETS
from rewinddb.server.cluster.new_log import DISABLED_COLLECTIONS, DROPPED_COLLECTIONS, copy_effects
from rewinddb.server.data.destructive_queries import FINDINGS, OPEN_RUNS
from rewinddb.server.data.protected_history import PROTECTIONS
from rewinddb.server.integrity import comparison
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import JobDocument
from rewinddb.server.system_tables.server_info import SERVERS


def test_collection_names_match_their_owners():
    backup = (VAULTS, PURGES)
    replication = (SOURCES, REPLICATED_TABLES, REPLICATED_USERS, *PER_TABLE, ACCOUNTS, ENDED_REPLICATION, OWNERSHIP)
    assert set(DROPPED_COLLECTIONS) ^ {
        comparison.COMPARISONS.name,
        PROMISED_IMAGES.name,
        FINDINGS.name,
        OPEN_RUNS.name,
    } == {
        SERVERS.name,
        COPY_STATES,
        *(one.name for one in (*backup, *replication, ALERTS, PROTECTIONS)),
    }
    assert set(DISABLED_COLLECTIONS) == {SCHEDULES.name, TARGETS.name}


def test_jobs_of_any_kind_are_dropped():
    catalog, job = Catalog(), JobDocument(id="j", name="j", requested=Timestamp.at(0), requested_by="admin")
    catalog.apply(Collection("new_jobs", JobDocument).put(catalog, "j", job))
    catalog.apply(put_effect("others", "j", {"id": "j", "name": "j", "state": "queued"}))
    assert copy_effects(catalog, "cluster") == [delete_effect("new_jobs", "j")]
