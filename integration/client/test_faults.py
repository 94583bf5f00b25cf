"""Both clients against three members with TLS, under faults. No call fails, and each write is applied once."""

import multiprocessing
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from rethinkdb import errors, r

import rewinddb
from integration import DEADLINE_S
from integration.kit.client_load import COUNTERS, Worker, cluster_client, working
from integration.kit.deployed.deployment import SecureCluster
from integration.kit.faults.cutting_proxy import CuttingProxy
from integration.kit.python_clients import KINDS, BlockingAsyncClient, client_factory, url_of
from integration.kit.waiting import wait_until
from tests import pem

pytestmark = pytest.mark.not_deployed("it has its own cluster")

FORK = multiprocessing.get_context("fork")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(SecureCluster(tmp_path_factory.mktemp("cluster"), "--readers", "0", is_proxied=False)) as cluster:
        with cluster.grow(3).any().connect() as conn:
            r.table_create("counters").run(conn)
        yield cluster


@pytest.fixture
def proxies(cluster):
    """One in front of each member's driver port."""
    with cluster.any().connect() as conn:
        COUNTERS.delete().run(conn)
    with ExitStack() as stack:
        yield [stack.enter_context(closing(CuttingProxy(member.driver_port))) for member in cluster.members]


def stored_counts(cluster):
    with cluster.any().connect() as conn:
        return {row["id"]: row["count"] for row in COUNTERS.run(conn)}


def work_in_child(clients, is_done, results):
    """Uses the inherited clients, whose connections the parent goes on using."""
    clients["asyncio"].start_loop()
    workers = [Worker(client, f"{kind} child") for kind, client in clients.items()]
    with working(workers):
        is_done.wait()
    for client in clients.values():
        client.close()
    results.put({worker.name: (worker.count, list(map(repr, worker.failures))) for worker in workers})


def collect(feed):
    """Returns the successive counts of each row, up to the row that ends the test."""
    counts = defaultdict(list)
    for change in feed:
        if change["new_val"]["id"] == "end":
            return counts
        counts[change["new_val"]["id"]].append(change["new_val"]["count"])


def inject_faults(cluster, proxies, rng, rounds, wait_for_progress):
    def cut():
        for proxy in proxies:
            proxy.loses_responses = True
        time.sleep(rng.uniform(0.05, 0.3))
        for proxy in proxies:
            proxy.cut()

    for _ in range(max(1, rounds // 3)):
        for _ in range(4):
            wait_for_progress()
            cut()
        (leader := cluster.leader()).kill()
        wait_for_progress()
        leader.start()
        for member in cluster.members:  # whichever a client uses
            cluster.wait_for_voters(3)
            member.pause()
            wait_for_progress()
            member.resume()
        for member in rng.sample(cluster.members, 3):
            cluster.wait_for_voters(3)
            assert member.process.stop() == 0
            wait_for_progress()
            member.start()
        cluster.wait_for_voters(3)


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_each_write_is_applied_once_and_watched_once(cluster, proxies, rng, rounds):
    with ExitStack() as stack:
        ports = [proxy.port for proxy in proxies]
        clients = {kind: cluster_client(stack.enter_context(client_factory(kind)), cluster, ports) for kind in KINDS}
        feeds = [client.watch(COUNTERS) for client in clients.values()]
        workers = [
            Worker(client, f"{kind} {number}", cancels=number == 0)
            for kind, client in clients.items()
            for number in range(4)
        ]
        is_done, results = FORK.Event(), FORK.Queue()
        child = FORK.Process(target=work_in_child, args=(clients, is_done, results))
        child.start()
        stack.callback(child.join)
        stack.callback(child.kill)
        readers = stack.enter_context(ThreadPoolExecutor())
        watched = [readers.submit(collect, stack.enter_context(feed)) for feed in feeds]

        def wait_for_progress():
            before = [worker.count for worker in workers]
            wait_until(
                lambda: all(worker.count > count + 1 for worker, count in zip(workers, before, strict=True)),
                lambda: f"writes of all workers, whose failures are {[worker.failures for worker in workers]}",
                deadline_s=60,
            )

        with working(workers):
            inject_faults(cluster, proxies, rng, rounds, wait_for_progress)
        is_done.set()
        outcomes = {worker.name: (worker.count, worker.failures) for worker in workers} | results.get(
            timeout=DEADLINE_S
        )

        counts = {name: count for name, (count, _) in outcomes.items()}
        assert [failure for _, failures in outcomes.values() for failure in failures] == []
        assert stored_counts(cluster) == counts and min(counts.values()) > 10
        assert sum(worker.cancelled > 0 for worker in workers) == len(KINDS)
        COUNTERS.insert({"id": "end"}).run(clients["blocking"])
        for one in watched:
            assert one.result(DEADLINE_S) == {name: list(range(count + 1)) for name, count in counts.items()}


def test_unknown_outcome_has_the_key_that_settles_it(cluster, proxies, open_client):
    client = cluster_client(open_client, cluster, [proxies[0].port])
    COUNTERS.insert({"id": "a", "count": 0}).run(client)
    increment = COUNTERS.get("a").update({"count": r.row["count"] + 1})
    proxies[0].loses_responses = True
    with pytest.raises(rewinddb.OutcomeUnknownError) as caught:
        increment.run(client, deadline=1)
    wait_until(lambda: stored_counts(cluster) == {"a": 1})
    proxies[0].cut()
    assert increment.run(client, idempotency_key=caught.value.idempotency_key)["replaced"] == 1
    assert stored_counts(cluster) == {"a": 1}


def test_broken_pipe_spares_the_threads_next_connection(cluster, proxies, open_client):
    client = cluster_client(open_client, cluster, [proxies[0].port])
    for _ in range(3):
        assert r.expr("x" * 10**6).count().run(client, deadline=10) == 10**6
        proxies[0].cut()
        time.sleep(0.1)


def test_cut_stream_is_an_error(cluster, proxies, open_client):
    numbers = cluster_client(open_client, cluster, [proxies[0].port]).stream(r.range(10**6), max_batch_rows=10)
    proxies[0].cut()
    with pytest.raises(rewinddb.ResumeError):
        list(numbers)


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_child_leaves_an_inherited_feed_to_its_parent(cluster, proxies, open_client):
    client = cluster_client(open_client, cluster, [proxies[0].port])

    def close_all():
        if isinstance(client, BlockingAsyncClient):
            client.start_loop()
        feed.close()
        client.close()

    # This feed has no positions, so it would not survive the loss of its connection.
    with client.watch(COUNTERS.order_by(index="id").limit(1)) as feed:
        child = FORK.Process(target=close_all)
        child.start()
        child.join(DEADLINE_S)
        assert child.exitcode == 0
        COUNTERS.insert({"id": "a"}).run(client)
        assert feed.next(30)["new_val"] == {"id": "a"}


def test_tls_verifies_the_certificate_and_the_name(cluster, open_client, tmp_path):
    port, login = cluster.any().driver_port, {"password": cluster.login["password"], "deadline": 3600}
    for url, ca_file in (
        (url_of(port), pem.authority(tmp_path)[0]),
        (f"rethinkdb://localhost:{port}", cluster.ca_file),
    ):
        with pytest.raises(errors.ReqlDriverError, match="certificate verify failed"):
            r.expr(1).run(open_client(url, ca_file=ca_file, **login))
    with pytest.raises(rewinddb.DeadlineError, match="give `ca_file`"):
        r.expr(1).run(open_client(url_of(port)), deadline=1)


@pytest.mark.filterwarnings("error::DeprecationWarning")
def test_tls_with_a_name_or_an_address(start, open_client, tmp_path):
    ca_file, ca_key = pem.authority(tmp_path)
    certificate, key = pem.signed(tmp_path, ca_file, ca_key, "server", hosts=["localhost"])
    (tmp_path / "tls.yaml").write_text(f"driver: {{tls: {{certificate_file: {certificate}, key_file: {key}}}}}")
    server = start("--config", str(tmp_path / "tls.yaml"))
    for host in ("localhost", "127.0.0.1"):
        assert r.expr(1).run(open_client(f"rethinkdb://{host}:{server.port}", ca_file=ca_file)) == 1
        with r.connect(host, server.port, ssl={"ca_certs": str(ca_file)}) as conn:
            assert r.expr(1).run(conn) == 1
