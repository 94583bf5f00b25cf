"""A world whose changefeeds can resume from its log."""

from collections.abc import Sequence
from typing import Any

import orjson
from twisted.internet.task import Clock

from rewinddb.consensus.messages import Entry
from rewinddb.model.erasure import ERASURE_LIST, Erasure, KeyDigests
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.log.effect import DELETE_ROW
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.env import PastData
from rewinddb.reql.feeds.hub import FeedHub
from tests.reql.conftest import SmallWorld


class Log:
    """The applied entries, readable from `first` on."""

    def __init__(self, world: SmallWorld) -> None:
        self.kept = [Entry(index + 1, 1) for index in range(world.machine.applied_index)]
        self.states = {}  # by log index
        self.first = 1
        apply = world.machine.apply

        def record(entries: Sequence[tuple[int, bytes]]) -> None:
            self.kept += [Entry(index, 1, data=payload) for index, payload in entries]
            apply(entries)
            self.states[world.machine.applied_index] = world.machine.store.view()

        world.machine.apply = record  # type: ignore[method-assign]

    def first_index(self) -> int:
        return self.first

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        return [entry for entry in self.kept if max(low, self.first) <= entry.index < high]


class FeedWorld(SmallWorld):
    """A world with changefeeds and a log."""

    def __init__(self) -> None:
        super().__init__()
        self.history = Log(self)
        self.data.past = self.history
        self.clock, self.has_history = Clock(), True
        watched = self.machine.watched
        hub = FeedHub(
            watched.add, watched.discard, lambda wake: wake(), self.clock.callLater, progress=self.machine.progress
        )
        self.feeds = hub
        self.machine.on_changes = hub.on_changes
        self.make_table("t", [])

    def past_data(self, env, at):
        if not self.has_history:
            raise ReqlOpFailedError("The history begins later.")
        return PastData(self.history.states[int(at.removeprefix("index:"))], 0)

    def trim_log(self):
        self.history.first = self.machine.applied_index + 1

    def forget_replaced_rows(self):
        self.machine.replaced.restart(self.machine.applied_index + 1)

    def position(self, query):
        return self.open(query.changes(heartbeat=1))[1][0]["position"]

    def missed(self, query, position):
        return [(one["old_val"], one["new_val"]) for one in self.open(query.changes(resume_after=position))[1]]

    def open(self, query: Any) -> Any:
        answer = self.start(query)
        return answer.cursor, [orjson.loads(item) for item in answer.items]

    def read_changes(self, cursor: Any) -> list[Any]:
        """Returns the changes that are available now."""
        return [orjson.loads(item) for item in cursor.first_batch().items]


def erase(world, key):
    [table_id], key = world.machine.catalog.tables, primary_key_bytes(key)
    erasure = Erasure(
        id=(name := f"e{world.machine.applied_index}"),
        name="test.t",
        cluster_id="",
        log_index=world.machine.applied_index + 1,
        tables=((table_id, ""),),
        keys=KeyDigests.of("secret", [key]),
    )
    world.apply((DELETE_ROW, table_id, key), ERASURE_LIST.put(world.machine.catalog, name, erasure))
