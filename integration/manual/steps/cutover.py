"""Test steps for docs/cutover.md."""

# %% Cutover and rollback: start
source = guide.machine("db1").serve()
there = source.connect()
r.db_create("shop").run(there)
r.db("shop").table_create("users").run(there)
r.db("shop").table("users").insert({"id": 1}).run(there)
there.close()
Path("proxy.yaml").write_text(f"driver: {{upstream: {{servers: '{source.address}'}}}}")
guide.replace("SOURCE", source.url)
guide.sh("rewinddb serve --config proxy.yaml")
guide.sh("rewinddb vault add main file:///var/backups/rewinddb")
guide.sh("rewinddb replicate SOURCE")
guide.wait_until_succeeds("rewinddb replicate --status")
guide.sh("rewinddb backup")
guide.sh("rewinddb replicate --compare")
conn = r.connect()

# %% Cutover and rollback: after block 2
guide.wait_until_succeeds("rewinddb replicate --status")

# %% Cutover and rollback: after block 3
# The page says in its text that each user now gets a password.
r.db("rethinkdb").table("users").get("admin").update({"password": "new"}).run(r.connect())
guide.main.environment["RETHINKDB_PASSWORD"] = "new"
