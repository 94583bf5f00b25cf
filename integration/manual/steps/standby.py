"""Test steps for docs/standby.md."""

# %% Set up a standby: start
from integration.kit.standbys import wait_until_promoted
from integration.kit.vaults import remount


def cluster_id(machine):
    return r.db("rethinkdb").table("succession")[0]["id"].run(guide.machine(machine).connect())


def connect(machine):
    wait_until_promoted(guide.machine(machine).server)
    return guide.machine(machine).connect()


def is_refused(machine):
    try:
        return r.table("orders").insert({}).run(connect(machine))["errors"]
    except r.ReqlOpFailedError as error:
        return "read-only" in error.message


# %% Monitoring: start
guide.wait_until_succeeds("rewinddb standby status --data-dir data", "b")

# %% Switchover: after block 1
assert is_refused("a")
connect("b")

# %% Failback: after block 1
guide.wait_until_succeeds("rewinddb standby status --data-dir data-2", "a")

# %% Failback: after block 2
guide.machine("b").stop()
guide.sh("rewinddb serve --data-dir data --bootstrap-vault file:///srv/backups --standby", "c")
guide.wait_until_succeeds("rewinddb standby status --data-dir data", "c")
Path("srv/backups").rename("srv/unmounted")  # the last writes before the crash do not reach the vault
r.table("orders").insert([{"id": 1, "paid": False}, {"id": 2}], conflict="replace").run(connect("a"))
guide.machine("a").server.kill()
remount(Path("srv/unmounted"), Path("srv/backups"))

# %% Failover: after block 1
lost = guide.output.partition("later writes of the cluster ")[2][:8]
assert r.table("orders").update({"shipped": True}).run(connect("c"))["replaced"] == 1
guide.replace("b27e58c3", cluster_id("c")[:8])

# %% Rescue diverged writes: start
guide.sh("rewinddb serve --data-dir data-2", "a")
wait_until(lambda: "stopped" in guide.sh("rewinddb vault list", "a"), "the last archived segment")
assert is_refused("a")
fork = r.db("rethinkdb").table("succession")[0].run(connect("c"))
assert lost == cluster_id("a")[:8]
guide.replace("9a61d0e4", lost)
guide.replace("index:31", f"index:{fork['fork_index']}")
guide.replace("rethinkdb://admin@c:28015", guide.machine("c").url)

# %% Rehearse a failover: after block 1
assert not is_refused("a")
wait_until(lambda: is_refused("c"), "the fence")
