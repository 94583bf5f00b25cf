"""Creates branches and connects to them."""

from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.vaults import SYSTEM

BRANCHES = SYSTEM.table("branches")


def make(conn, name, **request):
    """Creates a branch and returns its row."""
    answer = BRANCHES.insert({"name": name, **request}, return_changes="always").run(conn)
    assert answer["inserted"] == 1, answer
    return answer["changes"][0]["new_val"]


def enter(row, **options):
    options.setdefault("password", row.get("password"))
    return r.connect(host="127.0.0.1", port=row["port"], timeout=DEADLINE_S, **options)
