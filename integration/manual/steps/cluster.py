"""Test steps for docs/cluster.md."""

# %% Replication and failover: start
import re

for name in "abcd":
    guide.replace(f"--advertise {name}.example.org", f"--advertise 127.0.0.1:{guide.machine(name).cluster_port}")
for token in ("rdb1.k9m...", "rdb1.x2q...", "rdb1.p7c..."):
    guide.replace(token, lambda: re.search(r"rdb1\.\S+", guide.output)[0])

# %% Replication and failover: after block 1
conn = guide.machine("a").connect(password=Path("a/password").read_text().strip())
voters = r.db("rethinkdb").table("members").filter({"role": "voter"}).order_by("name")["name"]
wait_until(lambda: voters.run(conn) == ["a", "b", "c"], "three voters")

# %% Replace a lost server: start
guide.machine("b").server.kill()

# %% Replace a lost server: after block 1
wait_until(lambda: voters.run(conn) == ["a", "c", "d"], "the replacement")
