"""The faults. Each affects only the run's own processes and links, leaves a majority, and is healed when it returns."""

import socket
from contextlib import ExitStack, contextmanager, nullcontext

from rethinkdb import r

from integration.consensus.chaos import logins, past
from integration.consensus.chaos.history import Actor, disconnect, require
from integration.consensus.chaos.schema import BOARD, NOTES, succeed_if
from integration.kit.aging import PADDING, SNAPSHOT_INSTALLED
from integration.kit.clusters import reset_on_close
from integration.kit.faults.cpu_quota import cpu_quota
from integration.kit.raw_driver import LOG_IN, RawDriver, encode
from rewinddb.operating_system.tls_client import client_context

BEYOND_PING_INTERVAL_S = 1.1
BEYOND_PING_TIMEOUT_S = 7.0
KINDS = (
    "reset_links",
    "reset_clients",
    "one_way_link",
    "silent_links",
    "pause",
    "starve",
    "kill",
    "planned_restart",
    "snapshot",
    "replace_member",
    "hang_vault",
    "pause_vault",
    "trim_log",
)


class Faults(Actor):
    """Injects every kind of fault once per round, in a random order."""

    def run_rounds(self, count, names):
        kinds = [getattr(self, name) for name in names]
        self.history.expect(*names)
        for self._round in range(count):
            for kind in self.rng.sample(kinds, len(kinds)):
                self._leader = self.cluster.wait_until_healthy()
                self.history.sleep(self.rng.uniform(0.5, 1.0))  # clients reconnect, and open their streams
                self.history.note(f"{kind.__name__}; {self._leader.name} leads")
                kind()
                self.history.count(kind.__name__)
                with self.history.resting():
                    self.cluster.wait_until_healthy()
                self.history.fault_healed()

    def _victim(self, leader_share=0.6):
        victim = self._leader if self.rng.random() < leader_share else self._other_than(self._leader)
        self.history.note(f"  on {victim.name}")
        return victim

    def _other_than(self, server):
        return self.rng.choice([other for other in self.cluster.members if other is not server])

    @contextmanager
    def _paused(self, server):
        server.pause()
        try:
            yield
        finally:
            server.resume()

    def reset_links(self):
        """Resets a server's links while it is paused, so that unread data precede each reset."""
        for leader_share in (1, 1, 0):
            victim = self._victim(leader_share)
            # An outgoing connection receives only pongs. Hold one back, and deliver it during the pause.
            self.cluster.proxies.cut = {(self._other_than(victim).id, victim.id)}
            self.history.sleep(BEYOND_PING_INTERVAL_S)
            with self._paused(victim):
                self.cluster.heal()
                self.history.sleep(0.03)  # after a longer pause, a heartbeat is due, and its write meets the reset
                self.cluster.proxies.reset(victim.id)
            self.history.sleep(0.3)

    def reset_clients(self):
        """On every server, clients send a request and die, some of them with an open changefeed."""
        for server in self.cluster.members:
            self.history.until(lambda server=server: self._reset_clients_of(server), "clients connect")

    def _reset_clients_of(self, server):
        with ExitStack() as sockets:
            drivers = [RawDriver(0, self._log_in(server, sockets)) for _ in range(2)]
            drivers[0].ask(encode(BOARD.changes()))
            web = sockets.enter_context(socket.create_connection(("127.0.0.1", server.http_port)))
            with self._paused(server):
                for driver in drivers:
                    driver.send(1, encode(r.expr(1), noreply=True))
                    reset_on_close(driver.socket)
                web.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
                reset_on_close(web)
                sockets.close()
        return True

    def _log_in(self, server, sockets):
        connected = socket.create_connection(("127.0.0.1", server.driver_port), self.history.patience_s)
        if server.is_tls:
            context = client_context(self.cluster.certificate[0])
            connected = context.wrap_socket(connected, server_hostname="127.0.0.1")
        sockets.enter_context(connected)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connected.sendall(LOG_IN)
        succeed_if(connected.recv(100) == b"SUCCESS\0", "the login failed")
        return connected

    def _duration_s(self):
        return self.rng.choice((self.rng.uniform(0.5, 3.0), BEYOND_PING_TIMEOUT_S))

    def one_way_link(self):
        """One direction between two servers delivers nothing."""
        victim = self._victim()
        pair = self.rng.sample((victim.id, self._other_than(victim).id), 2)
        self.cluster.proxies.cut = {tuple(pair)}
        self.history.sleep(self._duration_s())
        self.cluster.heal()

    def silent_links(self):
        """A server's links stay open, but deliver nothing until later."""
        self.cluster.isolate(self._victim())
        self.history.sleep(self._duration_s())
        self.cluster.heal()

    def pause(self):
        with self._paused(self._victim()):
            self.history.sleep(self._duration_s())

    def starve(self):
        """A server gets a tenth of a core."""
        with cpu_quota(self._victim(leader_share=0.3).process.pid, 0.1):
            self.history.sleep(BEYOND_PING_TIMEOUT_S)

    def kill(self):
        victim = self._victim()
        victim.is_meant_to_run = False
        victim.kill()
        victim.restart()

    def planned_restart(self):
        victim = self._victim(leader_share=0.6 if self._round else 1)
        victim.is_meant_to_run = False
        code = victim.process.stop()
        require(code == 0, "a planned stop succeeds", f"{victim.name} exited with {code}")
        victim.restart()

    def replace_member(self):
        """A new member joins and leads, perhaps while the vault is away. Then an old one is lost and removed."""
        history, aging, victim = self.history, self.cluster.aging, self._victim()
        outage = self.rng.choice((nullcontext, aging.vault_paused, aging.vault_hanging))
        history.note(f"  in {outage.__name__}")
        clerk = history.until(lambda: past.Clerk(self), "a user writes")
        with outage():
            successor = self.cluster.add(victim.is_tls, victim.readers)
            if self.cluster.is_aged:
                history.until(successor.checkpoint_indexes, "the new member takes a checkpoint")
            has_mistakes = history.attempt("writes after a member has joined", clerk.make_mistakes)
            aging.lead(successor)
        aging.wait_until_archived()
        victim.successor, victim.is_meant_to_run = successor, False
        aging.remove(victim)
        if has_mistakes:
            history.attempt("an undo on a new member", clerk.undo_mistakes)
        history.until(lambda: past.erase(self) is None, "an erasure succeeds after a member was removed", pause_s=1)

    def hang_vault(self):
        with self.cluster.aging.vault_hanging():
            self.history.sleep(self._duration_s())

    def pause_vault(self):
        with self.cluster.aging.vault_paused():
            self.history.sleep(self._duration_s())

    def trim_log(self):
        """Only an aged cluster has checkpoints, which expire too."""
        if self.cluster.is_aged:
            self.cluster.aging.expire_checkpoints()
        else:
            self.cluster.aging.trim_log()

    def snapshot(self):
        """A follower is cut off until it needs a snapshot, in which a user is recreated and a password is changed."""
        self.history.until(self._lag_until_snapshot, "a member catches up by a snapshot")

    def _lag_until_snapshot(self):
        history = self.history
        self._leader = self.cluster.wait_until_healthy()
        victim = self._victim(leader_share=0)
        recreated, changed = logins.User(self), logins.User(self)
        for user in (recreated, changed):
            user.create("old", NOTES)
        history.until(lambda: self.is_caught_up(victim), "the member catches up")
        installed = victim.output.count(SNAPSHOT_INSTALLED)
        with ExitStack() as connections:
            former_owner = recreated.connect(victim, "old")
            succeed_if(former_owner is not None, "the member has no leader")
            connections.callback(disconnect, former_owner)
            with self._cut_off(victim):
                recreated.recreate()
                changed.set_password("new")
                self._release_log_beyond(victim)
                unconfirmed = changed.connect(victim, "old")
                require(unconfirmed is not None, "logins work without a leader")
                connections.callback(disconnect, unconfirmed)
                NOTES.count().run(unconfirmed, read_mode="outdated")
            history.attempt("a login without a leader", lambda: logins.check_old_password(unconfirmed))
            history.until(lambda: self.is_caught_up(victim), "the member catches up")
            history.attempt("a login from before a snapshot", lambda: logins.check_former_owner(former_owner))
        return victim.output.count(SNAPSHOT_INSTALLED) > installed  # a new leader may have had the entries

    @contextmanager
    def _cut_off(self, victim):
        self.cluster.isolate(victim)
        self.avoided = victim
        try:
            yield
        finally:
            self.avoided = None
            self.cluster.proxies.reset(victim.id)
            self.cluster.heal()

    def _release_log_beyond(self, victim):
        """Writes until the leader has released entries that the victim lacks."""
        others = [server for server in self.cluster.members if server is not victim]
        self.write(NOTES.insert({}))
        newest = max(server.first_indexes()[-1] for server in others)

        def is_released():
            if any(server.first_indexes()[-1] <= newest for server in others):
                self.write(
                    PADDING.insert({"id": 1, "noise": r.binary(self.rng.randbytes(300_000))}, conflict="replace")
                )
            return any(server.first_indexes()[0] > newest for server in others)

        self.history.until(is_released, "the log is released")
