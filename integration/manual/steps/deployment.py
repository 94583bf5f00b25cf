"""Test steps for docs/deployment.md."""

# %% 4. Start the service: after block 1
guide.sh("rewinddb serve --config /etc/rewinddb.yaml")
guide.replace("/opt/rewinddb/bin/rewinddb", "rewinddb")

# %% 7. Connect an application: after block 1
guide.replace('host="db.example.org"', 'host="localhost"')
guide.sh("cp /etc/rewinddb/server.pem .")

# %% 7. Connect an application: after block 2
assert r.db("shop").table_list().run(conn) == []
