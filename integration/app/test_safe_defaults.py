"""With default settings and the obvious command, nothing is lost, changed or opened to somebody else."""

import json
import shutil
import stat
import time

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.clusters import branch_port_flags
from integration.kit.vaults import SYSTEM, add_vault, done, restored_rows, shipped, vault
from integration.kit.waiting import wait_until

USERS, BRANCHES, T = SYSTEM.table("users"), SYSTEM.table("branches"), r.table("t")
ROW = {"id": 1, "name": "Ann"}


def command(server, *words, **options):
    return run_cli(*words, "-c", f"127.0.0.1:{server.port}", **options)


def add_user(conn, name, scope=r, **permissions):
    USERS.insert({"id": name, "password": f"of {name}"}).run(conn)
    scope.grant(name, permissions).run(conn)


def run_as(port, user, query, password=None, **options):
    with r.connect(port=port, user=user, password=f"of {user}" if password is None else password) as conn:
        return query.run(conn, **options)


def logs_in(port, user, password=None):
    try:
        return run_as(port, user, r.expr(True), password)
    except r.ReqlAuthError:
        return False


def create_branch(conn, name, **fields):
    result = BRANCHES.insert({"name": name, **fields}, return_changes=True).run(conn)
    assert not result["errors"], result
    return result["changes"][0]["new_val"]


@pytest.fixture
def own(start, tmp_path):
    """A server of its own, whose table has had a secret."""
    server = start(*branch_port_flags(tmp_path))
    with server.connect() as conn:
        r.table_create("t").run(conn)
        add_user(conn, "app", read=True, write=True)
        T.insert({**ROW, "ssn": "secret"}).run(conn)
        time.sleep(0.01)
        server.before, server.conn = r.now().to_iso8601().run(conn), conn
        time.sleep(0.01)
        T.replace(r.row.without("ssn")).run(conn)
        yield server


@pytest.mark.own_vaults
def test_added_vault_restores_and_replaces_a_lost_base(own, tmp_path):
    add_vault(own.conn, (folder := tmp_path / "vault").as_uri())
    shipped(own.conn)
    assert restored_rows(folder, tmp_path / "first") == [ROW]
    [lost] = (folder / "images").iterdir()
    shutil.rmtree(lost)
    SYSTEM.table("vault_contents").get("main").run(own.conn)
    wait_until(lambda: SYSTEM.table("backups").filter({"state": "successful"}).count().run(own.conn) == 2)
    wait_until(lambda: vault(own.conn)["state"] == "ok")
    shipped(own.conn)
    assert restored_rows(folder, tmp_path / "second") == [ROW]


def test_user_sees_only_the_past_since_it_could_read(own):
    add_user(own.conn, "intern", T, read=True)
    T.get(1).update({"name": "Bea"}).run(own.conn)
    history, writes = SYSTEM.table("history").get(["test", "t", 1]), SYSTEM.table("writes").get(["-1h", "latest"])
    diff = SYSTEM.table("differences").get([own.before, "latest", ["test.t"], {"rows": True}])
    for query, options in ((T.get(1), {"at": own.before}), (diff, {})):
        assert "secret" in str(run_as(own.port, "app", query, **options))
        with pytest.raises(r.ReqlPermissionError, match="history"):
            run_as(own.port, "intern", query, **options)
    assert run_as(own.port, "intern", history["versions"]["row"]) == [ROW, {**ROW, "name": "Bea"}]
    assert [run_as(own.port, user, writes["writes"].count()) for user in ("intern", "app")] == [1, 3]
    T.grant("intern", {"history": True}).run(own.conn)
    assert run_as(own.port, "intern", T.get(1)["ssn"], at=own.before) == "secret"


def test_undo_and_feed_do_not_reach_across_a_revocation(own):
    def undo_last_write():
        query = SYSTEM.table("writes").get(["-1h", "latest", {"user": "app", "each": True}])["writes"][0]["query"]
        return run_as(own.port, "app", SYSTEM.table("undos").insert({"queries": [query.run(own.conn)], "wait": True}))

    def resume(conn):
        return T.changes(resume_after=position).run(conn).next()["new_val"]

    with r.connect(port=own.port, user="app", password="of app") as conn:
        feed = T.changes(include_positions=True).run(conn)
        T.insert([{"id": 2}]).run(conn)
        position = feed.next()["position"]
        T.insert({"id": 3}).run(conn)
        assert resume(conn) == {"id": 3} and not undo_last_write()["errors"]
        T.insert({"id": 4}).run(conn)
        for setting in (False, None):
            T.grant("app", {"read": setting}).run(own.conn)
        with pytest.raises(r.ReqlPermissionError, match="history"):
            resume(conn)
        assert "history" in undo_last_write()["first_error"]


def test_moved_table_does_not_bring_its_past(own):
    r.db_create("public").run(own.conn)
    add_user(own.conn, "guest", r.db("public"), read=True)
    T.config().update({"db": "public"}).run(own.conn)
    versions = SYSTEM.table("history").get(["public", "t", 1])["versions"]["row"]
    with pytest.raises(r.ReqlPermissionError):
        run_as(own.port, "guest", T.get(1), at=own.before)
    assert "secret" not in str(run_as(own.port, "guest", versions))


@pytest.mark.no_recovery_check("it changes the password of admin")
def test_copy_of_the_past_follows_the_present_accounts(own):
    conn = own.conn
    add_user(conn, "former", read=True)
    latest = r.now().to_iso8601().run(conn)
    USERS.get("former").delete().run(conn)
    add_user(conn, "intern", read=True)
    USERS.get("admin").update({"password": "of admin"}).run(conn)
    port = create_branch(conn, "past", at=latest, read_only=True, keep_passwords=True)["port"]
    assert [logs_in(port, "former"), logs_in(port, "admin", ""), logs_in(port, "admin")] == [False, False, True]
    assert run_as(port, "app", T.get(1)) == ROW
    with pytest.raises(r.ReqlPermissionError):
        run_as(port, "intern", T.get(1))
    USERS.get("app").update({"password": "new"}).run(conn)
    USERS.get("intern").delete().run(conn)
    wait_until(lambda: not logs_in(port, "app") and not logs_in(port, "intern"))
    assert logs_in(port, "app", "new")


def test_users_of_a_branch_have_their_own_passwords_and_stay(own):
    branch = create_branch(own.conn, "trial")
    port, password = branch["port"], branch["passwords"]["app"]
    assert logs_in(port, "app", password) and not logs_in(port, "admin", password) and not logs_in(port, "app")
    run_as(port, "admin", USERS.insert({"id": "local", "password": "of local"}), branch["password"])
    USERS.get("app").delete().run(own.conn)
    wait_until(lambda: not logs_in(port, "app", password))
    assert logs_in(port, "local")


def test_branch_lives_while_it_is_used(own):
    branch = create_branch(own.conn, "short", keep_passwords=True, expires=r.now() + 3600)
    with r.connect(port=branch["port"]):
        BRANCHES.get("short").update({"expires": r.now() + 5}).run(own.conn)
        time.sleep(7)
        assert BRANCHES.get("short").run(own.conn)
    wait_until(lambda: BRANCHES.get("short").run(own.conn) is None)


def test_mask_that_changes_nothing_fails_unless_it_is_optional(own, tmp_path):
    phones = 'r.table("t").filter(r.row.has_fields("phone"))'
    (mask := tmp_path / "mask.py").touch()
    for text in (f'{phones}.update({{"phone": ""}})', 'r.table("t").replace(r.row.without("phone"))'):
        mask.write_text(text)
        assert "mask.py:1" in command(own, "branch", "create", "masked", "--prepare", mask, expect=1).stderr
    mask.write_text(f'r.branch({phones}.is_empty(), {{}}, {phones}.update({{"phone": ""}}))')
    command(own, "branch", "create", "masked", "--prepare", mask, "--keep-passwords")
    assert run_as(BRANCHES.get("masked")["port"].run(own.conn), "app", T.coerce_to("array")) == [ROW]


def test_restores_open_no_rows_and_revive_no_logins(own, start, tmp_path):
    conn, archive = own.conn, tmp_path / "all.tar.gz"
    r.db_create("public").run(conn)
    add_user(conn, "guest", r.db("public"), read=True)
    add_user(conn, "denied", read=True)
    T.grant("denied", {"read": False}).run(conn)
    command(own, "dump", "-f", archive)
    USERS.get("app").delete().run(conn)
    done(conn, "restores", to="latest", tables=["test.t"], **{"as": {"test.t": "public.copy"}})
    command(own, "restore", archive, "--table", "test.t", "--as", "public.loaded")
    r.table_drop("t").run(conn)
    assert "were not loaded" in command(own, "restore", archive, "--force", expect=2).output
    for user, table in (("guest", "copy"), ("guest", "loaded"), ("denied", "copy"), ("denied", "loaded")):
        with pytest.raises(r.ReqlPermissionError):
            run_as(own.port, user, r.db("public").table(table).count())
    with pytest.raises(r.ReqlPermissionError):
        run_as(own.port, "denied", T.count())
    assert not logs_in(own.port, "app")


@pytest.mark.not_deployed("its server must have no password")
def test_new_server_gets_the_accounts_of_a_dump(own, start, tmp_path):
    USERS.get("admin").update({"password": "of admin"}).run(own.conn)
    (password := tmp_path / "password").write_text("of admin")
    command(own, "dump", "-f", archive := tmp_path / "all.tar.gz", "--password-file", password)
    new = start(data_dir=tmp_path / "new")
    assert "accounts were loaded" in command(new, "restore", archive).output
    assert [logs_in(new.port, "admin", ""), logs_in(new.port, "admin"), logs_in(new.port, "app")] == [False, True, True]


def test_files_with_rows_are_private(own, tmp_path):
    (existing := tmp_path / "existing").mkdir(0o755)
    command(own, "export", "-d", existing)
    assert {stat.S_IMODE(path.stat().st_mode) for path in existing.rglob("*")} == {0o600, 0o700}


def test_import_into_an_existing_table_fails_before_its_first_write(own, tmp_path):
    rows = "".join(f'{{"id": {number}, "text": "{"x" * 200}"}}\n' for number in range(2, 10_002))
    for name, text, message in (
        (
            "t.ndjson",
            rows + '{"id": 0, "to": [1234567890123456789]}',
            "'to[0]', which cannot be stored exactly: see line 10001",
        ),
        ("t.ndjson", rows + '{"id": "1"}', "STRING in the field 'id', where the table has a NUMBER: see line 10001"),
        ("t.csv", "id,name\n1,Bea\n", "STRING in the field 'id', where the table has a NUMBER: see line 2"),
    ):
        (file := tmp_path / name).write_text(text)
        assert message in command(own, "import", "-f", file, "--table", "test.t", "--force", expect=1).stderr
        assert list(T.run(own.conn)) == [ROW]
    (file := tmp_path / "t.ndjson").write_text(json.dumps({"id": 2, "to": 2**63 + 1}))
    command(own, "import", "-f", file, "--table", "test.t", "--force", "--big-numbers-as-strings")
    assert T.get(2)["to"].run(own.conn) == str(2**63 + 1)


def test_rows_that_never_expire_are_reported(own):
    T.insert([{"id": 2, "until": 5}, {"id": 3, "until": "May"}, {"id": 4, "until": r.now() + 999}]).run(own.conn)
    T.index_create("until").do(lambda _: T.index_wait()).run(own.conn)
    [warning] = T.config().update({"expiry": {"index": "until"}}).run(own.conn)["warnings"]
    assert "has 2 rows" in warning and T.status()["never_expiring_rows"].run(own.conn) == 2
