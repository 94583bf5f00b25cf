"""`kill -9` of each process at each step of a cut-over: one side owns the data then, and no write is lost."""

import os
import sys
from contextlib import suppress
from functools import partial

import pytest
from rethinkdb import errors

from integration.altered_server import KILLING
from integration.backup_kit import SYSTEM, until
from integration.cluster_kit import free_port
from integration.cutover_kit import CUT_OVERS, Front, Writers, compare, make_shop, prepared
from integration.readers_kit import ROOT
from integration.replication_kit import SHOP

OVER = ("holding", "the source refuses writes", "the last changes arrive", "comparing both sides", "here")
BACK = ("returning", "the last changes are written back", "returned")
QUICK = ("the last changes arrive", "the last changes are written back")  # for others than the server, in a short run
ROUNDS = 20  # from here on it is a long one
NAMES = ("shop.rows", "shop.counters", "shop.direct")
VICTIMS = ("server", "children", "source")
STATES = {"following": "source", "replaced": "here"}


class World:
    """A source, and a server in front of it that kills somebody when `order` says so."""

    def __init__(self, source, folder):
        self.source, self.folder, self.port = source, folder, free_port()
        self.order = folder / "order"
        self.start()

    def start(self):
        command = (sys.executable, "-m", "integration.altered_server", KILLING, str(self.order))
        environment = {**os.environ, "PYTHONPATH": str(ROOT)}
        self.front = Front(self.folder / "front", self.source, self.port, command=command, environment=environment)

    def ask(self, query):
        with self.front.connect() as conn:
            return query(conn)

    def owner(self):
        """Who owns the data, once that is decided."""
        row = self.ask(SYSTEM.table("sources").get("main").run)
        return None if row is None else STATES.get(row["state"])

    def cut(self, action):
        """Asks for a cut-over; its error, if it has one."""
        answer = self.ask(CUT_OVERS.insert({"action": action, "accept": True, "wait": True}).run)
        return answer.get("first_error", "")

    def is_struck(self, action):
        """Asks for a cut-over, in which somebody is to be killed; whether that has happened."""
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
        """Gets to the state before the next step."""
        until(self.owner)
        if self.owner() != owner:
            if owner == "here":
                self.ask(lambda conn: compare(conn, *NAMES))
            until(lambda: not self.cut("cut_over" if owner == "here" else "cut_back"))
        if owner == "source":
            self.ask(lambda conn: compare(conn, *NAMES))


def make_tables(there):
    """Those of the writers, and one that is written to directly."""
    make_shop(there)
    SHOP.table_create("direct").run(there)


def kill_at_each(places, victim, source, folder):
    """A cut-over or the way back for each place, in which the victim is killed there. No write is lost or doubled."""
    world = World(source, folder)
    writers = Writers(world.port, count=4, are_patient=True, rest_s=0.03)
    try:
        world.ask(lambda conn: prepared(conn, source, folder, *NAMES))
        for place in places:
            world.give_to("here" if place in BACK else "source")
            pid = source.process.pid if hasattr(source, "process") else source.server.pid
            world.order.write_text(f"{place}\n{pid if victim == 'source' else victim}\n")
            until(partial(world.is_struck, "cut_back" if place in BACK else "cut_over"))
            if victim == "server":
                world.front.wait()
                world.start()
            if victim == "source":
                source.kill()  # waits for its end
                source.start()
            until(lambda: world.takes_writes(world.front))
            assert until(world.owner) == "here" or until(lambda: world.takes_writes(source))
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


@pytest.mark.parametrize("victim", VICTIMS)
def test_one_side_owns_the_data_whoever_is_killed(source, tmp_path, victim, request):
    is_quick = victim != "server" and request.config.getoption("--rounds") < ROUNDS
    with source.connect() as there:
        make_tables(there)
    kill_at_each(QUICK if is_quick else (*OVER, *BACK), victim, source, tmp_path)
