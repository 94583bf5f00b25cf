"""Takes the manual's screenshots of the console: `make pictures`.

A server gets a shop's history of three weeks, with busy days and quiet nights, nightly backups, drills, and a
dropped table.
"""

import math
import random
import re
import sys
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from rethinkdb import r

from integration.kit.browser import Browser
from integration.kit.faults.own_clock import OwnClock
from integration.kit.faults.patches import patched
from integration.kit.vaults import add_vault, done, shipped
from rewinddb.app.server_process import COMMAND

DAYS = 21
HOUR_S = 3600
FIRST = "Ada Grace Alan Edsger Barbara Donald Margaret Radia Ken Frances John Shafi Leslie Hedy Tim"
LAST = "Lovelace Hopper Turing Dijkstra Liskov Knuth Hamilton Perlman Thompson Allen Backus Lamport Lamarr"
# With fewer cities, a scan would be as fast as an index, so there would be no advice.
CITIES = (
    *("Berlin", "Lisbon", "Oslo", "Vienna", "Madrid", "Prague", "Dublin", "Athens", "Zurich", "Turin"),
    *("Riga", "Porto", "Lyon", "Ghent", "Malmo", "Krakow", "Leeds", "Split", "Bern", "Sofia"),
)
STATES = ("open", "paid", "sent", "returned")


class Shop:
    """A server whose clock starts in the past, with a simulated workload."""

    def __init__(self, directory, rng):
        self.directory = directory
        self.rng = rng
        self.clock = OwnClock(directory, -DAYS * 24 * HOUR_S)
        self.server = self.clock.server(
            directory / "data", "--name", "berlin", command=patched(COMMAND, "lasting_memory")
        )
        self.conn = self.server.connect()
        self.conn.use("shop")
        self.orders = 0

    def set_clock(self, hours):
        """Sets the clock to `hours` ago, as if the machine had been running since the start."""
        self.clock.set(-hours * HOUR_S, (DAYS * 24 - hours) * HOUR_S)

    def open(self, vault):
        r.db_create("shop").run(self.conn)
        for name in ("customers", "orders", "products", "sessions", "coupons"):
            r.table_create(name).run(self.conn)
        r.db_drop("test").run(self.conn)
        r.table("orders").index_create("status").run(self.conn)
        r.table("orders").index_create("customer").run(self.conn)
        people = [self.person(number) for number in range(3000)]
        r.table("customers").insert(people).run(self.conn)
        r.table("coupons").insert([{"id": f"SPRING{n}", "percent": 5 + n % 20} for n in range(240)]).run(self.conn)
        names = [f"{thing} {kind}" for thing in ("Lamp", "Chair", "Desk", "Shelf") for kind in CITIES[:10]]
        goods = [
            {
                "id": n,
                "name": names[n % 40],
                "group": "chairs" if n % 4 else "lamps",
                "price": 20 + 7 * (n % 40),
                "stock": 50,
            }
            for n in range(9200)
        ]
        r.table("products").insert(goods).run(self.conn)
        r.db("rethinkdb").table("users").insert({"id": "anna", "password": False}).run(self.conn)
        r.db("shop").grant("anna", {"read": True, "write": True}).run(self.conn)
        add_vault(self.conn, vault.as_uri())
        done(self.conn)

    def person(self, number):
        rng = self.rng
        return {
            "id": number,
            "name": f"{rng.choice(FIRST.split())} {rng.choice(LAST.split())}",
            "city": rng.choice(CITIES),
            "balance": round(rng.random() * 900, 2),
            "address": {"street": f"{rng.randrange(1, 99)} Main Street", "zip": str(rng.randrange(10000, 99999))},
        }

    def order(self):
        self.orders += 1
        product = self.rng.randrange(40)
        return {
            "id": self.orders,
            "customer": self.rng.randrange(3000),
            "status": "open",
            "product": product,
            "total": 20 + 7 * product,
        }

    def hour(self, busy):
        """Writes one hour of orders."""
        count = int(busy * self.rng.uniform(0.7, 1.3))
        r.table("orders").insert([self.order() for _ in range(count)]).run(self.conn)
        some = [self.rng.randrange(1, self.orders + 1) for _ in range(count // 2)]
        if some:
            r.table("orders").get_all(*some).update({"status": self.rng.choice(STATES)}).run(self.conn)

    def mistake(self):
        """Anna's filter matches too much; two prices are then corrected manually."""
        with self.server.connect(user="anna", db="shop") as conn:
            r.table("products").filter({"group": "lamps"}).update({"price": 0, "sale": True}).run(conn)
        for key, price in ((8, 35), (12, 15)):
            r.table("products").get(key).update({"price": price}).run(self.conn)

    def write_history(self):
        """Writes three weeks of history."""
        for hours in range(DAYS * 24, 0, -2):
            self.set_clock(hours)
            timestamp = datetime.now(UTC) - timedelta(hours=hours)
            sun = max(0.0, math.sin((timestamp.hour - 6) / 24 * 2 * math.pi))
            self.hour(4 + 90 * sun * (0.4 if timestamp.weekday() > 4 else 1.0))
            if hours % 24 == 0:
                done(self.conn)
            if hours % 96 == 0:
                done(self.conn, "backup_tasks", task="drill")
            if hours == 52:
                r.table_drop("coupons").run(self.conn)
            if hours == 28:
                self.mistake()
        self.set_clock(0)
        schedules = r.db("rethinkdb").table("backup_schedules")
        schedules.insert({"name": "nightly", "cron": "0 3 * * *", "timezone": "Europe/Berlin"}).run(self.conn)
        schedules.insert({"name": "drill", "cron": "0 5 * * 0", "timezone": "Europe/Berlin", "action": "drill"}).run(
            self.conn
        )
        for balance in (120.5, 80, 912.25):
            r.table("customers").get(7).update({"balance": balance}).run(self.conn)
        shipped(self.conn)

    def generate_traffic(self, seconds):
        """Reads and updates customers, to fill the chart."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            key = self.rng.randrange(3000)
            r.table("customers").get(key).run(self.conn)
            if self.rng.random() < 0.4:
                r.table("customers").get(key).update({"balance": round(self.rng.random() * 900, 2)}).run(self.conn)
            time.sleep(self.rng.expovariate(60 + 40 * math.sin(time.monotonic() / 3)))

    def run_reports(self):
        """Replaces the query statistics with those of an application that has one index and lacks another."""
        r.db("rethinkdb").table("query_stats").delete().run(self.conn)
        with self.server.connect(user="anna", db="shop") as conn:
            for number in range(200):
                r.table("customers").get(number).run(conn)
                r.table("orders").filter({"customer": number}).count().run(conn)
            for city in CITIES * 2:
                r.table("customers").filter({"city": city}).sum("balance").run(conn)


def pictures(shop, browser, directory):
    port = re.search(r"administrative HTTP connections on port (\d+)", shop.server.output)[1]
    base = f"http://127.0.0.1:{port}"
    directory.mkdir(parents=True, exist_ok=True)

    def capture(name, path, wait, is_dark=False):
        browser.emulate(1280, 800, is_dark)
        browser.open("about:blank")
        browser.open(f"{base}/#/{path}")
        wait()
        time.sleep(0.5)
        browser.screenshot(directory / f"{name}.png")

    def overview():
        browser.until(".headline", "All good")
        browser.until(".strip .writes")
        shop.generate_traffic(30)

    at = (datetime.now(UTC) - timedelta(hours=53)).isoformat(timespec="seconds").replace("+00:00", "Z")

    def document():
        browser.until(".grid .line")
        browser.fill("[type=search]", "7")
        browser.until("[role=status]", "^1 document$")
        browser.click(".grid .line")
        browser.until(".versions li:nth-child(2) .version")
        browser.click(".versions li:nth-child(2) .version")

    def accident():
        browser.click(".marks a[title*=anna]")
        browser.until(".undo-summary button", "Undo 2,300 rows")

    def queries():
        shop.run_reports()
        browser.until(".shapes", "An index on city")

    capture("overview", "", overview)
    capture("accident", "", accident)
    capture("past", f"data/shop/coupons?at={at}", lambda: browser.until(".grid .line:nth-child(5)"))
    capture("document", "data/shop/customers", document)
    capture("time", f"time?from={at}", lambda: browser.until("tbody", "shop.orders"), is_dark=True)
    capture("queries", "queries", queries)


def main(directory):
    # The overview would warn about a vault on the file system of the data.
    with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryDirectory(dir="/dev/shm") as vault:
        shop = Shop(Path(scratch), random.Random(4))
        browser = Browser()
        try:
            shop.open(Path(vault))
            shop.write_history()
            pictures(shop, browser, directory)
        finally:
            browser.close()
            shop.server.kill()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
