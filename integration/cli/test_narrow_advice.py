"""A suggested command changes no more than what its message is about."""

import re
import shlex
import shutil

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.vaults import add_vault, moment

pytestmark = pytest.mark.own_vaults


def test_value_hint_keeps_to_the_selected_part_of_an_array(server, conn):
    carts = r.table("carts")
    r.table_create("carts").run(conn)
    carts.insert([{"id": key, "items": [{"sku": "a", "price": 5, "qty": 1}]} for key in range(3)]).run(conn)
    selection = "undo", "-c", f"127.0.0.1:{server.port}", "--by", "admin", "--since", moment(conn)
    for key, price in enumerate((0, 0, 7)):
        carts.get(key).update({"items": [{"sku": "a", "price": price, "qty": 2}]}).run(conn)
    [hint] = re.findall("`(--field .*)` selects", run_cli(*selection, "--field", "items.0.price", "--dry-run").stdout)
    run_cli(*selection, *shlex.split(hint))
    items = [cart["items"][0] for cart in carts.order_by("id").run(conn)]
    assert [(item["price"], item["qty"]) for item in items] == [(5, 2), (5, 2), (7, 2)]


def test_giving_up_a_lost_hold_keeps_that_of_another_vault(server, conn, tmp_path):
    address = "-c", f"127.0.0.1:{server.port}"
    for name in ("lossy", "sound"):
        add_vault(conn, (tmp_path / name).as_uri(), name)
    run_cli("backup", "--full", "--hold", *address)
    held = max((tmp_path / "lossy/images").iterdir(), key=lambda path: int(path.name.split("-")[1]))
    run_cli("backup", "--full", *address)
    shutil.rmtree(held)
    [advice] = set(re.findall("`rewinddb (hold [^`]*)`", run_cli("verify", *address, expect=1).stderr))
    run_cli(*shlex.split(advice))
    assert [path.parent.parent.name for path in tmp_path.glob("*/holds/*")] == ["sound"]
