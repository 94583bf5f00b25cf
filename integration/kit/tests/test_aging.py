"""The fixture `aged_cluster` has the past that it claims, and its faults take effect."""

import pytest
from rethinkdb import errors, r

from integration.kit.aging import OLD_ROWS, OLD_TABLE, SYSTEM, VAULT
from integration.kit.vaults import done
from integration.kit.waiting import wait_until


def test_aged_cluster_has_lost_its_past_and_kept_its_rows(aged_cluster):
    [leader], [founder] = aged_cluster.members, aged_cluster.removed
    assert [row["id"] for row in aged_cluster.rows()] == [leader.id] != [founder.id]
    with leader.connect() as conn:
        assert OLD_TABLE.order_by("id").run(conn) == OLD_ROWS
        expired = SYSTEM.table("backups").filter(r.row["images"][0]["expired"]).coerce_to("array")
        [backup] = wait_until(lambda: expired.run(conn))
        with pytest.raises(errors.ReqlOpFailedError):
            OLD_TABLE.count().run(conn, at=f"index:{backup['log_index']}")
        for outage in (aged_cluster.aging.vault_hanging, aged_cluster.aging.vault_paused):
            with outage():
                wait_until(lambda: OLD_TABLE.insert({}).run(conn) and VAULT["gap"].run(conn) > 3)
        done(conn, "erasures", table="test.old", key=1)
