"""What the table `erasures` stores, and when it refuses a job."""

from typing import Any

from rethinkdb import r
from twisted.internet.defer import DeferredLock

from rewinddb.history.erasure.request import ERASURES, erasures_table
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.features import ERASURE
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.queue import JobQueue
from tests.reql.conftest import SmallWorld

INSERT = r.db("rethinkdb").table("erasures").insert({"id": "e", "table": "test.t", "keys": ["erika", "erika"]})


def follower(keys: dict[str, list[bytes]]) -> SmallWorld:
    """A world in which jobs stay queued."""
    world = SmallWorld()
    unused: Any = None
    documents = SystemDocuments(lambda: world.machine.catalog, unused, bool, int, unused, DeferredLock())
    queue = JobQueue(ERASURES, documents, seconds=float, work=unused, describe=unused)
    world.system.add(erasures_table(queue, keys))
    return world


def test_keys_stay_out_of_the_document() -> None:
    keys = {}
    world = follower(keys)
    assert world.run(INSERT)["inserted"] == 1
    stored = world.machine.catalog.documents(ERASURES.name)["e"]
    assert stored["key_count"] == 1
    assert "erika" not in str(stored)
    assert keys["e"].keys == ("erika", "erika")


def test_erasure_is_refused_while_the_gate_is_closed() -> None:
    def refuse(feature: str) -> None:
        raise ReqlOpFailedError(feature)

    keys: dict[str, list[bytes]] = {}
    world = follower(keys)
    world.data.require_feature = refuse
    assert world.run(INSERT)["first_error"] == ERASURE
    assert not keys
