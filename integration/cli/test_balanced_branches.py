"""The branch commands behind a balancer, where each of them reaches another member."""

import json

from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND


def test_commands_find_a_branch_on_any_member(deployment):
    def command(*words, member=None):
        address = ("-c", f"127.0.0.1:{member.driver_port}") if member else ()
        return json.loads(run_cli(*words, *deployment.client_flags, *address, "--json").stdout)

    with deployment.connect() as conn:
        r.table_create("t").run(conn)
    owner, other = deployment.followers()
    command("branch", "create", "trial", "--keep-passwords", member=owner)
    for count, member in enumerate(deployment.members, 1):
        command("query", "--branch", "trial", 'r.table("t").insert({"note": None})', member=member)
        assert command("query", "--branch", "trial", 'r.table("t").count()') == count
        assert [row["server"] for row in command("branch", "list", member=member)["branches"]] == [owner.name]
    assert command("branch", "diff", "trial", member=other)["has_changes"]
    assert command("branch", "create", "child", "--from", "trial", member=other)["server"] == owner.name
    command("branch", "drop", "child", member=other)
    command("branch", "reset", "trial", member=other)
    assert command("query", "--branch", "trial", 'r.table("t").count()') == 0
    twin = run_cli("branch", "create", "trial", *deployment.client_flags, "-c", f"127.0.0.1:{other.driver_port}")
    assert f"{owner.name} also has" in twin.stderr
    with eval(twin.stdout.splitlines()[1].strip()) as conn:  # the printed `r.connect`
        assert r.table_list().run(conn) == ["t"]
    third = *deployment.client_flags, "-c", f"127.0.0.1:{deployment.leader().driver_port}"
    assert "Several members" in run_cli("branch", "drop", "trial", *third, expect=1).stderr
    run_cli("branch", "run", *third, "--require-use", "--", *COMMAND, "query", "1")
    for remaining in ([owner.name], []):
        command("branch", "drop", "trial", member=other)
        assert [row["server"] for row in command("branch", "list")["branches"]] == remaining
    owner.kill()
    wait_until(lambda: owner.name in run_cli("branch", "list", *third).stderr, "a warning about the lost member")
    assert owner.name in run_cli("branch", "drop", "trial", *third, expect=1).stderr
