"""The order of a connection's writes under every kind of refusal and delay, against a model.

Real forwarders run on a simulated network. The model is each client's list of writes: those that take effect do so
once, after the earlier `noreply` ones, and as their outcomes say.
"""

import random
from collections import defaultdict, deque
from types import SimpleNamespace

import orjson
import pytest
from rethinkdb import r
from rethinkdb.ast import ReQLEncoder
from twisted.internet.task import Clock

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NotLeader, ReqlOpFailedError, ReqlQueryLogicError
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.forward import LEADER_WAIT_S, Forwarder
from rewinddb.proxy.query_analysis import Ordering, may_write, ordering_of
from rewinddb.proxy.query_start import QueryEntryPoint
from rewinddb.reql.context.responses import ATOM, DeferredResponse, QueryContext, Response

MEMBERS = (1, 2, 3)
READER, RELAY = 8, 9  # a reader process of member 1, and that member's end of their channel
T = r.table("t")


def encode(query, **options):
    return ReQLEncoder().encode([1, query, options]).encode()


class Link:
    """One direction between two processes. It holds `capacity` requests."""

    def __init__(self):
        self.messages, self.capacity, self.is_up, self.is_stalled, self.on_drained = deque(), 100, True, False, None


class Process:
    """The evaluator and the channel of one forwarder."""

    max_bytes = 1 << 20

    def __init__(self, world, me, local=None):
        self.world, self.me = world, me
        self.leader, self.term = (2, 1) if me in MEMBERS else (RELAY, 0)
        self.forwarder = Forwarder(
            local or self,
            self,
            own_id=me,
            leader=lambda: self.leader,
            raft_term=lambda: self.term,
            silent_ms=int,
            pool=world.pool,
            catalog=Catalog(),
            shared_order=local and local.order,
        )

    def try_inline(self, body, context):
        if self.world.leader != self.me or not may_write(body) or self.world.rng.random() < 0.5:
            return None
        self.world.apply(body)
        return b"1"

    def start(self, body, context):
        world, term = self.world, self.world.term
        if not may_write(body):
            return Response(ATOM, [b"%d" % self.me])
        if world.happens("slow query"):
            world.pool.sleep(world.rng.random() / 20)
        if (world.leader, world.term) != (self.me, term) or world.happens("refusal"):
            raise NotLeader("refused")
        if world.happens("invalid query"):
            raise ReqlQueryLogicError("invalid")
        error = NotLeader("the batch was refused") if world.happens("late refusal") else world.apply(body)
        return DeferredResponse(Response(ATOM, [b"1"]), lambda done: world.clock.callLater(0.02, done, error))

    def send(self, member, payload):
        link = self.world.links[self.me, member]
        if link.is_up:
            link.messages.append(payload)
        return link.is_up

    def offer(self, member, payload):
        link = self.world.links[self.me, member]
        return len(link.messages) < link.capacity and self.send(member, payload)

    def when_drained(self, member, call):
        link = self.world.links[self.me, member]
        link.on_drained = call
        return link.is_up


class Client(QueryEntryPoint):
    def __init__(self, world, process, name):
        self.forwarder, self.name, self.writes = world.processes[process].forwarder, name, []
        super().__init__(self.forwarder, world.pool)
        self.context = QueryContext("jane", ("client", name), name, world.pool, accepts_deferred=True)

    def send(self, query=None, *, noreply=True, **options):
        body = encode(T.insert({"client": self.name, "n": len(self.writes)}) if query is None else query, **options)
        context = self.context.without_reply() if noreply else self.context
        self.writes.append(write := SimpleNamespace(body=body, context=context, fiber=None, outcome=None))
        if self.start(0, body, context) is not None:
            write.outcome = Response(ATOM, [])
        return write

    def _adopt(self, token, body, context):
        return self.writes[-1]

    def _evaluate(self, write):
        return self.forwarder.start(write.body, write.context)

    def _answered(self, write, answer, error):
        write.outcome = error or answer


class World:
    def __init__(self, seed=0, faults=()):
        self.rng, self.faults, self.clock = random.Random(seed), faults, Clock()
        self.pool = FiberPool(self.clock, self.clock.seconds)
        self.leader, self.term = 2, 1
        self.links, self.applied = defaultdict(Link), defaultdict(list)
        self.processes = {me: Process(self, me) for me in (*MEMBERS, READER)}
        self.processes[RELAY] = Process(self, RELAY, self.processes[1].forwarder)
        self.clients = [Client(self, process, name) for name, process in enumerate((1, 1, 2, READER))]

    def happens(self, fault, chance=0.1):
        return fault in self.faults and self.rng.random() < chance

    def apply(self, body):
        row = orjson.loads(body)[1][1][1]
        self.applied[row["client"]].append(row["n"])

    def step(self, seconds=0.01):
        rng = self.rng
        if self.happens("election", 0.04):
            self.leader, self.term = rng.choice((*MEMBERS, None)), self.term + 1
        for me in MEMBERS:
            if me == self.leader or rng.random() < 0.3:
                self.processes[me].leader, self.processes[me].term = self.leader, self.term
            self.processes[me].forwarder.tick()
        for (sender, receiver), link in list(self.links.items()):
            if self.happens("slow link", 0.05):
                link.capacity, link.is_stalled = rng.choice((1, 3, 100)), rng.random() < 0.3
            link.is_up = not (sender in MEMBERS and self.happens("broken link", 0.01))
            if not link.is_up:
                link.messages.clear()
                self.processes[sender].forwarder.lost(receiver)
                self.processes[receiver].forwarder.lost(sender)
            for _ in range(0 if link.is_stalled else rng.randint(0, len(link.messages))):
                self.processes[receiver].forwarder.on_message(sender, link.messages.popleft())
            if link.on_drained and len(link.messages) < link.capacity:
                call, link.on_drained = link.on_drained, None
                call()
        self.clock.advance(seconds)

    def heal(self):
        self.faults, self.leader, self.term = (), 2, self.term + (self.leader != 2)
        for link in self.links.values():
            link.is_stalled = False
        for _ in range(2000):
            if not any(process.forwarder._queues for process in self.processes.values()) and all(
                write.outcome for client in self.clients for write in client.writes
            ):
                return
            self.step()
        pytest.fail("a write hangs")


HARMLESS = ("election", "refusal", "slow link", "slow query")
LOSSY = (*HARMLESS, "broken link", "late refusal", "invalid query", "cancellation")


@pytest.mark.parametrize("faults", [HARMLESS, LOSSY], ids=["harmless", "lossy"])
@pytest.mark.parametrize("seed", range(10))
def test_writes_take_effect_once_and_in_order(seed, faults):
    world = World(seed, faults)
    for _ in range(300):
        client = world.rng.choice(world.clients)
        client.send(noreply=world.rng.random() < 0.7)
        if world.happens("cancellation"):
            world.pool.interrupt(world.rng.choice(client.writes[-5:]), "killed")
        world.step()
    world.heal()
    for client in world.clients:
        applied = world.applied[client.name]
        assert len(applied) == len(set(applied)) > 0
        for n, write in enumerate(client.writes):
            if faults is HARMLESS or isinstance(write.outcome, Response):
                assert n in applied
            if isinstance(write.outcome, ReqlOpFailedError):
                assert n not in applied
            if write.context.noreply and n in applied:
                assert max(applied[: applied.index(n) + 1]) == n
        assert not client.context.needs_fiber


def test_writes_are_sent_without_awaiting_each_other_and_a_read_follows_them():
    world = World()
    client, other = world.clients[:2]
    for _ in range(20):
        client.send()
    assert len(world.links[1, 2].messages) == 20
    reads = [one.send(T, noreply=False) for one in (client, other)]
    world.heal()
    assert [read.outcome.items for read in reads] == [[b"2"], [b"1"]]


@pytest.mark.parametrize(
    ("read", "options", "member"),
    [
        (T.get("view"), {}, 2),
        (T.filter({"view": "outdated"}), {}, 2),
        (T.get([152, 1]), {}, 2),  # 152 is the number of the term `changes`
        (T, {"view": "v"}, 1),
        (T, {"read_mode": "outdated"}, 1),
        (T.changes(), {}, 1),
    ],
)
def test_route_of_a_read_after_a_write_depends_on_its_terms_and_not_on_its_data(read, options, member):
    world = World()
    world.clients[0].send()
    sent = world.clients[0].send(read, noreply=False, **options)
    world.heal()
    assert sent.outcome.items == [b"%d" % member]


def test_congested_link_fails_no_write_however_long_it_takes():
    world = World()
    world.links[1, 2].capacity, world.links[1, 2].is_stalled = 1, True
    for _ in range(10):
        world.clients[0].send()
        world.step(LEADER_WAIT_S)
    world.heal()
    assert world.applied[0] == list(range(10))


def test_time_in_the_queue_counts_toward_the_wait_for_a_leader():
    world = World()
    world.processes[1].leader = None
    early = [world.clients[0].send() for _ in range(5)]
    world.clock.pump([0.051] * 150)
    late = world.clients[0].send()
    world.clock.pump([0.051] * 60)
    assert {type(write.outcome) for write in early} == {ReqlOpFailedError}
    assert late.outcome is None
    world.heal()
    assert world.applied[0] == [5]


@pytest.mark.parametrize(
    ("body", "ordering"),
    [
        (encode(T.insert({"names": ["rethinkdb"], "numbers": [152, 177]})), Ordering.FULL),
        (encode(r.expr([{}]).for_each(lambda row: T.insert(row))), Ordering.FULL),
        (encode(r.table_create("t")), Ordering.FULL),
        (b'[1, [54, [[15, ["t"]]]]]', Ordering.FULL),
        (encode(T.insert(T.changes())), Ordering.FOLLOWS),
        (encode(T.insert(T.wait())), Ordering.FOLLOWS),
        (encode(T.index_wait()), Ordering.FOLLOWS),
        (encode(T.count()), Ordering.NONE),
        (encode(r.db("rethinkdb").table("jobs").delete()), Ordering.NONE),
        (encode(r.table("jobs").delete(), db=r.db("rethinkdb")), Ordering.NONE),
    ],
)
def test_exemptions(body, ordering):
    assert ordering_of(body, lambda: None) is ordering
