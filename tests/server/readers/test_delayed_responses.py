"""Write responses wait until the readers' changefeeds have received the change."""

from types import SimpleNamespace

from rewinddb.server.readers.delayed_responses import DelayedResponses, WatchedTables


class World:
    def __init__(self):
        self.requested, self.own, self.changes, self.noted = [], {}, [], []
        self.tables = WatchedTables()
        self.held = DelayedResponses(
            self.tables,
            lambda *arguments: self.changes.append(arguments),
            lambda log_index: self.own.get(log_index),
            lambda reader, log_index: self.requested.append((reader, log_index)),
            self.noted.append,
        )
        self.answered = []

    def write(self, log_index, table_id):
        self.held.on_changes(log_index, 0, [SimpleNamespace(table_id=table_id)])
        later = self.held.pending_delivery(log_index)
        if later is None:
            self.answered.append(log_index)
        else:
            later.append(lambda: self.answered.append(log_index))


def test_watched_tables_are_reference_counted():
    world = World()
    world.tables.add(1)
    world.held.watch("a", [1, 2])
    world.held.watch("b", [2])
    assert world.tables.tables == {1, 2}
    world.held.watch("a", [])
    world.tables.discard(1)
    assert world.tables.tables == {2}
    world.held.remove_reader("b")
    assert world.tables.tables == set()


def test_response_waits_for_watching_readers():
    world = World()
    world.held.watch("a", [1])
    world.held.watch("b", [1, 2])
    world.write(5, 1)
    world.write(6, 2)
    world.write(7, 3)
    assert world.answered == [7]
    assert sorted(world.requested) == [("a", 5), ("b", 5), ("b", 6)]
    assert len(world.changes) == 3 and world.noted == [5, 6]
    world.held.on_delivered("b", 5)
    assert world.answered == [7]
    world.held.on_delivered("a", 5)
    assert world.answered == [7, 5]
    world.held.on_delivered("b", 9)
    assert world.answered == [7, 5, 6]


def test_exited_reader_releases_responses():
    world = World()
    world.held.watch("a", [1])
    world.write(5, 1)
    world.held.remove_reader("a")
    assert world.answered == [5]


def test_response_waits_for_server_feeds():
    world = World()
    world.held.watch("a", [1])
    world.own[5] = []
    world.write(5, 1)
    world.held.on_delivered("a", 5)
    assert world.answered == []
    for call in world.own.pop(5):
        call()
    assert world.answered == [5]


def test_response_waits_for_server_feeds_that_still_evaluate():
    """Their hub no longer tracks the entry by then."""
    world = World()
    world.own[5] = own = []
    world.held.watch("a", [1])
    world.write(5, 1)
    del world.own[5]
    world.held.on_delivered("a", 5)
    assert world.answered == []
    for call in own:
        call()
    assert world.answered == [5]
