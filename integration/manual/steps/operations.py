"""Test steps for docs/operations.md."""

# %% Running a server: start
from integration import ROOT

Path("conf").symlink_to(ROOT / "conf")

# %% Move to another machine: start
from integration.kit.vaults import restored_server

old, new, vault = guide.machine("old").serve(), guide.machine("new"), Path("vault").absolute()
r.table_create("notes").run(there := old.connect())
guide.sh("rewinddb vault add main ../vault", "old")
guide.sh("rewinddb backup", "old")
r.table("notes").insert({"id": 1, "text": None}).run(there)
old.stop()

# %% Move to another machine: after block 1
(old.directory / "data.tar").rename(new.directory / "data.tar")

# %% Move to another machine: after block 2
r.table("notes").insert({"id": 2}).run(new.connect())
new.stop()
with restored_server(vault, Path("restored").absolute()) as restored:
    assert r.table("notes").order_by("id").run(restored) == [{"id": 1, "text": None}, {"id": 2}]
