"""Changefeeds on `order_by(...).limit(n)`. All feeds of one query share a ranking, which newcomers join.

Whichever feed reads first brings the ranking up to date, and leaves the resulting elements with the ranking for
the others. It may yield or be interrupted meanwhile, so it works on a copy, which counts only if no other feed was
faster.

Invariant: no overflow is reported. A feed that falls behind gets the net difference to the shared ranking.
"""

import weakref
from typing import Any, Final

from rewinddb.reql.context.env import Env
from rewinddb.reql.context.responses import ORDER_BY_LIMIT_FEED
from rewinddb.reql.feeds.channel import ChangeLink, Subscription
from rewinddb.reql.feeds.ranking import OrderPrefix, PrefixUpdate, SliceOrder
from rewinddb.reql.feeds.streams import FeedOptions, SharingFeed
from rewinddb.reql.streams.operations import Rows

MAX_STEPS: Final = 1000  # for more changes at once, only the net result is reported


class SharedRanking:
    """The first rows after `count` changes of a channel. It does not keep their `link` alive, nor so all later ones.

    Attributes:
        steps: The elements that recent links gave, oldest first, while a feed has yet to read them.
    """

    __slots__ = ("count", "link", "prefix", "steps")

    def __init__(self, prefix: OrderPrefix, link: ChangeLink) -> None:
        self.steps: weakref.WeakKeyDictionary[ChangeLink, Rows] = weakref.WeakKeyDictionary()
        self.move(prefix, link)

    def move(self, prefix: OrderPrefix, link: ChangeLink) -> None:
        self.prefix, self.count, self.link = prefix, link.count, weakref.ref(link)

    def add_step(self, link: ChangeLink, elements: Rows) -> None:
        """Records a link's elements, and drops those of links so old that their readers get the net result."""
        self.steps[link] = elements
        while link.count - (oldest := next(iter(self.steps))).count > MAX_STEPS:
            del self.steps[oldest]


class LimitFeed(SharingFeed):
    """A feed of the first rows in an order."""

    note = ORDER_BY_LIMIT_FEED

    def __init__(self, env: Env, feed: Subscription, options: FeedOptions, order: SliceOrder) -> None:
        super().__init__(env, feed, options)
        self._order = order
        self._has_overflowed = False
        self._group = group = feed.join(object()) if options.query is None else self._join_group()
        if group.ranking is None:
            link = feed.at
            ranking = SharedRanking(order.read_prefix(env), link)
            group.ranking = group.ranking or ranking
        self._ranking: SharedRanking = group.ranking
        self._update_ranking(env)
        self._take_links()
        self._prefix = self._ranking.prefix  # the subscriber has its rows within the limit

    def initial_chunks(self, env: Env) -> Any:
        elements = []
        for offset, entry in enumerate(self._prefix.entries[: self._order.count]):
            element = {"new_val": entry.row}
            if self.options.include_offsets:
                element["new_offset"] = offset
            elements.append(element)
        return iter([elements])

    def texts(self, env: Env) -> list[bytes] | None:
        if self._output_key is None or self._expanding or not self.is_streaming_changes:
            return super().texts(env)
        elements, link = self._take_elements(env)
        if not elements:
            return []
        texts = None if link is None else link.cached(self._output_key)
        return self._output_of(env, elements, link) if texts is None else texts

    def body(self, max_rows: int, max_bytes: int) -> bytes | None:
        is_behind = self._has_overflowed or self._ranking.count - self.feed.at.count > MAX_STEPS
        body = None if is_behind else super().body(max_rows, max_bytes)
        if body is not None:
            self._prefix = self._ranking.prefix
        return body

    def _new_changes(self, env: Env) -> Rows:
        return self._take_elements(env)[0]

    def _report_overflow(self, env: Env, skipped: int) -> Rows:
        self._has_overflowed = True
        self.feed.drop_queue()
        self.feed.take_skipped()
        return self._new_changes(env)

    def _take_elements(self, env: Env) -> tuple[Rows, ChangeLink | None]:
        """Dequeues the changes. Returns their elements, and the link that has exactly these, if there is one."""
        feed, ranking = self.feed, self._ranking
        if feed.failure is None or feed.at is not feed.tail:
            self._update_ranking(env)
        if feed.failure is not None and feed.at is feed.tail:
            raise feed.failure
        if feed.dropped_count:  # it has overflowed meanwhile
            return [], None
        is_behind = self._has_overflowed or ranking.count - feed.at.count > MAX_STEPS
        links = [link for link in self._take_links() if link in ranking.steps]
        before, self._prefix, self._has_overflowed = self._prefix, ranking.prefix, False
        if is_behind or (len(links) > 1 and self.options.squash_s is not None):
            return PrefixUpdate(before, self._order, self.options).replace(self._prefix), None
        elements = [element for link in links for element in ranking.steps[link]]
        return elements, links[0] if len(links) == 1 else None

    def _take_links(self) -> list[ChangeLink]:
        """Dequeues the links that the ranking includes."""
        feed = self.feed
        links = _links_after(feed.at, min(self._ranking.count, feed.tail.count))
        if links:
            feed.at = links[-1]
        return links

    def _update_ranking(self, env: Env) -> None:
        """Makes the ranking include the changes that are queued now."""
        ranking, tail = self._ranking, self.feed.tail
        while (count := ranking.count) < tail.count:
            update, start = PrefixUpdate(ranking.prefix, self._order, self.options), ranking.link()
            if start is None or tail.count - count > MAX_STEPS:
                links, elements = [tail], update.replace(self._order.read_prefix(env))
            else:
                links = _links_after(start, tail.count)
                elements = update.apply(env, [change for link in links for change in link.changes])
            if ranking.count == count:
                ranking.move(update.prefix, tail)
                if elements:
                    ranking.add_step(links.pop(), elements)
                for link in links:
                    link.cache(self._group, [])


def _links_after(link: ChangeLink, count: int) -> list[ChangeLink]:
    """Returns the following links, up to the one that ends with this number of changes."""
    links = []
    while link.count < count:
        assert link.next is not None
        link = link.next
        links.append(link)
    return links
