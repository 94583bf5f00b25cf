"""The commands that an undo prints work when they are pasted, on a cluster with TLS behind a balancer."""

import json
import re
import shlex

from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM, done

NOTES = r.table("notes")
WRONG = 'it\'s "$HOME" `é`'


def test_previewed_command_selects_the_same_writes_later(deployment):
    with deployment.connect() as conn:
        r.table_create("notes").run(conn)
        since = r.now().run(conn).isoformat()
        NOTES.insert([{"id": key, "a b": None} for key in (1, "1", 2, 3)]).run(conn)
        for key in (1, "1", 2):
            NOTES.get(key).update({"a b": WRONG}).run(conn)
        selection = "--by", "admin", "--since", since, "--field", "a b", "--value", json.dumps(WRONG), "--no-atomic"
        keys = "--key", '"1"', "--key", "2", "--key", "3"
        preview = json.loads(run_cli("undo", *selection, *keys, "--dry-run", "--json", *deployment.client_flags).stdout)
        NOTES.get(3).update({"a b": WRONG}).run(conn)
        for _ in range(2):
            report = run_cli(*shlex.split(preview["command"])[1:])
            assert NOTES.has_fields("a b").order_by("id")["id"].run(conn) == [1, 3]
        [listing] = re.findall("1 row after it.*`rewinddb (.*)`", report.stderr)
        assert "4 changed" in run_cli(*shlex.split(listing)).stdout

        [value] = preview["written_values"]
        done(conn, "erasures", table="test.notes", keys=[value["key"]])
        assert SYSTEM.table("undos").get(preview["id"])["written_values"].run(conn) == []
