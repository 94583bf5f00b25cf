"""The server's end of a replication worker's pipe."""

import json
import queue

from rewinddb.migration.replication.worker.merge import FetchRows, FindRangeEnd, ReadRange
from rewinddb.migration.replication.worker.messages import ReadFailed, ReplicationEvent, TableSchema
from rewinddb.migration.replication.worker.outbox import EventOutbox
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.messages import encode_line, from_wire

WAIT_S = 20


class Events:
    """Receives events in their JSON form, and acknowledges them at once."""

    def __init__(self):
        self.queue = queue.SimpleQueue()
        self.outbox = EventOutbox(self.send)

    def send(self, event):
        self.outbox.acknowledge(getattr(event, "size", 0))
        self.queue.put(from_wire(json.loads(encode_line(event)), ReplicationEvent))

    def next(self):
        return self.queue.get(timeout=WAIT_S)

    def until(self, kind):
        """Returns the next event of a class. The classes of the events before it are left in `skipped`."""
        self.skipped = []
        while not isinstance(event := self.next(), kind):
            assert not isinstance(event, ReadFailed) and len(self.skipped) < 1000, event
            self.skipped.append(type(event))
        return event


def schema_of(config):
    return TableSchema(config["id"], config["db"], config["name"], config["primary_key"])


def _key(key):
    return None if key is None else primary_key_bytes(key)


def range_end(after):
    """Requests the end of the next five rows."""
    return FindRangeEnd(_key(after), 5)


def key_range(after=None, upto=None, is_whole=True):
    return ReadRange(_key(after), _key(upto), is_whole)


def fetch(*keys):
    return FetchRows(tuple(map(_key, keys)))
