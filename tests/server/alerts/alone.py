"""The alert store of a server that cannot write to the log."""

from types import SimpleNamespace

from twisted.internet.defer import succeed

from rewinddb.model.catalog import Catalog
from rewinddb.server.alerts.store import AlertStore


def local_store(stored, store, cluster_id):
    """`store` receives the text of the server's file, and `stored` is what it last received."""
    catalog = Catalog()
    documents = SimpleNamespace(catalog=lambda: catalog, is_leader=lambda: False)
    return AlertStore(documents, stored, lambda text: succeed(store(text)), cluster_id, lambda: 0.0)
