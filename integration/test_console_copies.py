"""The console and the live copy of another server: how it begins and ends, and what was missing at a moment."""

from integration.backup_kit import SYSTEM, until
from integration.console_kit import now
from integration.replication_kit import SHOP, follow, in_step, status


def test_another_server_is_followed(source, there, conn, page):
    SHOP.table_create("orders").run(there)
    SHOP.table("orders").insert([{"id": n} for n in range(50)]).run(there)
    browser = page("cluster")
    browser.click("text=Follow a RethinkDB")
    browser.fill(".dialog input", f"127.0.0.1:{source.port}")
    browser.fill(".dialog label:nth-of-type(3) input", "shop")
    browser.click("text=Follow")
    browser.until("#main [role=status]", "^1 table up to date$")
    assert SHOP.table("orders").count().run(conn) == 50
    browser.click("text=Stop following")
    browser.click("text=Stop")
    browser.until("text=Follow a RethinkDB")


def test_pages_of_the_past_say_that_a_copy_was_not_in_step(source, there, conn, page):
    users = SHOP.table("users")
    SHOP.table_create("users").run(there)
    users.insert({"id": 1, "name": "Jo"}).run(there)
    follow(conn, source)
    in_step(conn, "shop.users")
    gaps = SYSTEM.table("differences").get(["-1h", "latest", ["shop.users"]])["not_in_step"]
    until(lambda: gaps[0]["until"].run(conn))
    source.kill()
    until(lambda: not status(conn)["in_step"])
    moment = now()
    source.start()
    with source.connect() as again:
        users.wait().run(again)
        users.get(1).update({"name": "Joan"}).run(again)
    in_step(conn, "shop.users")
    until(lambda: gaps[-1]["until"].run(conn) and gaps.count().run(conn) == 2)

    browser = page(f"data/shop/users?at={moment}")
    said = r"shop\.users was not in step with its source from .* to .*: changes of that time are missing"
    browser.until(".content [role=note]", said)
    browser.click(".grid .line")
    browser.until(".drawer [role=note]", said)
    browser = page(f"time?from={moment}")
    browser.until("text=What changed")
    browser.until(".card [role=note]", said)
    browser = page("data/shop/users")
    browser.until(".grid", "Joan")
    assert not browser.is_there(".content [role=note]")
    assert browser.complaints() == []


def test_a_copied_user_has_the_password_of_the_source(source, there, conn, page):
    SHOP.table_create("orders").run(there)
    SYSTEM.table("users").insert({"id": "app", "password": "theirs"}).run(there)
    SHOP.grant("app", {"read": True}).run(there)
    follow(conn, source)
    until(lambda: SYSTEM.table("users").get("app").run(conn))
    browser = page("users")
    browser.until("[aria-label=app]", "has the password of the RethinkDB that is followed")
    SYSTEM.table("users").get("app").update({"password": "ours"}).run(conn)
    browser = page("users")
    browser.until("[aria-label=app]", "has a password")
