"""A reader's changefeeds and their acknowledgements to the server."""

from types import SimpleNamespace

from rewinddb.server.readers.channel import MessageKind
from rewinddb.server.readers.feeds import ReaderFeeds


class World:
    def __init__(self):
        self.sent, self.scheduled, self.starts_on_demand, self.watched = [], [], [], set()
        self.feeds = ReaderFeeds(
            self.watched,
            SimpleNamespace(send=lambda kind, body: self.sent.append((kind, body))),
            SimpleNamespace(wait_for=lambda begin: begin(self.starts_on_demand.append)),
            soon=self.scheduled.append,
            later=lambda delay, call: self.scheduled.append(call),
            seconds=lambda: 0.0,
            follow=lambda up_to: self.follow(up_to),
        )
        self.left = 0  # loop iterations until the log is applied

    def follow(self, up_to):
        self.left -= 1
        return self.left < 0

    def run_iteration(self):
        scheduled, self.scheduled[:] = self.scheduled.copy(), []
        for call in scheduled:
            call()


def test_feed_opens_after_the_watch_is_acknowledged():
    world = World()
    feed = world.feeds.hub.subscribe(3, 100)
    assert world.sent == [(MessageKind.WATCH, [3])] and world.watched == {3}
    world.feeds.wait_for_watch_ack()
    assert world.starts_on_demand == []
    world.feeds.on_watch_ack()
    assert world.starts_on_demand == [None]
    world.feeds.wait_for_watch_ack()
    assert world.starts_on_demand == [None]
    world.feeds.hub.leave(feed)
    assert world.sent[-1] == (MessageKind.WATCH, []) and world.watched == set()


def test_delivery_is_acknowledged_once_applied():
    world = World()
    world.left = 2
    world.feeds.deliver_up_to(7)
    world.feeds.deliver_up_to(9)
    world.run_iteration()
    world.run_iteration()
    assert world.sent == []
    world.run_iteration()
    world.run_iteration()
    assert world.sent == [(MessageKind.DELIVERED, 9)]


def test_delivery_is_acknowledged_after_waking_feeds():
    world = World()
    feed = world.feeds.hub.subscribe(3, 100)
    woken = []
    feed.listen(lambda: woken.append(len(world.sent)))
    world.feeds.on_changes(7, 0, [SimpleNamespace(table_id=3, key=b"k", old=None, new=b"{}")])
    world.feeds.deliver_up_to(7)
    assert world.sent == [(MessageKind.WATCH, [3])]
    world.run_iteration()
    assert woken == [1] and len(world.sent) == 1
    world.run_iteration()
    world.run_iteration()
    assert world.sent == [(MessageKind.WATCH, [3]), (MessageKind.DELIVERED, 7)]


def test_delivery_is_not_acknowledged_while_a_feed_evaluates():
    """The server's request arrives after the hub's round has ended, while the feed's fiber still runs."""
    world = World()
    feed = world.feeds.hub.subscribe(3, 100)
    working = [True]
    feed.listen(lambda: lambda: working[0])
    world.feeds.on_changes(7, 0, [SimpleNamespace(table_id=3, key=b"k", old=None, new=b"{}")])
    for _ in range(5):
        world.run_iteration()
    world.feeds.deliver_up_to(7)
    for _ in range(5):
        world.run_iteration()
    assert world.sent == [(MessageKind.WATCH, [3])]
    working[0] = False
    for _ in range(5):
        world.run_iteration()
    assert world.sent == [(MessageKind.WATCH, [3]), (MessageKind.DELIVERED, 7)]
