"""The alert store of a server that cannot write to the log."""

from types import SimpleNamespace

from twisted.internet.defer import succeed

from rewinddb.model.documents import to_datum
from rewinddb.server.alerts.store import AlertStore


def local_store(stored, store, cluster_id, recorded=dict):
    """`store` receives the text of the server's file, and `stored` is what it last received.

    `recorded` returns the alerts of the log by their IDs.
    """
    catalog = SimpleNamespace(documents=lambda name: {key: to_datum(alert) for key, alert in recorded().items()})
    documents = SimpleNamespace(catalog=lambda: catalog, is_leader=lambda: False)
    return AlertStore(documents, stored, lambda text: succeed(store(text)), cluster_id, lambda: 0.0)
