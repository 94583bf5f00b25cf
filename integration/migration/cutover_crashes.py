"""Kills a process at each step of a cutover or a rollback."""

import os
import sys
from contextlib import suppress
from functools import partial

from rethinkdb import errors

from integration.kit.clusters import free_port
from integration.kit.cutovers import CUT_OVERS, Front, Writers, compare, make_shop, prepared
from integration.kit.faults.altered_server import KILLING
from integration.kit.readers import ROOT
from integration.kit.replication import SHOP
from integration.kit.server_watch import expect_exit
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

OVER = ("holding", "the source refuses writes", "the last changes arrive", "comparing both sides", "here")
BACK = ("returning", "the last changes are written back", "returned")
NAMES = ("shop.rows", "shop.counters", "shop.direct")
VICTIMS = ("server", "children", "source")
STATES = {"following": "source", "replaced": "here"}


class World:
    """A source, and a proxy that kills a process as the file `order` directs."""

    def __init__(self, source, directory):
        self.source, self.directory, self.port = source, directory, free_port()
        self.order = directory / "order"
        self.start()

    def start(self):
        command = (sys.executable, "-m", "integration.kit.faults.altered_server", KILLING, str(self.order))
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        self.front = Front(self.directory / "front", self.source, self.port, command=command, environment=environment)

    def ask(self, query):
        with self.front.connect() as conn:
            return query(conn)

    def owner(self):
        """The side that owns the data, or None while that is undecided."""
        row = self.ask(SYSTEM.table("sources").get("main").run)
        return None if row is None else STATES.get(row["state"])

    def cut(self, action):
        """Runs a job and returns its error, or ""."""
        answer = self.ask(CUT_OVERS.insert({"action": action, "accept": True, "wait": True}).run)
        return answer.get("first_error", "")

    def is_struck(self, action):
        """Runs a job, and returns whether the ordered kill has happened."""
        with suppress(errors.ReqlDriverError):  # the connection ends with the server, and with the source
            self.cut(action)
        return not self.order.exists()

    def takes_writes(self, server):
        try:
            with server.connect() as conn:
                return not SHOP.table("direct").insert({"id": "once"}, conflict="replace").run(conn)["errors"]
        except errors.ReqlError:
            return False

    def give_to(self, owner):
        """Makes a side the owner."""
        wait_until(self.owner)
        if self.owner() != owner:
            if owner == "here":
                self.ask(lambda conn: compare(conn, *NAMES))
            wait_until(lambda: not self.cut("cut_over" if owner == "here" else "cut_back"))
        if owner == "source":
            self.ask(lambda conn: compare(conn, *NAMES))


def make_tables(there):
    """Creates the writers' tables, and one for direct writes."""
    make_shop(there)
    SHOP.table_create("direct").run(there)


def kill_at_each(steps, victim, source, directory):
    """For each step, runs a cutover or rollback and kills the victim there. No write may be lost or duplicated."""
    expect_exit("code -9")
    world = World(source, directory)
    writers = Writers(world.port, count=4, are_patient=True, rest_s=0.03)
    try:
        world.ask(lambda conn: prepared(conn, source, directory, *NAMES))
        for step in steps:
            world.give_to("here" if step in BACK else "source")
            pid = source.process.pid if hasattr(source, "process") else source.server.pid
            world.order.write_text(f"{step}\n{pid if victim == 'source' else victim}\n")
            wait_until(partial(world.is_struck, "cut_back" if step in BACK else "cut_over"))
            if victim == "server":
                world.front.wait()
                world.start()
            if victim == "source":
                source.kill()  # waits for its end
                source.start()
            wait_until(lambda: world.takes_writes(world.front))
            assert wait_until(world.owner) == "here" or wait_until(lambda: world.takes_writes(source))
            assert world.owner() == "source" or not world.takes_writes(source), "two would own the data"
        world.give_to("source")
        writers.stop()
        with source.connect() as there:
            writers.check(there)
        world.ask(lambda conn: compare(conn, *NAMES))
        world.ask(writers.check)
    finally:
        writers.stop()
        world.front.kill()
