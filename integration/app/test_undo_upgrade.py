"""While a member of version 0.5.0 could resume an undo, the list has only IDs that it knows, and fields are refused."""

from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.client_addresses import ADDRESSES, connect_from
from integration.kit.clusters import Cluster
from integration.kit.releases import OTHER_BUILD, Release
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

pytestmark = [pytest.mark.release, pytest.mark.extended]


@pytest.mark.parametrize("old_member", [0, 1], ids=["old leader", "old follower"])
def test_new_selections_wait_for_the_last_member(tmp_path, old_member):
    previous = [OTHER_BUILD] if OTHER_BUILD else Release("2b62f65e").install()
    with closing(Cluster(tmp_path, "--readers", "0", is_proxied=False)) as cluster:
        members = [cluster.add(command=previous if at == old_member else COMMAND) for at in range(2)]
        cluster.wait_for_voters(2)
        old, new = members[old_member], members[1 - old_member]

        def command(*words, **options):
            return run_cli(*words, "-c", f"127.0.0.1:{new.driver_port}", **options).output

        command("query", 'r.table_create("t"); r.table("t").insert({"id": 1, "n": 0})')
        for address in ADDRESSES:
            with connect_from(address, new) as host:
                r.table("t").get(1).update({"n": address}).run(host)
        ids = [line.split()[0] for line in command("writes", "test.t").splitlines() if "update" in line]
        assert len(ids) == len(ADDRESSES)
        shape = f"{ids[-1]}..{ids[0]}:all"
        for words in ([shape], [ids[0], "--field", "n"], [ids[0], "--since", "-1h"]):
            command("undo", *words, expect=1)

        assert old.process.stop() == 0
        old.start(command=COMMAND)
        cluster.wait_for_voters(2)
        wait_until(lambda: shape in command("writes", "test.t"), "the folded list")
        command("undo", shape, "--field", "n")
        assert command("query", 'r.table("t").get(1)["n"]').strip() == "0"
