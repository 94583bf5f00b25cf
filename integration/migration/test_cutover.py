"""Cutover and rollback while applications write through the proxy port."""

import pytest
from rethinkdb import errors, r

from integration.kit.cutovers import Front, Writers, compare, cut_over, make_shop, prepared
from integration.kit.replication import SHOP, source  # noqa: F401 - a fixture
from integration.kit.vaults import SYSTEM, moment


@pytest.fixture
def front(source, tmp_path):  # noqa: F811
    with Front(tmp_path / "front", source) as server:
        yield server


def restore(conn, **row):
    result = SYSTEM.table("restores").insert({**row, "wait": True}).run(conn)
    assert not result["errors"], result


@pytest.mark.parametrize("cycles", [2])
def test_no_write_is_lost_and_no_client_sees_an_error(source, front, tmp_path, cycles):  # noqa: F811
    with source.connect() as there, front.connect() as conn:
        make_shop(there)
        prepared(conn, source, tmp_path, "shop.rows", "shop.counters")
        writers = Writers(front.port, rest_s=0.03)
        for _ in range(cycles):
            cut_over(conn)
            refused = SHOP.table("rows").insert({"id": "direct"}).run(there)
            assert "This table is served by RewindDB at" in refused["first_error"]
            writers.await_progress()
            cut_over(conn, action="cut_back")
            writers.await_progress()
            compare(conn, "shop.rows", "shop.counters")
        writers.stop()
        writers.check(there)
        writers.check(conn)


def test_schema_and_user_changes_survive_rollback(source, front, tmp_path):  # noqa: F811
    with source.connect() as there, front.connect() as conn:
        make_shop(there)
        for name in ("dropped", "renamed"):
            SHOP.table_create(name).run(there)
            SHOP.table(name).index_create("old").run(there)
        SHOP.table("renamed").insert({"id": 1, "old": 1}).run(there)
        SHOP.table("counters").reconfigure(shards=2, replicas=1).run(there)
        SHOP.wait().run(there)
        SYSTEM.table("users").insert([{"id": name, "password": "first"} for name in ("app", "leaver")]).run(there)
        SHOP.table("counters").grant("app", {"read": True}).run(there)
        prepared(conn, source, tmp_path, "shop.rows", "shop.counters", "shop.dropped", "shop.renamed")
        cut_over(conn)

        r.db_create("fresh").run(conn)
        fresh = r.db("fresh")
        fresh.table_create("made", primary_key="code", durability="soft").run(conn)
        fresh.table("made").insert([{"code": code, "tags": ["a", code % 2]} for code in range(20)]).run(conn)
        fresh.table("made").index_create("tags", multi=True).run(conn)
        fresh.table("made").index_create("sum", r.row["code"] + 1).run(conn)
        fresh.table("made").set_write_hook(lambda context, old, new: new).run(conn)
        fresh.table_create("short_lived").run(conn)
        fresh.table_drop("short_lived").run(conn)
        SHOP.table_drop("dropped").run(conn)
        SHOP.table("renamed").index_rename("old", "new").run(conn)
        SHOP.table("renamed").config().update({"name": "other"}).run(conn)
        SHOP.table("other").insert({"id": 2, "old": 2}).run(conn)
        then = moment(conn)
        SHOP.table("counters").delete().run(conn)
        restore(conn, to=then, table="shop.counters", replace=True)
        SHOP.table_drop("counters").run(conn)
        restore(conn, to="before-drop:shop.counters", table="shop.counters")
        SYSTEM.table("users").get("app").update({"password": "second"}).run(conn)
        SYSTEM.table("users").get("leaver").delete().run(conn)
        assert cut_over(conn, action="cut_back", accept=False)["problems"] == []

        assert SHOP.table("counters").config()["shards"].count().run(there) == 2
        with front.connect(user="app", password="second") as app:
            assert SHOP.table("counters").count().run(app) == 7
        for name in ("app", "leaver"):
            with pytest.raises(errors.ReqlAuthError):
                front.connect(user=name, password="first")

        made = fresh.table("made")
        assert all(made.index_status()["ready"].run(there))
        assert sorted(SHOP.table_list().run(there)) == ["counters", "other", "rows"]
        assert fresh.table_list().run(there) == ["made"]
        assert sorted(made.index_list().run(there)) == ["sum", "tags"]
        assert made.get_all(0, index="tags").count().run(there) == 10
        assert made.get_all(6, index="sum")["code"].nth(0).run(there) == 5
        config = made.config().run(there)
        assert (config["primary_key"], config["durability"], config["write_hook"] is None) == ("code", "soft", False)
        assert made.insert({"code": 100}).run(there)["inserted"] == 1
        assert SHOP.table("other").index_list().run(there) == ["new"]
        assert list(SHOP.table("other").order_by(index="id")["id"].run(there)) == [1, 2]
