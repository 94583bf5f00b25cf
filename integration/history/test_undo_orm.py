"""An application on an ORM ships ordinary bugs. After the steps of docs/undo.md, it equals a twin that had none."""

import re
import shlex
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.faults.own_clock import OwnClock
from integration.kit.vaults import SYSTEM

pytestmark = pytest.mark.needs("cc")

KEYS = range(16)
TABLES = ("orders", "customers", "carts", "products")


class Shops:
    """The application `app` and its twin get the same requests. Two minutes pass after each command."""

    def __init__(self, folder, stack):
        self._clock, self._passed_s, self._programs = OwnClock(folder), 0, []
        server = stack.enter_context(self._clock.server(folder / "data"))
        self._conn, self._address = stack.enter_context(server.connect()), f"127.0.0.1:{server.port}"
        for name in ("app", "twin"):
            r.db_create(name).run(self._conn)
            SYSTEM.table("users").insert({"id": name, "password": False}).run(self._conn)
            r.db(name).grant(name, {"read": True, "write": True, "config": True}).run(self._conn)
            command = [sys.executable, Path(__file__).with_name("orm_shop.py"), str(server.port), name]
            program = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
            self._programs.append(stack.enter_context(program))

    def wait(self, minutes):
        self._passed_s += 60 * minutes
        self._clock.set(self._passed_s, self._passed_s)

    def serve(self, *actions, keys=KEYS, bug="-", minutes=0):
        for key in keys:
            for action in actions:
                for program, release in zip(self._programs, (bug, "-"), strict=True):
                    program.stdin.write(f"{action},{key},{release}\n")
                    assert program.stdout.readline() == "done\n"
            self.wait(minutes / len(keys))

    def release(self, bug, *actions, keys=KEYS, minutes=8):
        """Runs a bad release, which ended five minutes ago."""
        self.wait(30)
        self.serve(*actions, keys=keys, bug=bug, minutes=minutes)
        self.wait(5)
        assert self.differences()

    def type(self, arguments):
        return self.paste(f"rewinddb {arguments} -c {self._address}")

    def paste(self, command):
        result = run_cli(*shlex.split(command)[1:])
        self.wait(2)
        return result.stderr + result.stdout

    def repair(self, selection):
        preview = self.type(f"undo {selection} --dry-run")
        report = self.paste(preview.splitlines()[-1].removeprefix("To carry this out: "))
        assert re.search(".* would be reverted.*", preview)[0].replace("would be ", "") in report
        assert self.differences() == []
        return report

    def differences(self):
        rows = (r.db(name).table(table).order_by("id").run(self._conn) for table in TABLES for name in ("app", "twin"))
        return [pair for table in rows for pair in zip(table, next(rows), strict=True) if pair[0] != pair[1]]


@pytest.fixture
def shops(tmp_path):
    with ExitStack() as stack:
        yield Shops(tmp_path, stack)


def ids(listing, word):
    return re.findall(rf"^(\d\S*) .* app@.*{word}", listing, re.MULTILINE)


def period(table):
    return f"--by app --table app.{table} --since -14m --until -4m"


def test_ordinary_bugs_are_repaired_with_the_printed_commands(shops):
    shops.serve("register", "order", "import_product")

    shops.release("new shape", "log_in")
    [query] = ids(shops.type("writes app.customers"), "update.*plan")
    assert "Warning" not in shops.repair(f"{query} --field plan")

    shops.serve("pay")
    shops.release("usual shape", "order", "pay", keys=range(16, 32))
    shops.serve("order", "pay", keys=[32])
    report = shops.repair(f"{period('orders')} --field total")
    assert "16 rows that the queries inserted" in report and "2 rows after it" in report

    shops.release("many shapes", "submit_form")
    shops.repair(f"{period('customers')} --field credit")
    assert len(ids(shops.type("writes app.customers"), "edited")) == len(KEYS)

    shops.release("upserts", "import_product", keys=[*range(24), *range(16, 20)])
    assert "20 rows reverted, 4 skipped" in shops.repair(f"{period('products')} --field price")

    shops.release("arrays", "view_cart")
    shops.serve("edit_cart", keys=range(4))
    assert re.search(r"items +2 +app.carts 1 ", shops.repair(f"{period('carts')} --field items"))

    for bug in ("cleared field", "removed field"):
        shops.release(bug, "edit_profile")
        preview = shops.type(f"undo {period('customers')} --dry-run")
        assert "12 of 16" in preview
        selection, value = re.search("rewinddb undo (.*) -c", preview)[1], re.search("`(.* --value .*)`", preview)[1]
        assert "12 rows reverted, 4 skipped" in shops.repair(f"{selection} {value}")

    shops.release("hours", "ship", keys=range(30), minutes=180)
    [last_hour] = ids(shops.type("writes app.orders"), "tax")
    warning = re.search("Warning: .* rows before it.*`(.*)`", shops.type(f"undo {last_hour} --dry-run"))
    [query] = ids(shops.paste(warning[1]), "tax")
    assert "Warning" not in shops.repair(f"{query} --field tax")
