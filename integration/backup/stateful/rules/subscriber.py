"""A subscriber stops after any change, and resumes after any commands. It gets every change once, or an error."""

from dataclasses import dataclass

from rethinkdb.errors import ReqlOpFailedError

from integration import DEADLINE_S
from integration.backup.stateful.machine import reql_table, step
from integration.backup.stateful.operations import FLAG, INSERT, KEYS, TOGGLE, bursts
from integration.backup.stateful.oracle import ADMIN, Table, require
from integration.backup.stateful.rules.clients import ClientRules
from integration.kit.subscriber import Subscriber


@dataclass
class Subscription:
    """drops, log_start: those of the table and the server at the start. noted: the writes that `subscriber` knows."""

    subscriber: Subscriber
    table: Table
    drops: int
    log_start: tuple
    noted: set

    def note_writes(self):
        for write in self.table.writes:
            if write not in self.noted:
                self.noted.add(write)
                self.subscriber.note_write(write.key, write.after)


class SubscriberRules(ClientRules):
    subscription = None

    @step(weight=4, when=lambda self: self.subscription is None)
    def subscribe(self):
        table, condition = self.choose_table(), self.choose([{}, {FLAG: True}])
        if table.is_append_only:
            self.toggle_hook_of(table)
        self.log(f"subscribe to {table}, filter {condition}; stop after the first change")
        subscriber = Subscriber(table.rows, condition, DEADLINE_S)
        self.subscription = Subscription(subscriber, table, table.drops, self.server.log_start, set(table.writes))
        with self.server.connect() as conn:
            feed = subscriber.query(reql_table(table.full_name)).run(conn)
            self.run_write(ADMIN, table, self.choose([KEYS[:1], KEYS]), TOGGLE if KEYS[0] in table.rows else INSERT)
            self.subscription.note_writes()
            subscriber.read(feed, 1)
        for operation in self.draw(bursts):
            self.run_write(ADMIN, table, KEYS, operation)

    @step(weight=4, when=lambda self: self.subscription is not None)
    def resume(self):
        subscription = self.subscription
        subscriber, table = subscription.subscriber, subscription.table
        subscription.note_writes()
        count = self.choose([subscriber.pending, self.choose(range(subscriber.pending + 1))])
        self.log(f"resume the feed on {table}, and stop after {count} of {subscriber.pending} changes")
        is_replaced = table.drops != subscription.drops
        with self.server.connect() as conn:
            try:
                feed = subscriber.query(reql_table(table.full_name)).run(conn)
                require(not is_replaced, "feed-position", "a position of a replaced table was accepted")
                subscriber.read(feed, count)
            except ReqlOpFailedError as error:
                require(is_replaced or self.server.log_start != subscription.log_start, "feed-refused", error.message)
                self.subscription = None

    def forget_row(self, tables, key):
        if self.subscription is not None and self.subscription.table in tables:
            self.subscription.subscriber.note_erasure(key)
        super().forget_row(tables, key)
