"""Clients that depend on the cluster's past: a subscriber that resumes, `undo --by`, and erasure.

Each action takes rows of `cards` that nobody has written since the start. In an aged run they are older than the log.
"""

from rethinkdb import r

from integration.consensus.chaos.administrator import finish_job
from integration.consensus.chaos.clients import COMPLETE
from integration.consensus.chaos.history import dropping, require
from integration.consensus.chaos.logins import User
from integration.consensus.chaos.schema import CARD_COUNT, CARDS, new_card, succeed_if
from integration.kit.subscriber import Subscriber

HAND_SIZE = 6


def _take_cards(actor):
    """Returns a selection of unused rows, and these rows by key."""
    first = next(actor.cluster.records.hands) * HAND_SIZE
    rows = {key: new_card(key) for key in range(first, first + HAND_SIZE)}
    if first + HAND_SIZE > CARD_COUNT:
        actor.write(CARDS.insert(list(rows.values()), conflict="replace"))
    return CARDS.between(first, first + HAND_SIZE), rows


def resumed_feed(actor, while_stopped=lambda: None):
    """Stops after any change, also within a query, and resumes on any member."""
    (cards, rows), rng = _take_cards(actor), actor.rng
    subscriber = Subscriber(rows, rng.choice(({}, {"is_open": True})), actor.history.patience_s)

    def write(version):
        keys = rng.sample(sorted(rows), 2)
        fields = rng.choice((None, {"n": version}, {"n": version, "is_open": False}))
        written = {key: fields and rows[key] | fields for key in keys}
        actor.write(CARDS.insert([*written.values()], conflict="replace") if fields else CARDS.get_all(*keys).delete())
        for key, row in written.items():
            subscriber.note_write(key, row)

    with dropping(rng.choice(actor.cluster.members).connect()) as connection:
        feed = subscriber.query(cards).run(connection)
        write(1)
        subscriber.read(feed, rng.randint(1, 2))
    for version in range(2, 7):
        write(version)
    while_stopped()
    while subscriber.pending:
        with dropping(rng.choice(actor.cluster.members).connect()) as connection:
            subscriber.read(subscriber.query(cards).run(connection), rng.randint(1, subscriber.pending))


def feed_resumed_after_a_fault(actor):
    resumed_feed(actor, actor.history.wait_for_next_fault)


class Clerk:
    """A user who does some correct work, and later some that has to be undone."""

    def __init__(self, actor):
        self._actor, self._user = actor, User(actor)
        self._cards, self._rows = _take_cards(actor)
        self._user.create("secret", CARDS)
        self._write(self._cards.update({"n": 1}))

    def make_mistakes(self):
        self._since = self._actor.run(r.now()).timestamp() + 0.002  # times in the log are whole milliseconds
        self._actor.history.until(lambda: self._actor.run(r.now()).timestamp() > self._since + 0.002, "time passes")
        self._write(self._cards.update({"n": -1}))
        self._write(self._cards.limit(1).delete())

    def undo_mistakes(self):
        job = finish_job(self._actor, "undos", user=self._user.name, since=r.epoch_time(self._since))
        rows = {row["id"]: row for row in self._actor.run(self._cards)}
        expected = {key: row | {"n": 1} for key, row in self._rows.items()}
        require(rows == expected, "`undo --by` reverts exactly the user's writes", (rows, job))

    def _write(self, query):
        connection = self._user.connect(self._actor.cluster.any(), "secret")
        succeed_if(connection is not None, "the member has no leader")
        with dropping(connection):
            succeed_if(not query.run(connection)["errors"], "partly written")


def undo_by_user_across_faults(actor):
    clerk = Clerk(actor)
    for step in (clerk.make_mistakes, clerk.undo_mistakes):
        actor.history.wait_for_next_fault()
        actor.close()  # the fault may have ended these connections
        step()


def erase(actor):
    """Succeeds only if all current members and the vault confirm it."""
    cards, rows = _take_cards(actor)
    erased, *kept = rows
    finish_job(actor, "erasures", table="test.cards", key=erased)
    keys = sorted(actor.run(cards["id"]))
    require(keys == kept, COMPLETE, f"after the erasure of {erased}, these rows remain: {keys}")
