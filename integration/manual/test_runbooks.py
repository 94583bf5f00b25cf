"""The manual's runbooks for recovery and scaling, executed with the commands of the Kubernetes manifest."""

import http.client
import re
import shlex

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.waiting import wait_until
from integration.manual.runbooks import INSTALL, STATUS, runbook
from integration.manual.stateful_set import KUBELET_TLS, StatefulSet

pytestmark = pytest.mark.needs("openssl")

SYSTEM = r.db("rethinkdb")
ROLL_OUT = "kubectl rollout status statefulset rewinddb"


@pytest.fixture
def servers(tmp_path):
    servers = StatefulSet(tmp_path)
    try:
        servers.run(*INSTALL, ROLL_OUT, STATUS)
        query(servers, r.table_create("t"))
        yield servers
    finally:
        servers.close()


def query(servers, term, pod=0):
    with servers.pods[pod].connect() as conn:
        return term.run(conn)


def write(servers, key):
    """Inserts a row, and waits until every member has it, since a lost majority takes along what no survivor has."""
    assert query(servers, r.table("t").insert({"id": key}))["inserted"] == 1
    row = r.table("t", read_mode="outdated").get(key)
    wait_until(lambda: all(query(servers, row, pod) for pod in range(len(servers.pods))), "replication")


def one_cluster(servers, *keys):
    """The ID of the cluster in which all pods, and no others, vote, and all have those rows."""
    voters = SYSTEM.table("members").order_by("name").map(lambda row: [row["name"], row["role"]])
    wait_until(lambda: query(servers, voters) == [[pod.name, "voter"] for pod in servers.pods], "all voters")
    pods = range(len(servers.pods))
    for pod in pods:
        assert query(servers, r.table("t").order_by("id")["id"], pod) == sorted(keys)
    [cluster_id] = {query(servers, SYSTEM.table("members").nth(0)["cluster_id"], pod) for pod in pods}
    return cluster_id


def wait_for_backup(servers):
    """See "Which cluster a URL means" in docs/succession.md."""
    wait_until(lambda: query(servers, SYSTEM.table("backups")["state"].contains("successful")), "a backup")


def wait_until_live_and_unready(servers):
    """Each pod opens its ports, and notices that it has no leader, in its own time."""

    def probes():
        return {(pod.probe("liveness"), pod.probe("readiness")) for pod in servers.pods}

    wait_until(lambda: probes() == {(True, False)}, "all pods live and none ready")


def lose_disks(servers, *numbers):
    for number in numbers:
        servers.pods[number].process.kill()
    for number in numbers:
        servers.run(f"kubectl delete pvc data-rewinddb-{number} --wait=false")
    servers.run("kubectl delete pod " + " ".join(f"rewinddb-{number}" for number in numbers))


def test_the_loss_of_the_majority_and_then_of_all_disks(servers):
    wait_for_backup(servers)
    write(servers, "first")
    first = one_cluster(servers, "first")

    lose_disks(servers, 0, 1)
    wait_until(lambda: "--as-new-cluster" in servers.pods[0].output, "the advice")
    wait_until_live_and_unready(servers)
    recover, _ = runbook("The majority is lost")
    servers.run(*recover)
    second = one_cluster(servers, "first")
    servers.run("kubectl delete pod rewinddb-0", ROLL_OUT)  # the flag is still there
    write(servers, "second")
    assert one_cluster(servers, "first", "second") == second != first

    # Nobody has asked for a backup of the second cluster, and the manifest names the vault of the first.
    wait_for_backup(servers)
    assert query(servers, r.table("t").insert({"id": "last"}, durability="soft"))["inserted"] == 1
    [restore] = runbook("All disks are lost")
    servers.run(*restore)
    assert one_cluster(servers, "first", "second", "last") not in (first, second)
    wait_for_backup(servers)
    enabled = SYSTEM.table("backup_schedules").filter({"enabled": True}).order_by("action")
    assert query(servers, enabled["action"]) == ["backup", "drill", "verify"]
    assert "Give the key file" in run_cli("verify", "--vault", servers.vault.as_uri(), expect=1).output


@pytest.mark.extended
def test_printed_commands_rescue_what_a_survivor_has_missed(servers):
    wait_for_backup(servers)
    write(servers, "old")
    servers.pods[2].delete()
    assert query(servers, r.table("t").insert({"id": "missed"}))["inserted"] == 1
    assert not query(servers, SYSTEM.table("backups").insert({"wait": True}))["errors"]
    servers.run("kubectl delete pvc data-rewinddb-0 data-rewinddb-1")
    *recover, _ = runbook("The majority is lost")[0]
    for pod in servers.pods:
        pod.delete()
    servers.run(*recover)
    one_cluster(servers, "old")
    pod = servers.pods[0]
    login = (
        "--driver-port",
        pod.driver_port,
        "--password-file",
        pod.secrets / "password",
        "--tls-cert",
        pod.secrets / "ca.pem",
    )
    rescue = wait_until(
        lambda: re.search("Critical: .*?`rewinddb (restore .*?)`", run_cli("status", *login, expect=(0, 1)).output),
        pause_s=1,
    )
    run_cli(*shlex.split(rescue[1]))
    promote = re.search("`(rewinddb promote .*?)`", run_cli("promote", *login, expect=1).output)
    servers.run(f"kubectl exec rewinddb-0 -- {promote[1]}", STATUS)
    one_cluster(servers, "old", "missed")


@pytest.mark.extended
def test_recoveries_in_a_row_with_the_same_survivor(servers):
    write(servers, "row")
    clusters = [one_cluster(servers, "row")]
    servers.run(*runbook("One disk is lost")[0])
    recover, clean_up = runbook("The majority is lost")
    servers.run(*recover)  # by mistake: nothing is lost
    assert one_cluster(servers, "row") == clusters[0]
    servers.run(*clean_up)
    for _ in range(2):
        lose_disks(servers, 1, 2)
        servers.run(*recover)
        clusters.append(one_cluster(servers, "row"))
        servers.run(*clean_up)
    assert len(set(clusters)) == 3


@pytest.mark.extended
def test_two_survivors_of_five_become_one_cluster_with_the_newer_data(servers):
    servers.run(*runbook("From three servers to five")[0])
    write(servers, "old")
    one_cluster(servers, "old")
    servers.pods[4].delete()
    assert query(servers, r.table("t").insert({"id": "new"}))["inserted"] == 1
    wait_until(lambda: query(servers, r.table("t", read_mode="outdated").get("new"), 3), "replication")
    lose_disks(servers, 0, 1, 2)
    servers.run(*runbook("The majority is lost")[0])
    one_cluster(servers, "old", "new")
    assert [len(list(pod.volume.glob("*/superseded-*/identity.json"))) for pod in servers.pods] == [0, 0, 0, 0, 1]


@pytest.mark.extended
@pytest.mark.parametrize("removes_members", [True, False])
def test_three_servers_that_were_five_survive_the_loss_of_one(servers, removes_members):
    servers.run(*runbook("From three servers to five")[0])
    one_cluster(servers)
    [shrink] = runbook("From five servers to three")
    servers.run(*(line for line in shrink if removes_members or "member remove" not in line))
    one_cluster(servers)
    servers.pods[2].delete()
    assert query(servers, r.table("t").insert({"id": 1}))["inserted"] == 1


def test_servers_stay_unready_without_their_vault_and_drop_the_connections_of_that_time(tmp_path):
    servers = StatefulSet(tmp_path)
    servers.vault.rmdir()
    first = servers.pods[0]
    kept = http.client.HTTPSConnection("127.0.0.1", first.http_port, context=KUBELET_TLS)

    def status():
        try:
            kept.request("GET", "/health/ready")
            answer = kept.getresponse()
            return answer.read() and answer.status
        except OSError, http.client.HTTPException:
            return kept.close()

    try:
        servers.run(*INSTALL)
        wait_until(lambda: str(servers.vault) in first.output and "Not ready" in first.output, "the reason")
        assert wait_until(status, "an answer of the waiting server") == 503
        wait_until_live_and_unready(servers)
        servers.vault.mkdir()
        servers.run(ROLL_OUT)
        wait_until(lambda: status() == 200, "an answer of the running server")
    finally:
        kept.close()
        servers.close()
