"""A write with an idempotency key can be repeated, whatever has happened to the server since its first attempt."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.byte_search import files_with
from integration.kit.cli import run_cli
from integration.kit.cluster_logs import SHORT_LOG, fill, first_segment, settings
from integration.kit.clusters import LONG_ELECTION_MS, Cluster
from integration.kit.faults.patches import patched
from integration.kit.raw_driver import RawDriver, encode
from integration.kit.server_watch import expect_exit
from integration.kit.standbys import Standby
from integration.kit.vaults import SYSTEM, add_vault, done, moment, restored_server, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, ServerProcess

pytestmark = pytest.mark.not_deployed("it starts, kills and replaces its servers")

T = r.table("t")
DEPOSIT = T.get("anna").update({"balance": r.row["balance"] + 10}, return_changes=True)
BALANCE = T.get("anna")["balance"]


def open_account(conn):
    r.table_create("t").run(conn)
    T.insert({"id": "anna", "balance": 0}).run(conn)


def outcome(port, query, **options):
    with closing(RawDriver(port)) as driver:
        return json.loads(driver.ask(encode(query, **options)))["outcome"]


def test_concurrent_attempts_write_once(start):
    server = start()
    open_account(server.connect())

    def attempts(_):
        with server.connect() as conn:
            return [
                (DEPOSIT if n % 2 else T.insert({})).run(conn, idempotency_key=f"key {n}", atomic=n % 3 == 0)
                for n in range(200)
            ]

    with ThreadPoolExecutor(4) as pool:
        first, *others = pool.map(attempts, range(4))
    assert others == [first] * 3
    assert r.expr([BALANCE, T.count()]).run(server.connect()) == [1000, 101]


@pytest.mark.parametrize("fatal_entry", [1, 2, 3, 4])
def test_kill_after_each_log_entry(tmp_path, fatal_entry):
    """The query has three writes, and an entry for its result."""
    query = r.expr([T.insert({"doomed": n})["inserted"] for n in range(3)] + [T.count()])
    dying = ["env", f"FATAL_ENTRY={fatal_entry}", *patched(COMMAND, "dying_server")]
    expect_exit("exited with")
    with ServerProcess(tmp_path / "data", "--no-http", command=dying) as server:
        r.table_create("t").run(conn := server.connect())
        with pytest.raises(r.ReqlDriverError):
            query.run(conn, idempotency_key="k")
        server.wait()
    with ServerProcess(tmp_path / "data", "--no-http") as server, server.connect() as conn:
        if fatal_entry == 4:
            assert query.run(conn, idempotency_key="k") == [1, 1, 1, 3]
            return
        found = outcome(server.port, query, idempotency_key="k")
        assert found == {"written": True, "retryable": False, "code": "partly_applied", "query_id": found["query_id"]}
        assert T.count().run(conn) == fatal_entry
        with pytest.raises(r.ReqlOpIndeterminateError, match=f"`rewinddb undo {found['query_id']}`"):
            query.run(conn, idempotency_key="k")
        done(conn, "undos", query=found["query_id"])
        assert T.count().run(conn) == 0
        assert outcome(server.port, query, idempotency_key="k") == found


def test_keys_survive_a_failover_and_a_snapshot(tmp_path):
    flags = settings(tmp_path, SHORT_LOG)
    with closing(Cluster(tmp_path, *flags, is_proxied=False, election_timeout_ms=LONG_ELECTION_MS)) as cluster:
        leader, (late, other) = cluster.grow(3).leader(), cluster.followers()
        open_account(conn := other.connect())
        late.kill()
        first = DEPOSIT.run(conn, idempotency_key="k")
        assert outcome(other.process.port, T.delete(), idempotency_key="k")["code"] == "key_reused"
        fill(conn, T, 6)
        wait_until(lambda: not first_segment(leader).endswith("-0000000000000001.wal"), "a shorter log")
        late.start()
        wait_until(lambda: "installed a snapshot" in late.process.output, "a snapshot")
        cluster.wait_for_voters(3)
        for member in (late, other):
            cluster.make_leader(member)
            assert [DEPOSIT.run(one.connect(), idempotency_key="k") for one in cluster.members] == [first] * 3
        assert BALANCE.run(conn) == 10


def test_keys_survive_the_loss_of_the_cluster(start, tmp_path):
    """One key is in a base backup, one in an incremental one, and one only in the archived log."""
    url = (tmp_path / "vault").as_uri()
    server = start()
    open_account(conn := server.connect())
    results = {"base": DEPOSIT.run(conn, idempotency_key="base")}
    add_vault(conn, url)
    results["incremental"] = DEPOSIT.run(conn, idempotency_key="incremental")
    done(conn)
    with Standby(tmp_path / "standby", url) as standby:
        results["log"] = DEPOSIT.run(conn, idempotency_key="log")
        shipped(conn)
        standby.wait_for(vault(conn)["shipped_index"])
        server.kill()

        def check(successor):
            assert {key: DEPOSIT.run(successor, idempotency_key=key) for key in results} == results
            assert BALANCE.run(successor) == 30

        with restored_server(tmp_path / "vault", tmp_path / "restored") as restored:
            check(restored)
        run_cli("standby", "promote", "--data-dir", standby.directory)
        check(standby.connect())


def test_undo_and_restore_in_place_keep_the_keys(conn):
    open_account(conn)
    before, first = moment(conn), DEPOSIT.run(conn, idempotency_key="undone")
    [write, *_] = SYSTEM.table("writes").get([before, "latest", {"tables": ["test.t"]}])["writes"].run(conn)
    done(conn, "undos", query=write["query"])
    second = DEPOSIT.run(conn, idempotency_key="restored")
    done(conn, "restores", table="test.t", to=before, replace=True)
    assert [DEPOSIT.run(conn, idempotency_key=key) for key in ("undone", "restored")] == [first, second]
    assert BALANCE.run(conn) == 0


def test_keys_belong_to_a_user(server, conn):
    def create_user():
        SYSTEM.table("users").insert({"id": "app", "password": False}).run(conn)
        T.grant("app", {"read": True, "write": True}).run(conn)
        return server.connect(user="app", password="")

    open_account(conn)
    for connection in (conn, app := create_user(), app):
        DEPOSIT.run(connection, idempotency_key="shared")
    assert BALANCE.run(conn) == 20
    SYSTEM.table("users").get("app").delete().run(conn)
    assert DEPOSIT.run(create_user(), idempotency_key="shared")["changes"][0]["new_val"]["balance"] == 30


def test_erasure_covers_results_and_keys(start, tmp_path):
    open_account(conn := start().connect())
    add_vault(conn, (tmp_path / "vault").as_uri())
    r.table_create("other").run(conn)
    queries = {
        "anna@example.com": T.get("anna").update({"street": "Secret Lane"}, return_changes=True),
        "counters": T.get("anna").update({"balance": 1}),
        "other table": r.table("other").insert({}, return_changes=True),
    }
    results = {key: query.run(conn, idempotency_key=key) for key, query in queries.items()}
    done(conn)
    done(conn, "erasures", table="test.t", keys=["anna"])
    with pytest.raises(r.ReqlRuntimeError, match=r"was applied .* erased since"):
        queries.pop("anna@example.com").run(conn, idempotency_key="anna@example.com")
    assert all(query.run(conn, idempotency_key=key) == results[key] for key, query in queries.items())
    done(conn, "erasures", table="test.t", keys=["anna"], purge=True)
    assert files_with(["Secret Lane", "anna@example.com"], tmp_path / "data", tmp_path / "vault") == []


def test_token_of_an_invitation_is_not_stored(start, tmp_path):
    conn = start("--cluster-port", "0").connect()
    invite = SYSTEM.table("invitations").insert({}, return_changes=True)["changes"][0]["new_val"]["token"]
    token = invite.run(conn, idempotency_key="k")
    with pytest.raises(r.ReqlRuntimeError, match=r"was applied .* a password or a token"):
        invite.run(conn, idempotency_key="k")
    assert files_with([token], tmp_path / "data") == []


def test_short_lived_key_is_deleted_and_its_late_attempt_refused(server, conn):
    open_account(conn)
    options = {"idempotency_key": "short", "idempotency_deadline": time.time() + 2}
    first = DEPOSIT.run(conn, **options)

    def is_forgotten():
        try:
            assert DEPOSIT.run(conn, **options) == first
        except r.ReqlOpIndeterminateError:
            return True
        return False

    wait_until(is_forgotten, "the deletion of the key")
    assert outcome(server.port, DEPOSIT, **options) == {"written": None, "retryable": False, "code": "key_expired"}
    assert BALANCE.run(conn) == 10


def test_error_says_whether_the_query_has_written(server, conn):
    open_account(conn)
    missing = r.table("missing").insert({})
    assert outcome(server.port, missing) == {"written": False, "retryable": False}
    assert outcome(server.port, r.expr([DEPOSIT, missing]), atomic=True) == {"written": False, "retryable": False}
    found = outcome(server.port, r.expr([DEPOSIT, missing]))
    assert found == {"written": True, "retryable": False, "query_id": found["query_id"]}
    done(conn, "undos", query=found["query_id"])
    assert BALANCE.run(conn) == 0


def test_repeat_has_a_profile_if_it_asks_for_one(conn):
    open_account(conn)
    first, repeat = (DEPOSIT.run(conn, idempotency_key="profiled", profile=True) for _ in range(2))
    assert repeat == {"value": first["value"], "profile": []}


def test_proxy_of_another_cluster_refuses_keys(start, server, conn, tmp_path):
    open_account(conn)
    front = start(*settings(tmp_path, f"driver: {{upstream: {{servers: '127.0.0.1:{server.port}'}}}}"))
    with pytest.raises(r.ReqlOpFailedError, match="Cannot use `idempotency_key` while this server is a proxy"):
        DEPOSIT.run(front.connect(), idempotency_key="k")
    assert outcome(front.port, DEPOSIT, idempotency_key="k")["code"] == "keys_unavailable"
    assert BALANCE.run(front.connect()) == 0
