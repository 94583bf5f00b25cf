"""Test steps for docs/change-stream.md."""

# %% Mirror a database into SQLite: after block 3
r.db("depot").table("parts").config().update({"name": "stock"}).run(conn)
assert any(copy.execute("SELECT name FROM documents").fetchall() == [("stock",)] for _ in commits)
commits.close()
copy.close()

# %% Write JSON Lines: after block 1
from pathlib import Path

with Path("depot.jsonl").open() as lines:
    assert [json.loads(line)["type"] for line in lines] == ["reset", "create_table", "put", "commit"]
