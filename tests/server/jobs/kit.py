"""A catalog behind a log that applies proposals late, for tests of code that writes system documents."""

from twisted.internet.defer import Deferred

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import put_effect, to_datum
from rewinddb.model.errors import NotLeader, Overloaded
from rewinddb.server.data.catalog_lock import CatalogLock
from rewinddb.server.jobs.documents import EVENT_LOG, SystemDocuments


class LateLog:
    """Proposals stay in flight until `apply_all` is called."""

    def __init__(self):
        self.catalog = Catalog()
        self.now_ms = 1_000_000_000_000
        self.is_leader = True
        self.is_full = False
        self.in_flight = []
        self.proposals = 0
        self.feed_wakeups = 0
        self.documents = SystemDocuments(
            catalog=lambda: self.catalog,
            propose=self._propose,
            is_leader=lambda: self.is_leader,
            now_ms=lambda: self.now_ms,
            changed=self._wake_feeds,
            lock=CatalogLock(None),
        )

    def _propose(self, effects):
        if not self.is_leader:
            raise NotLeader("not the leader")
        if self.is_full:
            raise Overloaded("the log is full")
        self.proposals += 1
        self.in_flight.append((effects, Deferred()))
        return self.in_flight[-1][1]

    def _wake_feeds(self):
        self.feed_wakeups += 1

    def seconds(self):
        return self.now_ms / 1000

    def apply_all(self):
        while self.in_flight:
            effects, applied = self.in_flight.pop(0)
            self.apply(*effects)
            applied.callback(None)

    def apply(self, *effects):
        """Applies effects immediately, as if another leader had committed them."""
        for effect in effects:
            self.catalog.apply(to_datum(effect))
        for effect in effects:
            if queue := self.documents.queues.get(effect[1]):
                queue.on_applied()

    def put(self, collection, document):
        """Stores a typed document under its ID immediately."""
        self.apply(put_effect(collection.name, document.id, document))

    def stored(self, collection):
        self.apply_all()
        return self.catalog.documents(collection.name)

    def all(self, collection):
        self.apply_all()
        return self.documents.all(collection)

    def events(self):
        self.apply_all()
        return [row["event"] for _, row in sorted(self.catalog.documents(EVENT_LOG).items())]
