"""The nearest healthy case of each refusal passes under steady writes.

A check that compares two moving things, such as a listing and the log, can pass when idle and fail under load.
"""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import wraps

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlResourceLimitError

from integration import DEADLINE_S
from integration.consensus.damage_runs import running_servers
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster, free_port
from integration.kit.damage import flip_bit, largest_file, rows_directory
from integration.kit.deployed.deployment import VAULT, Deployment
from integration.kit.faults.patches import patched
from integration.kit.proxied_source import Proxy
from integration.kit.releases import PREVIOUS
from integration.kit.standbys import Standby
from integration.kit.steady_writes import steady_writes
from integration.kit.stores import BUCKET, s3  # noqa: F401
from integration.kit.vaults import SYSTEM, add_vault, done, moment
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, ServerProcess

EVENTS, CARTS = r.table("events"), r.table("carts")


def command(server, *words):
    return run_cli(*words, "-c", f"127.0.0.1:{server.port}").output


def keys_in(conn, table=EVENTS, **options):
    return set(table["id"].run(conn, **options))


def under_writes(test):
    """Writes to `cluster` during a test. A fixture would not pause for the recovery check."""

    @wraps(test)
    def run(self, cluster, **fixtures):
        with steady_writes(cluster.connect, EVENTS):
            test(self, cluster, **fixtures)

    return run


class TestDeployment:
    """These tests share three members with TLS, and connect through a follower or the balancer."""

    @pytest.fixture(scope="class")
    @staticmethod
    def cluster(tmp_path_factory):
        with closing(Deployment(tmp_path_factory.mktemp("deployment"))) as cluster:
            with cluster.deploy().connect() as conn:
                r.expr(["events", "carts"]).for_each(lambda name: r.table_create(name)).run(conn)
            yield cluster

    @pytest.fixture
    def conn(self, cluster):
        with cluster.followers()[0].connect() as conn:
            yield conn

    @pytest.fixture
    def cli(self, cluster):
        return lambda *words: run_cli(*words, *cluster.client_flags).stdout

    @under_writes
    def test_feeds_of_the_leaders_state_stay_open(self, cluster, conn, tmp_path):
        with ServerProcess(tmp_path / "source") as source:
            rows = {
                "vaults": {"name": "watched", "url": (tmp_path / "watched").as_uri()},
                "sources": {"url": f"rethinkdb://127.0.0.1:{source.port}"},
                "alert_targets": {"name": "watched", "url": f"http://127.0.0.1:{source.port}", "enabled": False},
            }
            feeds = {name: SYSTEM.table(name).changes().run(conn) for name in rows}
            for name, row in rows.items():
                assert SYSTEM.table(name).insert(row).run(conn)["inserted"] == 1
                while (change := feeds[name].next(wait=DEADLINE_S))["old_val"] is not None:
                    pass
                assert change["new_val"]["url"] == row["url"]
                assert SYSTEM.table(name).filter({"url": row["url"]}).delete().run(conn)["deleted"] == 1

    @under_writes
    def test_follower_accepts_outdated_catalog_changes_and_soft_writes(self, cluster, conn):
        outdated = {"read_mode": "outdated"}
        assert SYSTEM.table("users").insert({"id": "ann", "password": False}).run(conn, **outdated)["inserted"] == 1
        assert EVENTS.grant("ann", {"read": True}).run(conn, **outdated)["granted"] == 1
        assert EVENTS.insert({"id": "soft"}, durability="soft").run(conn)["inserted"] == 1
        assert EVENTS.sync().run(conn, **outdated) == {"synced": 1}
        assert "events" in r.table_list().run(conn)

    @under_writes
    def test_branches_and_views_are_found_from_every_member(self, cluster, conn, cli):
        def on(member, *words):
            return run_cli(*words, *cluster.client_flags, "-c", f"127.0.0.1:{member.driver_port}").stdout

        owner, other = cluster.followers()
        SYSTEM.table("views").insert({"id": "then"}).run(conn, read_mode="outdated")
        on(owner, "branch", "create", "trial", "--keep-passwords")
        for member in cluster.members:
            assert int(on(member, "query", "--branch", "trial", 'r.table("events").count()')) > 0
            with member.connect() as there:
                assert keys_in(there, view="then") == keys_in(conn, view="then")
        on(other, "branch", "create", "trial")
        on(other, "branch", "drop", "trial")  # a member's own branch is never ambiguous
        cli("branch", "drop", "trial")
        assert SYSTEM.table("branches").is_empty().run(conn)

    @under_writes
    def test_plain_vault_is_copied_into_an_encrypted_one(self, cluster, conn, cli, tmp_path):
        cli("vault", "add", "plain", tmp_path / "plain")
        [image] = done(conn, vaults=["plain"])["images"]
        cli("vault", "add", "sealed", tmp_path / "sealed", "--key-file", cluster.key_file)
        for _ in range(2):
            cli("vault", "sync", "plain", "sealed")
        assert (tmp_path / "sealed/images" / image["image"]).is_dir()
        assert "not encrypted" not in cli("verify", "--vault", "sealed")
        cli("vault", "sync", VAULT, "sealed")
        for name in ("plain", "sealed"):
            cli("vault", "remove", name)

    @under_writes
    def test_checks_pass_after_retention_has_deleted_backups(self, cluster, conn, cli):
        held, expired, _ = (done(conn, full=True)["images"][0]["image"] for _ in range(3))
        cli("hold", held)
        SYSTEM.table("vaults").update({"retention": {"keep_images": 1}}).run(conn)
        assert expired in cli("expire")
        for check in (["verify"], ["vault", "check"], ["drill"], ["verify", "--storage"]):
            cli(*check)
        assert "backup_lost" not in SYSTEM.table("current_issues")["type"].run(conn)

    @under_writes
    def test_value_selects_a_whole_atomic_query(self, cluster, conn, cli):
        CARTS.insert([{"id": n, "fee": 5} for n in range(3)]).run(conn)
        since = moment_between_writes(conn)
        CARTS.get_all(0, 1).update({"fee": None}).run(conn, atomic=True)
        CARTS.get(2).update({"fee": 7}).run(conn)
        cli("undo", "--by", "admin", "--table", "test.carts", "--since", since, "--field", "fee", "--value", "null")
        assert CARTS.get_all(0, 1, 2).order_by("id")["fee"].run(conn) == [5, 5, 7]

    @under_writes
    def test_undo_reverts_an_array_item_that_was_edited_since(self, cluster, conn, cli):
        item = {"product_id": 17, "qty": 1, "total": 90, "status": "open", "discount": 5}
        later = {"qty": 2, "total": 180, "status": "shipped"}
        CARTS.insert({"id": "cart", "items": [item]}).run(conn)
        since = moment_between_writes(conn)
        CARTS.get("cart").update({"items": [item | {"discount": 0}]}).run(conn)
        until = moment_between_writes(conn)
        CARTS.get("cart").update({"items": [item | {"discount": 0} | later]}).run(conn)
        period = "--since", since, "--until", until
        cli("undo", "--by", "admin", "--table", "test.carts", *period, "--ignore", "items.0.qty")
        assert CARTS.get("cart")["items"].run(conn) == [item | later]

    @under_writes
    def test_login_files_come_from_variables_unless_flags_name_them(self, cluster, cli, monkeypatch, tmp_path):
        files = {"REWINDDB_CLIENT_PASSWORD_FILE": cluster.password_file, "REWINDDB_CLIENT_TLS_CERT": cluster.ca_file}
        for variable, file in files.items():
            monkeypatch.setenv(variable, str(file))
        assert command(cluster.balancer, "query", "1") == "1\n"
        for variable in files:
            monkeypatch.setenv(variable, str(tmp_path / "missing"))
        assert cli("query", "1") == "1\n"

    @under_writes
    def test_settings_of_a_running_member_pass_the_check(self, cluster, tmp_path):
        member, file = cluster.leader(), tmp_path / "settings.yaml"
        backup = {
            "vaults": [{"name": VAULT, "url": cluster.vault_url, "key_file": str(cluster.key_file)}],
            "schedules": [{"name": "nightly", "cron": "0 3 * * *", "vaults": [VAULT]}],
        }
        file.write_text(json.dumps(cluster.default_settings(member) | {"backup": backup}))
        ports = "--driver-port", member.driver_port, "--cluster-port", member.cluster_port, "--no-http"
        run_cli("serve", "--config", file, "--data-dir", member.folder, *ports, "--check-config")

    @under_writes
    def test_status_passes_on_every_member(self, cluster):
        for member in cluster.members:
            run_cli("status", *cluster.client_flags, "-c", f"127.0.0.1:{member.driver_port}")

    @under_writes
    def test_unread_cursors_and_feeds_wait_for_their_client(self, cluster, conn):
        rows = r.range(300).map(lambda n: {"id": ["unread", n], "text": "x" * 4000, "note": None})
        feeds = [CARTS.changes()["new_val"]["id"].run(conn) for _ in range(3)]
        CARTS.insert(rows).run(conn)
        cursors = [CARTS.has_fields("text").run(conn, max_batch_rows=10) for _ in range(20)]
        assert [len(list(cursor)) for cursor in cursors] == [300] * 20
        for feed in feeds:
            assert {feed.next(wait=DEADLINE_S)[1] for _ in range(300)} == set(range(300))

    @under_writes
    def test_burst_of_reads_of_the_past_is_answered(self, cluster, conn):
        def read(_):
            with cluster.connect() as own:
                return CARTS.get("burst")["fee"].run(own, at=before)

        CARTS.insert({"id": "burst", "fee": 5}).run(conn)
        before = moment_between_writes(conn)
        CARTS.get("burst").update({"fee": None}).run(conn)
        with ThreadPoolExecutor(20) as clients:
            assert list(clients.map(read, range(20))) == [5] * 20

    @under_writes
    def test_grant_on_a_database_opens_the_past_of_its_dropped_table(self, cluster, conn):
        shop = r.db("shop")
        r.db_create("shop").run(conn)
        shop.table_create("items").run(conn)
        shop.table("items").insert({"id": 1}).run(conn)
        SYSTEM.table("users").insert({"id": "clerk", "password": "secret"}).run(conn)
        shop.grant("clerk", {"read": True, "history": True}).run(conn)
        before = moment_between_writes(conn)
        shop.table_drop("items").run(conn)
        with cluster.connect(user="clerk", password="secret") as clerk:
            assert keys_in(clerk, shop.table("items"), at=before) == {1}


def moment_between_writes(conn):
    """Returns a time that is later than all earlier writes of a connection, and earlier than its next."""
    before = moment(conn)
    between = wait_until(lambda: (now := moment(conn)) != before and now)
    wait_until(lambda: moment(conn) != between)
    return between


@pytest.mark.needs("mounts")
def test_snapshot_fits_on_a_small_disk(tmp_path):
    log = {"segment_bytes": 1 << 20, "retain_bytes": 0, "catch_up_bytes": 1 << 20}
    (file := tmp_path / "short.yaml").write_text(json.dumps({"log": log, "storage": {"flush_interval_ms": 500}}))
    with closing(Cluster(tmp_path, "--config", str(file), disk_megabytes=100)) as cluster:
        leader, late = cluster.grow(3).leader(), cluster.followers()[0]
        conn = leader.connect()
        r.table_create("events").run(conn)
        with steady_writes(leader.connect, EVENTS) as keys:
            late.kill()
            for _ in range(20):
                EVENTS.insert({"pad": os.urandom(500_000)}).run(conn)
            wait_until(
                lambda: not any(leader.disk.visible(leader.folder).glob("log/*-0000000000000001.wal")), "a shorter log"
            )
            late.start()
            wait_until(lambda: "installed a snapshot" in late.process.output)
        with late.connect() as there:
            wait_until(lambda: keys_in(there, read_mode="outdated") >= set(keys), "all writes on the late member")
        assert "free disk space for the snapshot" not in cluster.output()


@pytest.mark.needs("mounts")
def test_repair_fits_on_a_small_disk(tmp_path):
    """A repair needs a stopped server, so the writes continue only until then."""
    with running_servers(tmp_path, 1, has_vault=True, disk_megabytes=100) as servers:
        member = servers.any()
        with member.connect() as conn:
            r.table_create("events").run(conn)
            with steady_writes(member.connect, EVENTS) as keys:
                done(conn)
        member.process.stop()
        flip_bit(largest_file(rows_directory(member.disk.visible(member.folder))))
        member.disk.fill(leave_bytes=20_000_000)
        member.disk.run(*COMMAND, "repair", "--data-dir", member.folder)
        with member.start().connect() as conn:
            assert keys_in(conn) == set(keys) and servers.check_rows(conn)


@pytest.mark.own_vaults
def test_objects_in_an_instant_storage_class_are_used(start, tmp_path, s3):  # noqa: F811
    (options, client), server = s3, start()
    (file := tmp_path / "options.json").write_text(json.dumps(options))
    conn = server.connect()
    r.table_create("events").run(conn)
    add_vault(conn, f"s3://{BUCKET}/vault", options_file=str(file))
    with steady_writes(server.connect, EVENTS):
        done(conn)
        for one in client.list_objects_v2(Bucket=BUCKET, Prefix="vault/images/")["Contents"]:
            stored = {"Bucket": BUCKET, "Key": one["Key"]}
            client.copy_object(**stored, CopySource=stored, StorageClass="GLACIER_IR")
        for words in (["backup"], ["verify"], ["vault", "check"]):
            command(server, *words)


@pytest.mark.not_deployed("it starts a standby beside its server")
def test_ready_standby_takes_over_both_vaults(start, tmp_path):
    run_cli("vault", "key", key := tmp_path / "key")
    (secret := tmp_path / "secret").write_text("a secret that all servers know")
    (file := tmp_path / "standby.yaml").write_text(json.dumps({"bootstrap": {"key_file": str(key)}}))
    server, url = start(), (tmp_path / "main").as_uri()
    conn = server.connect()
    r.table_create("events").run(conn)
    for name in ("main", "nas"):
        add_vault(conn, (tmp_path / name).as_uri(), name, key_file=str(key))
    done(conn)
    flags = "--config", str(file), "--secret-file", str(secret), "--cluster-port", str(free_port())
    with Standby(tmp_path / "standby", url, *flags) as standby:
        check = "serve", "--check-config", "--standby", "--bootstrap-vault", url, "--data-dir", standby.directory
        with steady_writes(server.connect, EVENTS) as keys:
            standby.wait_for(SYSTEM.table("recovery_targets").get("latest")["log_index"].run(conn))
            run_cli("standby", "status", "--data-dir", standby.directory)
            run_cli(*check, *flags)
            command(server, "erase", "test.events", EVENTS.insert({}).run(conn)["generated_keys"][0])
            [heartbeat] = EVENTS.get("none").changes(heartbeat=60).limit(1).run(conn)
        command(server, "demote")
        run_cli("standby", "promote", "--data-dir", standby.directory)
        conn = standby.connect()
        assert next(EVENTS.changes(resume_after=heartbeat["position"], heartbeat=60).limit(1).run(conn))
        assert keys_in(conn) == set(keys)
        with steady_writes(standby.connect, EVENTS):
            for words in (["backup"], ["vault", "check"], ["verify"], ["drill", "--vault", "nas"]):
                command(standby.process, *words)
            run_cli("backups", "--vault", url, "--vault-key", key)
            run_cli(*check, *flags)


def test_rebuilt_proxy_replicates_restores_and_undoes(tmp_path):
    with ServerProcess(tmp_path / "source") as source, source.connect() as there:
        r.table_create("events").run(there)
        EVENTS.insert({"id": 1, "price": 10}).run(there)
        with steady_writes(source.connect, EVENTS), closing(Proxy(tmp_path / "proxy", source)) as proxy:
            done(proxy.conn)
            before_loss = proxy.proved_time("test.events")
            proxy.rebuild()
            proxy.cli("promote")
            proxy.cli("replicate", f"rethinkdb://127.0.0.1:{source.port}", "--replace")  # another address
            for target in (before_loss, proxy.proved_time("test.events")):
                EVENTS.get(1).update({"price": 0}).run(there)
                done(proxy.conn, "restores", to=target, table="test.events", key=1, replace=True)
                assert EVENTS.get(1)["price"].run(there) == 10
            since = proxy.proved_time("test.events")
            EVENTS.get(1).update({"price": 0}).run(there)
            until = proxy.proved_time("test.events")
            done(proxy.conn, "undos", table="test.events", since=since, until=until, only_fields=["price"])
            assert EVENTS.get(1)["price"].run(there) == 10
            proxy.cli("status")


@pytest.mark.not_deployed("it stops its server")
def test_declared_vault_is_created_and_a_complete_copy_of_it_bootstraps(start, tmp_path):
    main, copy = ((tmp_path / name).as_uri() for name in ("main", "copy"))
    (file := tmp_path / "declared.yaml").write_text(json.dumps({"backup": {"vaults": [{"name": "main", "url": main}]}}))
    server = start("--config", str(file))
    conn = server.connect()
    r.table_create("events").run(conn)
    with steady_writes(server.connect, EVENTS) as keys:
        wait_until(lambda: "successful" in SYSTEM.table("backups")["state"].run(conn), "the first backup")
        add_vault(conn, copy, "copy")
        done(conn)
    server.stop()
    flags = "--config", str(file), "--bootstrap-vault", copy
    rebuilt = start(*flags, data_dir=tmp_path / "rebuilt", command=patched(COMMAND, "fast_standby"))
    assert keys_in(rebuilt.connect()) == set(keys)


@pytest.mark.not_deployed("it bootstraps a single server")
def test_checks_pass_for_an_alias_of_the_vault_and_for_staging_with_its_own(start, tmp_path):
    def check(server):
        with steady_writes(server.connect, EVENTS):
            done(server.connect())
            command(server, "drill")
            command(server, "status")

    main, alias, own = (tmp_path / name for name in ("main", "alias", "own"))
    main.mkdir(0o700)
    alias.symlink_to(main)
    production = start("--bootstrap-vault", str(alias))
    r.table_create("events").run(conn := production.connect())
    add_vault(conn, main.as_uri(), "main")
    check(production)
    production.stop()
    (file := tmp_path / "own.yaml").write_text(
        json.dumps({"backup": {"vaults": [{"name": "own", "url": own.as_uri()}]}})
    )
    flags = "--config", str(file), "--bootstrap-vault", str(main)
    staging = start(*flags, data_dir=tmp_path / "staging")
    wait_until(lambda: "own:" in command(staging, "vault", "list"), "its own vault")
    check(staging)
    command(staging, "vault", "remove", "main")
    check(staging)
    staging.stop()
    check(start(*flags, "--as-new-cluster", data_dir=tmp_path / "staging"))


def test_survivor_with_every_write_is_promoted(tmp_path):
    with closing(Cluster(tmp_path).grow(2)) as cluster:  # each commit needs both
        lost, survivor = cluster.members
        r.table_create("events").run(conn := lost.connect())
        with steady_writes(lost.connect, EVENTS) as keys:
            add_vault(conn, (tmp_path / "vault").as_uri())
            done(conn)
        for member in cluster.members:
            member.kill()
        assert keys_in(survivor.start("--as-new-cluster").connect()) == set(keys)
        with steady_writes(survivor.connect, EVENTS):
            for word in ("promote", "backup", "drill", "status"):
                command(survivor.process, word)


@pytest.mark.needs("mounts")
def test_repairs_and_deletions_fit_beside_the_reserve(tmp_path):
    with running_servers(tmp_path, 1, has_vault=True, disk_megabytes=200) as servers:
        member = servers.any()
        conn = member.connect()
        r.expr([r.table_create("events"), r.table_create("carts")]).run(conn)
        CARTS.insert(r.range(2000).map(lambda n: {"id": n, "fee": 5, "note": None})).run(conn)
        done(conn)
        member.disk.fill(leave_bytes=60_000_000)
        with steady_writes(member.connect, EVENTS):
            since = moment_between_writes(conn)
            assert CARTS.delete().run(conn)["deleted"] == 2000
            assert CARTS.sum("fee").run(conn, at=since) == 10_000
            command(member.process, "diff", "--from", since, "test.carts")
            command(member.process, "undo", "--by", "admin", "--table", "test.carts", "--since", since)
            assert CARTS.sum("fee").run(conn) == 10_000
            command(member.process, "restore", "--to", since, "-i", "test.carts", "--replace")
        member.disk.fill(leave_bytes=16_000_000)  # of a reserve of 21 MB
        wait_until(lambda: "disk_full" in SYSTEM.table("current_issues")["type"].run(conn), "the shortage")
        assert CARTS.delete().run(conn)["deleted"] == 2000
        member.disk.free()


@pytest.mark.needs("mounts")
def test_cluster_writes_on_with_one_full_follower(tmp_path):
    with closing(Cluster(tmp_path, disk_megabytes=600)) as cluster:
        leader, full = cluster.grow(3).leader(), cluster.followers()[0]
        r.table_create("events").run(conn := leader.connect())
        with steady_writes(leader.connect, EVENTS) as keys:
            full.disk.fill(leave_bytes=2_000_000)
            wait_until(lambda: "disk_full" in SYSTEM.table("current_issues")["type"].run(conn), "the shortage")
            count = len(keys)
            wait_until(lambda: len(keys) > count + 100, "writes for several status reports")
        full.disk.free()
        assert keys_in(conn) == set(keys)


@pytest.mark.not_deployed("it gives its server a container")
def test_small_queries_run_in_a_container_that_others_have_filled(start, tmp_path):
    limit, group = 4 << 30, tmp_path / "cgroup"

    def hold(size):
        for directory in (group, group / "memory"):  # version 2, and version 1
            directory.mkdir(exist_ok=True)
            for name, value in {"max": limit, "limit_in_bytes": limit, "current": size, "usage_in_bytes": size}.items():
                (directory / f"memory.{name}").write_text(f"{value}\n")
            (directory / "memory.stat").write_text(f"anon {size}\ntotal_rss {size}\n")

    def sort(count):
        rows = r.range(count).map(lambda n: {"id": n, "text": r.uuid()})
        return rows.order_by("text").count().run(conn, array_limit=count)

    hold(limit // 2)
    server = start(command=patched(COMMAND, "own_cgroup"), environment={**os.environ, "CGROUP_DIRECTORY": str(group)})
    r.table_create("events").run(conn := server.connect())
    with steady_writes(server.connect, EVENTS):
        assert sort(200_000) == 200_000
        hold(limit * 9 // 10)
        assert sort(5000) == 5000
        with pytest.raises(ReqlResourceLimitError, match="memory"):
            sort(1_000_000)
        assert sort(5000) == 5000


def test_last_release_joins_after_the_drop_of_a_small_table(tmp_path):
    with closing(Cluster(tmp_path, is_proxied=False)) as cluster:
        leader = cluster.add()
        r.expr([r.table_create("events"), r.table_create("carts")]).run(conn := leader.connect())
        with steady_writes(leader.connect, EVENTS) as keys:
            CARTS.insert(r.range(5000).map(lambda n: {"id": n})).run(conn)
            r.table_drop("carts").run(conn)
            older = cluster.add(command=PREVIOUS.install())
        assert keys_in(older.connect()) == set(keys)
