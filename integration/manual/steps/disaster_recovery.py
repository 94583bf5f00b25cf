"""Test steps for docs/disaster-recovery.md."""

# %% A single server is lost: after block 1
guide.machine("old").stop()

# %% A single server is lost: after block 2
guide.machine("new").stop()

# %% Rebuild from the vault: start
import json
import re

guide.s3.create_bucket(Bucket="my-bucket")
Path("etc/rewinddb/s3.json").write_text(json.dumps({"key": "id", "secret": "key"}))
guide.sh("rewinddb vault key /etc/rewinddb/vault.key")
guide.sh(
    "rewinddb vault add main s3://my-bucket/rewinddb --options-file /etc/rewinddb/s3.json"
    " --key-file /etc/rewinddb/vault.key"
)
r.table_create("people").run(conn)
guide.sh("rewinddb backup")
r.table("people").insert({"id": 1}).run(conn)
r.db("rethinkdb").table("users").get("admin").update({"password": "former"}).run(conn)
guide.main.stop()
for name in "ab":
    guide.replace(f"--advertise {name}.example.org", f"--advertise 127.0.0.1:{guide.machine(name).cluster_port}")
    Path(name, "password").write_text("former\n")
guide.replace("rdb1.k9m...", lambda: re.search(r"rdb1\.\S+", guide.output)[0])

# %% Rebuild from the vault: after block 2
conn = guide.machine("b").connect(password="former")
assert r.table("people", read_mode="outdated").count().run(conn) == 1
wait_until(lambda: r.db("rethinkdb").table("members").filter({"role": "voter"}).count().run(conn) == 2, "two voters")
guide.machine("a").server.kill()
guide.replace("kill PID", "echo")  # the next `serve` stops the server

# %% The quorum is lost: after block 1
assert r.table("people").insert({"id": 2}).run(guide.machine("b").connect(password="former"))["inserted"] == 1
