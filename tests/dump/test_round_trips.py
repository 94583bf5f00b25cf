"""Round trips of `dump`, `restore`, `export`, `import` and `index-rebuild` on an assembled server."""

import errno
import json
import re
import tarfile
from base64 import b64encode
from io import BytesIO
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError, ReqlOpFailedError

from rewinddb.cli import dump
from rewinddb.dump import cleanup, index_rebuild, loader, progress, restore_archive
from rewinddb.dump import source as source_module
from rewinddb.dump.accounts import restore_accounts
from rewinddb.dump.driver_client import MAX_ATTEMPTS, ConnectionParams, DriverSession
from rewinddb.dump.formats.archive_format import DumpManifest
from rewinddb.dump.index_rebuild import TEMPORARY_PREFIX
from rewinddb.model.errors import ToolFailed
from rewinddb.model.rethinkdb.function_blob import encode_index_function, encode_write_hook, from_func_term
from rewinddb.model.selection import Renames
from tests.dump.fake_server import populated_server
from tests.whole_server import in_thread, whole_server

SHOP = r.db("shop")
ORDERS = SHOP.table("orders")
SYSTEM = r.db("rethinkdb")
ROWS = [{"id": at, "city": ["Oslo", "Rome"][at % 2], "tags": [at % 5, "x"], "text": 'ü"\n\u2028'} for at in range(30)]
KINDS = {"id": [1, "a"], "when": r.epoch_time(1.5), "raw": r.binary(b"\0\xff"), "at": r.point(1, 2), "no": None}


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with whole_server(tmp_path_factory.mktemp("server") / "data") as server:
        yield server


def fill(server):
    """Rows of every kind, indexes, a write hook, and a user with a password and permissions."""
    server.ask(
        r.db_list().set_difference(["rethinkdb", "test"]).for_each(lambda name: r.db_drop(name)),
        r.db_create("shop"),
        SHOP.table_create("orders"),
        SHOP.table_create("empty", primary_key="number", durability="soft"),
        ORDERS.index_create("tags", multi=True),
        ORDERS.index_create("pair", [r.row["city"], r.row["id"]]),
        ORDERS.index_create("at", geo=True),
        ORDERS.index_wait(),
        ORDERS.insert([*ROWS, KINDS]),
        ORDERS.set_write_hook(lambda context, old, new: new),
        SYSTEM.table("users").insert({"id": "ann", "password": "secret"}, conflict="replace"),
        r.grant("ann", {"read": True}),
        ORDERS.grant("ann", {"write": True}),
    )


def state(server, database="shop"):
    """Returns everything that a dump must preserve."""
    db = r.db(database)
    orders = db.table("orders")
    raw = {"time_format": "raw", "binary_format": "raw"}
    return {
        "rows": server.ask(orders.order_by(index="id").coerce_to("array"), **raw),
        "tables": server.ask(db.table_list()),
        "key": server.ask(db.table("empty").info()["primary_key"]),
        "durability": server.ask(db.table("empty").config()["durability"]),
        "indexes": server.ask(orders.index_status().pluck("index", "multi", "geo", "function"), **raw),
        "hook": server.ask(orders.get_write_hook()["function"], **raw),
        "found": server.ask(orders.index_wait(), orders.get_all(["Rome", 1], index="pair")["id"]),
    }


def command(server, subcommand, *arguments, code=0, standard_input=None):
    """Runs a command and returns its output."""
    done = CliRunner().invoke(subcommand, [*map(str, arguments), "-c", f"127.0.0.1:{server.port}"], standard_input)
    assert done.exit_code == code, done.output
    return done.output


@pytest.mark.slow
@in_thread
def test_dump_restores_everything(server, tmp_path):
    fill(server)
    before = state(server)
    assert len(before["rows"]) == 31 and before["found"] == [1]
    output = command(server, dump.dump, "-f", tmp_path / "all.tar.gz")
    assert "31 rows exported from 2 tables, with 3 secondary indexes, and 1 hook function" in output
    server.ask(r.db_drop("shop"), SYSTEM.table("users").get("ann").delete())
    output = command(server, dump.restore, tmp_path / "all.tar.gz")
    assert "31 rows imported to 2 tables in" in output
    assert state(server) == before
    assert server.ask(SYSTEM.table("permissions").filter({"user": "ann"}).count()) == 2
    with server.connect(user="ann", password="secret") as connection:
        assert ORDERS.count().run(connection) == 31


@pytest.mark.slow
@in_thread
def test_progress_bar_on_a_terminal(server, tmp_path, monkeypatch):
    fill(server)
    monkeypatch.setattr(progress, "sys", SimpleNamespace(stderr=SimpleNamespace(isatty=lambda: True)))
    monkeypatch.setenv("FORCE_COLOR", "1")  # so that rich writes as to a terminal
    archive, directory = tmp_path / "shop.tar", tmp_path / "files"
    for title, subcommand, *arguments in (
        ("dump", dump.dump, "-f", archive, "-e", "shop"),
        ("restore", dump.restore, archive, "--force"),
        ("export", dump.export, "-d", directory, "-e", "shop"),
        ("import", dump.import_, "-d", directory, "--force"),
        ("index-rebuild", dump.index_rebuild, "-r", "shop", "--force"),
    ):
        shown = re.sub("\x1b[^a-zA-Z]*[a-zA-Z]", "", command(server, subcommand, *arguments))
        assert re.search(rf"  {title} .* [1-9][0-9]+% ", shown), shown


@pytest.mark.slow
@in_thread
def test_json_output_is_one_document(server, tmp_path):
    fill(server)
    place = ["-c", f"127.0.0.1:{server.port}", "--json"]
    archive, directory = str(tmp_path / "shop.tar"), str(tmp_path / "files")
    for subcommand, arguments, expected in (
        (
            dump.dump,
            ["-f", archive, "-e", "shop", "--clients", "1"],
            {"file": archive, "rows": 31, "tables": 2, "warnings": []},
        ),
        (dump.restore, [archive, "--force"], {"file": archive, "rows": 31, "tables": 2, "warnings": []}),
        (dump.export, ["-d", directory, "-e", "shop"], {"directory": directory, "rows": 31, "tables": 2}),
        (dump.import_, ["-d", directory, "--force"], {"rows": 31, "tables": 2, "warnings": []}),
        (dump.index_rebuild, ["-r", "shop", "--force"], {"indexes": 3, "warnings": []}),
    ):
        done = CliRunner().invoke(subcommand, [*arguments, *place])
        assert done.exit_code == 0, done.output
        summary = json.loads(done.stdout)
        assert {name: summary[name] for name in expected} == expected


@pytest.mark.slow
@in_thread
def test_restore_with_rename_and_force(server, tmp_path):
    fill(server)
    before = state(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar.zst", "-e", "shop")
    command(server, dump.restore, tmp_path / "shop.tar.zst", "--as", "shop=copy")
    assert state(server, "copy") == before
    server.ask(ORDERS.get(1).update({"city": "lost"}), ORDERS.get(2).delete())
    output = command(server, dump.restore, tmp_path / "shop.tar.zst", code=1)
    assert "shop.orders" in output and "--force" in output
    command(server, dump.restore, tmp_path / "shop.tar.zst", "--force")
    assert state(server) == before
    assert "already exists" in command(server, dump.dump, "-f", tmp_path / "shop.tar.zst", code=2)


@pytest.mark.slow
@in_thread
def test_force_rejects_different_primary_key(server, tmp_path):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    server.ask(SHOP.table_drop("orders"), SHOP.table_drop("empty"), SHOP.table_create("empty", primary_key="name"))
    output = command(server, dump.restore, tmp_path / "shop.tar", "--force", code=1)
    assert "'shop.empty' already exists with a different primary key: name (expected: number)" in output
    assert server.ask(SHOP.table_list()) == ["empty"], "nothing was made before this was known"


@pytest.mark.slow
@in_thread
def test_missing_rows_are_reported(server, tmp_path):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    whole = (tmp_path / "shop.tar").read_bytes()
    (tmp_path / "shop.tar").write_bytes(whole.replace(b'"city":"Rome"', b'"city":"Roma"', 1))
    server.ask(r.db_drop("shop"))
    output = command(server, dump.restore, tmp_path / "shop.tar", code=1)
    assert "shop.orders do not match" in output
    assert "incomplete" not in output
    assert server.ask(r.db_list()) == ["rethinkdb", "test"], "the created tables are dropped"


@pytest.mark.slow
@in_thread
def test_missing_member_is_rejected_and_leaves_nothing(server, tmp_path):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    server.ask(r.db_drop("shop"))
    for lacks, why in (
        ("orders.json", "shop.orders, but has no rows"),
        ("orders.info", "has rows of shop.orders, but no shop.orders.info"),
        ("manifest", "no manifest"),
    ):
        with tarfile.open(tmp_path / "shop.tar") as whole, tarfile.open(tmp_path / "part.tar", "w") as part:
            members = [member for member in whole.getmembers() if member.isfile()]
            left = [member for member in members if lacks not in member.name]
            assert len(left) == len(members) - 1, [member.name for member in members]
            for member in left:
                part.addfile(member, whole.extractfile(member))
        assert why in command(server, dump.restore, tmp_path / "part.tar", code=1)
        assert server.ask(r.db_list()) == ["rethinkdb", "test"]
        output = command(server, dump.restore, "-", code=1, standard_input=(tmp_path / "part.tar").read_bytes())
        assert why in output
        assert server.ask(r.db_list()) == ["rethinkdb", "test"]


@pytest.mark.slow
@in_thread
def test_missing_selection_is_reported(server, tmp_path):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar")
    command(server, dump.export, "-d", tmp_path / "files")
    server.ask(r.db_drop("shop"))
    for selected in ("shop.order", "ship"):
        output = command(server, dump.restore, tmp_path / "shop.tar", "-i", selected, "-i", "shop.empty", code=1)
        assert f"does not have {selected}" in output
        output = command(server, dump.import_, "-d", tmp_path / "files", "-i", selected, "-i", "shop.empty", code=1)
        assert f"does not have {selected}" in output
    assert server.ask(r.db_list()) == ["rethinkdb", "test"]
    (tmp_path / "files" / "shop" / "orders.info").unlink()
    output = command(server, dump.import_, "-d", tmp_path / "files", code=2)
    assert "there is no orders.info beside it" in output and "imported to 1 table" in output
    assert server.ask(SHOP.table_list()) == ["empty"]


def broken_once(monkeypatch, after=lambda: None):
    """The connection breaks after the first rows were written, before the response arrives."""
    run, answers = loader.run_with_rows, []

    def run_and_break(*arguments, **options):
        answers.append(run(*arguments, **options))
        if len(answers) == 1:
            after()
            raise ReqlDriverError("Connection is closed.")
        return answers[-1]

    monkeypatch.setattr(loader, "run_with_rows", run_and_break)
    return answers


@pytest.mark.slow
@in_thread
def test_retry_after_lost_connection_writes_rows_once(server, tmp_path, monkeypatch):
    fill(server)
    before = state(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders")
    server.ask(SHOP.table_drop("orders"))
    answers = broken_once(monkeypatch)
    assert "31 rows imported to 1 table" in command(server, dump.restore, tmp_path / "shop.tar", "--clients", 1)
    assert (answers[0]["inserted"], answers[1]["unchanged"]) == (31, 31)
    assert state(server) == before


@pytest.mark.slow
@in_thread
def test_retry_does_not_overwrite_concurrent_write(server, tmp_path, monkeypatch):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders")
    server.ask(SHOP.table_drop("orders"))
    broken_once(monkeypatch, lambda: server.ask(ORDERS.get(7).update({"city": "Paris"})))
    output = command(server, dump.restore, tmp_path / "shop.tar", "--clients", 1, "--keep-partial", code=1)
    assert "Duplicate primary key" in output
    assert server.ask(ORDERS.get(7)["city"]) == "Paris"


@pytest.mark.slow
@in_thread
def test_count_mismatch_is_reported(server, tmp_path, monkeypatch):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders")
    server.ask(r.db_drop("shop"))
    run = loader.run_with_rows

    def run_and_lose(*arguments, **options):
        answer = run(*arguments, **options)
        server.ask(ORDERS.get(7).delete())
        return answer

    monkeypatch.setattr(loader, "run_with_rows", run_and_lose)
    output = command(server, dump.restore, tmp_path / "shop.tar", "--clients", 1, code=1)
    assert "shop.orders holds 30 rows, but 31 were written to it" in output
    assert server.ask(r.db_list()) == ["rethinkdb", "test"]


@pytest.mark.slow
@in_thread
def test_container_is_unwrapped_but_object_sequence_is_rows(server, tmp_path):
    fill(server)
    wrapped = '{"data": [{"id": 1}, {"id": 2}]}\n'
    into = ("-f", tmp_path / "rows.json", "--table", "shop.wrapped")
    (tmp_path / "rows.json").write_text(wrapped)
    assert "2 rows imported" in command(server, dump.import_, *into)
    (tmp_path / "rows.json").write_text(wrapped * 3)
    assert "3 rows imported" in command(server, dump.import_, *into[:3], "shop.several")


@in_thread
def test_duplicate_keys_are_reported_with_force(server, tmp_path):
    (tmp_path / "rows.json").write_text('[{"id": 1, "a": 1}, {"id": 1, "a": 2}]')
    into = ("-f", tmp_path / "rows.json", "--table", "shop.twice")
    output = command(server, dump.import_, *into, "--force", code=1)
    assert "holds 1 rows, but 2 were written" in output and "--force" in output
    assert "Duplicate primary key" in command(server, dump.import_, *into, code=1)


@pytest.mark.slow
@in_thread
def test_partial_load_into_existing_table_is_reported(server, tmp_path):
    fill(server)
    rows = "".join(f'{{"id": {number}}}\n' for number in range(100, 150))
    (tmp_path / "rows.json").write_text(rows + '{"id": 150, "a": }')
    into = ("-f", tmp_path / "rows.json", "--table", "shop.orders", "--force", "--clients", 1, "--keep-partial")
    output = command(server, dump.import_, *into, code=1)
    count = server.ask(ORDERS.filter(r.row["id"].type_of() == "NUMBER").filter(r.row["id"] >= 100).count())
    assert f"hold some of the new rows: shop.orders ({count})" in output
    assert server.ask(SHOP.table_list()) == ["empty", "orders"], "what was there stays"


@in_thread
def test_rows_without_key_are_not_retried(server, tmp_path, monkeypatch):
    server.ask(r.db_list().set_difference(["rethinkdb", "test"]).for_each(lambda name: r.db_drop(name)))
    (tmp_path / "rows.json").write_text('[{"a": 1}, {"a": 2}]')
    answers = broken_once(monkeypatch)
    output = command(server, dump.import_, "-f", tmp_path / "rows.json", "--table", "shop.rows", code=1)
    assert "could duplicate" in output
    assert len(answers) == 1


@pytest.mark.slow
@in_thread
def test_duplicate_member_is_rejected(server, tmp_path):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    with tarfile.open(tmp_path / "shop.tar") as archive:
        rows = next(member for member in archive.getmembers() if "orders" in member.name and member.size > 1000)
        content = archive.extractfile(rows).read()
    with tarfile.open(tmp_path / "shop.tar", "a") as archive:
        archive.addfile(rows, BytesIO(content))
    server.ask(r.db_drop("shop"))
    assert f"has {rows.name} twice" in command(server, dump.restore, tmp_path / "shop.tar", code=1)
    assert server.ask(r.db_list()) == ["rethinkdb", "test"]


@pytest.mark.slow
@in_thread
def test_piped_archive_may_have_rows_before_info(server, tmp_path):
    fill(server)
    before = state(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    text = BytesIO()
    with tarfile.open(tmp_path / "shop.tar") as whole, tarfile.open(fileobj=text, mode="w") as other:
        members = [member for member in whole.getmembers() if member.isfile() and member.name.count("/") > 1]
        for member in sorted(members, key=lambda member: member.name.endswith(".info")):
            other.addfile(member, whole.extractfile(member))
    (tmp_path / "other.tar").write_bytes(text.getvalue())
    for file, standard_input in (("-", text.getvalue()), (tmp_path / "other.tar", None)):
        server.ask(r.db_drop("shop"))
        output = command(server, dump.restore, file, standard_input=standard_input)
        assert "31 rows imported to 2 tables" in output
        assert state(server) == before


@pytest.mark.slow
@in_thread
def test_directory_round_trip(server, tmp_path):
    fill(server)
    before = state(server)
    for form in ("json", "ndjson"):
        command(server, dump.export, "-d", tmp_path / form, "--format", form)
        server.ask(r.db_drop("shop"))
        command(server, dump.import_, "-d", tmp_path / form)
        assert state(server) == before


@pytest.mark.slow
@in_thread
def test_single_file_round_trip(server, tmp_path):
    fill(server)
    fields = ("--format", "csv", "--fields", "id,city,text")
    command(server, dump.export, "-d", tmp_path / "csv", "-e", "shop.orders", *fields)
    file = tmp_path / "csv" / "shop" / "orders.csv"
    assert "already exists" in command(server, dump.import_, "-f", file, "--table", "shop.empty", code=1)
    output = command(server, dump.import_, "-f", file, "--table", "shop.new")
    assert "31 rows imported to 1 table" in output
    assert server.ask(SHOP.table("new").get("7")) == {"id": "7", "city": "Rome", "text": ROWS[7]["text"]}


@pytest.mark.slow
@in_thread
def test_missing_field_is_reported(server, tmp_path):
    fill(server)
    fields = ("-e", "shop.orders", "--format", "csv", "--fields")
    output = command(server, dump.export, "-d", tmp_path / "one", *fields, "id,town,city")
    assert "no row of shop.orders has the field 'town'." in output
    assert "no row of" not in command(server, dump.export, "-d", tmp_path / "other", *fields, "id,city,at")
    into = ("-f", tmp_path / "other" / "shop" / "orders.csv", "--table", "shop.new", "--fields")
    assert "No row of orders.csv has the field 'town'." in command(server, dump.import_, *into, "id,town", code=1)


@pytest.mark.slow
@in_thread
def test_indexes_are_rebuilt(server):
    fill(server)
    before = state(server)
    server.ask(ORDERS.index_create(TEMPORARY_PREFIX + "tags"))  # left by an interrupted run
    assert "Rebuilding 0 indexes" in command(server, dump.index_rebuild, "-r", "shop")
    assert state(server) == before
    assert "Rebuilding 3 indexes" in command(server, dump.index_rebuild, "-r", "shop", "--force", "-n", 2)
    assert state(server) == before


@pytest.mark.slow
@in_thread
def test_progress_is_complete_when_indexes_are_ready(server, monkeypatch):
    """Even if they take a while and the server's reported progress goes backwards."""
    fill(server)
    run, add, parts = DriverSession.run, index_rebuild.ProgressBar.add, []
    progress = [0.3, 0.2, 0.6]

    def run_slowly(session, what, query, **options):
        answer = run(session, what, query, **options)
        return {"ready": False, "progress": progress.pop(0)} if what.startswith("progress") and progress else answer

    monkeypatch.setattr(DriverSession, "run", run_slowly)
    monkeypatch.setattr(
        index_rebuild.ProgressBar, "add", lambda bar, **done: (parts.append(done["parts"]), add(bar, **done))
    )

    command(server, dump.index_rebuild, "-r", "shop.orders", "--force")
    assert sum(parts) == 300
    assert parts[:4] == [30, 0, 30, 40]


@pytest.mark.slow
@in_thread
def test_large_batches(server, tmp_path):
    fill(server)
    server.ask(ORDERS.insert(r.range(1000, 3500).map(lambda at: {"id": at, "n": at})))
    command(server, dump.dump, "-f", tmp_path / "shop.tar.gz", "-e", "shop.orders")
    command(server, dump.export, "-d", tmp_path / "files", "-e", "shop.orders")
    for load in ((dump.restore, tmp_path / "shop.tar.gz"), (dump.import_, "-d", tmp_path / "files")):
        server.ask(SHOP.table_drop("orders"))
        assert "2531 rows imported to 1 table" in command(server, *load)
        assert server.ask(ORDERS.count(), ORDERS.sum("n")) == sum(range(1000, 3500))


@pytest.mark.slow
@in_thread
def test_stdout_carries_only_the_archive(server, tmp_path):
    fill(server)
    before = state(server)
    done = CliRunner().invoke(dump.dump, ["-f", "-", "-e", "shop", "-c", f"127.0.0.1:{server.port}"])
    assert done.exit_code == 0 and "31 rows exported" in done.stderr
    server.ask(r.db_drop("shop"))
    command(server, dump.restore, "-", standard_input=done.stdout_bytes)
    assert state(server) == before


@pytest.mark.slow
@in_thread
def test_full_disk_keeps_the_previous_archive(server, tmp_path, monkeypatch):
    fill(server)
    (tmp_path / "shop.tar").write_bytes(b"of yesterday")

    def full(handle):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("rewinddb.operating_system.publishing.sync_file", full)
    output = command(server, dump.dump, "-f", tmp_path / "shop.tar", "--overwrite-file", code=1)
    assert "No space left on device" in output
    assert [(path.name, path.read_bytes()) for path in tmp_path.iterdir()] == [("shop.tar", b"of yesterday")]


@pytest.mark.parametrize(("subcommand", "option"), [(dump.dump, "-f"), (dump.export, "-d")])
def test_without_views_writes_are_tolerated_but_not_table_replacement(tmp_path, subcommand, option):
    rethinkdb = populated_server(has_views=False)
    changes = []

    def change_while_reading(query):
        while query.kind == "OrderBy" and changes:
            rethinkdb.run(changes.pop(0))

    rethinkdb.before = change_while_reading
    changes.append(ORDERS.insert({"id": "late"}))
    assert rethinkdb.json_output(subcommand, option, tmp_path / "first", "-e", "shop")["is_one_point"] is False
    changes += [SHOP.table_drop("empty"), SHOP.table_create("empty", primary_key="number")]
    assert "shop.empty" in rethinkdb.json_output(subcommand, option, tmp_path / "second", "-e", "shop", code=1)["error"]
    assert [path.name for path in tmp_path.iterdir()] == ["first"]


@pytest.mark.slow
@in_thread
def test_failed_index_does_not_block_others(server, tmp_path):
    fill(server)
    command(server, dump.export, "-d", tmp_path / "files", "-e", "shop.orders")
    server.ask(SHOP.table_drop("orders"))
    info = tmp_path / "files" / "shop" / "orders.info"
    described = json.loads(info.read_text())
    first, *others = [index["index"] for index in described["indexes"]]
    del described["indexes"][0]["function"]
    info.write_text(json.dumps(described))
    output = command(server, dump.import_, "-d", tmp_path / "files", code=2)
    assert f"The index shop.orders:{first} was not restored" in output
    assert server.ask(ORDERS.index_list()) == others and len(others) == 2


@pytest.mark.slow
@in_thread
def test_partial_restore_is_verified(server, tmp_path):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    whole = (tmp_path / "shop.tar").read_bytes()
    (tmp_path / "shop.tar").write_bytes(whole.replace(b'"city":"Rome"', b'"city":"Roma"', 1))
    server.ask(r.db_drop("shop"))
    assert "0 rows imported to 1 table" in command(server, dump.restore, tmp_path / "shop.tar", "-i", "shop.empty")
    output = command(server, dump.restore, tmp_path / "shop.tar", "-i", "shop.orders", code=1)
    assert "shop.orders do not match" in output


@pytest.mark.slow
@in_thread
def test_unknown_members_are_skipped(server, tmp_path):
    fill(server)
    before = state(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    server.ask(r.db_drop("shop"))
    with tarfile.open(tmp_path / "shop.tar") as whole, tarfile.open(tmp_path / "more.tar", "w") as more:
        for member in filter(tarfile.TarInfo.isfile, whole.getmembers()):
            more.addfile(tarfile.TarInfo("notes.txt"))
            more.addfile(member, whole.extractfile(member))
    command(server, dump.restore, tmp_path / "more.tar")
    assert state(server) == before


@pytest.mark.slow
@in_thread
def test_queue_timeouts_lose_no_rows(server, tmp_path, monkeypatch):
    fill(server)
    before = state(server)
    command(server, dump.export, "-d", tmp_path / "files")
    server.ask(r.db_drop("shop"))

    class Busy(loader.queue.Queue):
        """Each first `get` finds the queue empty, and each first `put` finds it full."""

        attempts = {"get": 0, "put": 0}

        def _is_vain(self, name):
            self.attempts[name] += 1
            return self.attempts[name] % 2

        def get(self, *arguments, **options):
            if self._is_vain("get"):
                raise loader.queue.Empty
            return super().get(*arguments, **options)

        def put(self, *arguments, **options):
            if self._is_vain("put"):
                raise loader.queue.Full
            super().put(*arguments, **options)

    monkeypatch.setattr(loader.queue, "Queue", Busy)
    command(server, dump.import_, "-d", tmp_path / "files", "--clients", 1)
    assert state(server) == before


@in_thread
def test_user_is_restored_without_rejected_limits(server):
    warnings, session = [], DriverSession(ConnectionParams("127.0.0.1", server.port))
    server.ask(SYSTEM.table("users").filter(r.row["id"] != "admin").delete())
    users = [{"id": "eve", "password": False, "max_connections": 0}, {"id": "", "password": False}]
    assert (
        restore_accounts(session, DumpManifest({}, users), Renames.parse(()), notify=print, warn=warnings.append) == 1
    )
    session.close()
    assert server.ask(SYSTEM.table("users").get("eve")) == {"id": "eve", "password": False}
    assert "`eve`: max_connections" in warnings[0] and "Empty username" in warnings[1]


@in_thread
def test_invalid_archives_have_distinct_errors(server, tmp_path):
    def archive(*names):
        with tarfile.open(tmp_path / "some.tar", "w") as made:
            for name in names:
                made.addfile(tarfile.TarInfo(name))
        return command(server, dump.restore, tmp_path / "some.tar", code=1)

    assert "no files of tables, but 'notes.txt'" in archive("notes.txt")
    assert "unexpected directory structure (b vs a)" in archive("a/shop/t.json", "b/shop/u.json")
    (tmp_path / "text.tar").write_text("no archive at all")
    assert "not an archive" in command(server, dump.restore, tmp_path / "text.tar", code=1)


@pytest.mark.slow
@in_thread
def test_missing_and_extra_files_are_reported(server, tmp_path):
    (tmp_path / "empty").mkdir()
    assert "There is nothing to import" in command(server, dump.import_, "-d", tmp_path / "empty", code=1)
    fill(server)
    command(server, dump.export, "-d", tmp_path / "files")
    for other in (tmp_path, tmp_path / "files" / "shop"):
        assert f"Use -d {tmp_path}/files\n" in command(server, dump.import_, "-d", other, code=1)
    (tmp_path / "files" / "shop" / "notes.txt").write_text("mine")
    server.ask(r.db_drop("shop"))
    output = command(server, dump.import_, "-d", tmp_path / "files", code=2)
    assert "Not imported" in output and "notes.txt" in output and "31 rows imported" in output


@in_thread
def test_absent_primary_key_is_rejected(server, tmp_path):
    server.ask(r.db_list().set_difference(["rethinkdb", "test"]).for_each(lambda name: r.db_drop(name)))
    (tmp_path / "rows.csv").write_text("Number,city\n1,Oslo\n2,Rome\n")
    into = ("-f", tmp_path / "rows.csv", "--table", "shop.rows")
    output = command(server, dump.import_, *into, "--pkey", "number", code=1)
    assert "No row of rows.csv has the field 'number'" in output and "--pkey Number" in output
    assert server.ask(r.db_list()) == ["rethinkdb", "test"]
    command(server, dump.import_, *into, "--pkey", "Number")
    assert server.ask(SHOP.table("rows").get("2")) == {"Number": "2", "city": "Rome"}


@in_thread
def test_number_that_would_be_rounded_is_refused(server, tmp_path):
    into = ("-f", tmp_path / "rows.json", "--table", "shop.long", "--force")
    (tmp_path / "rows.json").write_text('[{"id": 9007199254740992, "a": 1e300, "b": true}]')
    assert "NOTE" not in command(server, dump.import_, *into)
    (tmp_path / "rows.json").write_text('[{"id": 175928847299117063}]')
    assert "175928847299117063 in the field 'id'" in command(server, dump.import_, *into, code=1)


@in_thread
def test_mongodb_values_are_reported(server, tmp_path):
    (tmp_path / "rows.json").write_text('{"_id": {"$oid": "5f"}, "at": {"$date": "2020-01-01T00:00:00Z"}}')
    output = command(server, dump.import_, "-f", tmp_path / "rows.json", "--table", "shop.mongo", "--force")
    assert "$oid, which is converted" in output


@in_thread
def test_csv_options_are_rejected_for_json(server, tmp_path):
    (tmp_path / "rows.json").write_text('[{"id": 1}]')
    into = ("-f", tmp_path / "rows.json", "--table", "shop.flags")
    for flags in (("--delimiter", ";"), ("--custom-header", "a,b"), ("--no-header", "--custom-header", "a")):
        assert "only valid for CSV" in command(server, dump.import_, *into, *flags, code=2)


@pytest.mark.slow
@in_thread
def test_misspelled_key_is_reported(server, tmp_path):
    fill(server)
    into = ("-f", tmp_path / "rows.json", "--force", "--table")
    for field in ("_id", "ID"):
        (tmp_path / "rows.json").write_text(json.dumps([{field: 1}]))
        output = command(server, dump.import_, *into, f"shop.rows{field}")
        assert f"has '{field}', not 'id', so each row gets a new key" in output and f"with --pkey {field}." in output
    for row in ({"name": 1}, {"_id": {"a": "5f"}}):  # an object cannot be a key
        (tmp_path / "rows.json").write_text(json.dumps([row]))
        assert "new key" not in command(server, dump.import_, *into, "shop.rows")


@pytest.mark.slow
@in_thread
def test_force_replaces_rows_after_lost_connection(server, tmp_path, monkeypatch):
    fill(server)
    before = state(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders")
    server.ask(ORDERS.get(7).update({"city": "lost"}))
    broken_once(monkeypatch, lambda: server.ask(ORDERS.get(7).update({"city": "lost again"})))
    command(server, dump.restore, tmp_path / "shop.tar", "--clients", 1, "--force")
    assert state(server) == before


@in_thread
def test_read_error_leaves_no_archive(server, tmp_path, monkeypatch):
    fill(server)
    read = source_module.read_rows

    def read_a_part(*arguments):
        for batch in read(*arguments):
            yield batch[:5]
            raise ReqlOpFailedError("Its primary replica is away.")

    monkeypatch.setattr(source_module, "read_rows", read_a_part)
    output = command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders", code=1)
    assert "Reading shop.orders failed: Its primary replica is away." in output
    assert list(tmp_path.iterdir()) == []


@in_thread
def test_count_mismatch_leaves_no_archive(server, tmp_path, monkeypatch):
    fill(server)
    read = source_module.read_rows
    monkeypatch.setattr(source_module, "read_rows", lambda *arguments: (batch[1:] for batch in read(*arguments)))
    output = command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders", code=1)
    assert "shop.orders has 31 rows, but 30 were read" in output
    assert list(tmp_path.iterdir()) == []


@in_thread
def test_user_who_may_not_create_a_view_gets_no_dump(server, tmp_path):
    server.ask(SYSTEM.table("users").insert({"id": "eve", "password": False}, conflict="replace"))
    server.ask(SYSTEM.table("server_status").grant("eve", {"read": True}))
    assert "snapshot" in command(server, dump.dump, "-f", tmp_path / "all.tar", "-u", "eve", code=1)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
@in_thread
def test_failure_after_loading_keeps_the_rows(server, tmp_path, monkeypatch):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    server.ask(r.db_drop("shop"))

    def fail(*arguments, **options):
        raise ToolFailed("The connection was lost.")

    with monkeypatch.context() as patched:
        patched.setattr(restore_archive, "restore_indexes", fail)
        output = command(server, dump.restore, tmp_path / "shop.tar", code=1)
    assert "All rows were loaded" in output and "--force" in output
    assert server.ask(ORDERS.count()) == 31
    command(server, dump.restore, tmp_path / "shop.tar", "--force")
    assert server.ask(ORDERS.index_list()) == ["at", "pair", "tags"]


@pytest.mark.slow
@in_thread
def test_rejected_rows_are_reported(server, tmp_path, monkeypatch):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders")
    run = loader.run_with_rows

    def run_and_forget_one(*arguments, **options):
        answer = run(*arguments, **options)
        return {**answer, "inserted": answer["inserted"] - 1}

    def run_without_the_table(*arguments, **options):
        server.ask(SHOP.table_drop("orders"))
        return run(*arguments, **options)

    for run_wrongly, why in (
        (run_and_forget_one, "30 of 31 rows for table 'shop.orders'"),
        (run_without_the_table, "Error when importing into table 'shop.orders': Table `shop.orders` does not exist"),
    ):
        server.ask(SHOP.table_drop("orders"))
        monkeypatch.setattr(loader, "run_with_rows", run_wrongly)
        assert why in command(server, dump.restore, tmp_path / "shop.tar", "--clients", 1, code=1)
        assert server.ask(SHOP.table_list()) == ["empty"]
        server.ask(SHOP.table_create("orders"))


@pytest.mark.slow
@in_thread
def test_damaged_function_is_rejected_before_any_change(server, tmp_path):
    fill(server)
    command(server, dump.export, "-d", tmp_path / "files", "-e", "shop.orders")
    server.ask(SHOP.table_drop("orders"))
    info = tmp_path / "files" / "shop" / "orders.info"
    whole = json.loads(info.read_text())
    nonsense = {"$reql_type$": "BINARY", "data": "bm9uc2Vuc2U="}
    for changed, why in (
        ({"indexes": [{**whole["indexes"][0], "function": nonsense}]}, "The index `at` of shop.orders: Cannot create"),
        ({"write_hook": {**whole["write_hook"], "function": nonsense}}, "The write hook of shop.orders: "),
    ):
        info.write_text(json.dumps({**whole, **changed}))
        assert why in command(server, dump.import_, "-d", tmp_path / "files", code=1)
        assert server.ask(SHOP.table_list()) == ["empty"]


@pytest.mark.slow
@in_thread
def test_rejected_function_does_not_block_others(server, tmp_path):
    fill(server)
    command(server, dump.export, "-d", tmp_path / "files", "-e", "shop.orders")
    server.ask(SHOP.table_drop("orders"))
    info = tmp_path / "files" / "shop" / "orders.info"
    described = json.loads(info.read_text())
    random = [151, []]  # indexes and hooks must be deterministic
    index = encode_index_function(from_func_term([69, [[2, [1]], random]]))
    hook = encode_write_hook(from_func_term([69, [[2, [1, 2, 3]], random]]))
    for where, function in ((described["indexes"][0], index), (described["write_hook"], hook)):
        where["function"] = {"$reql_type$": "BINARY", "data": b64encode(function).decode()}
    info.write_text(json.dumps(described))
    output = command(server, dump.import_, "-d", tmp_path / "files", code=2)
    assert "The index shop.orders:at was not restored: " in output
    assert "The write hook of shop.orders was not restored: " in output
    assert server.ask(ORDERS.index_list()) == ["pair", "tags"] and server.ask(ORDERS.count()) == 31


@pytest.mark.slow
@in_thread
def test_thread_failure_ends_the_command(server, tmp_path, monkeypatch):
    """Otherwise the other threads would wait forever."""
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")

    def fail(*arguments, **options):
        raise ZeroDivisionError("This never happens.")

    for place, name, subcommand, arguments in (
        (loader, "run_with_rows", dump.restore, (tmp_path / "shop.tar", "--force")),
        (source_module, "read_rows", dump.dump, ("-f", tmp_path / "other.tar", "-e", "shop")),
    ):
        with monkeypatch.context() as patched:
            patched.setattr(place, name, fail)
            done = CliRunner().invoke(subcommand, [*map(str, arguments), "-c", f"127.0.0.1:{server.port}"])
        assert isinstance(done.exception, ZeroDivisionError)
    assert [path.name for path in tmp_path.iterdir()] == ["shop.tar"]


@pytest.mark.slow
@in_thread
def test_unreachable_server_ends_the_restore(server, tmp_path, monkeypatch):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders")
    server.ask(SHOP.table_drop("orders"))
    tried = []

    def lose(*arguments, **options):
        tried.append(arguments)
        raise ReqlDriverError("Connection is closed.")

    monkeypatch.setattr(loader, "run_with_rows", lose)
    output = command(server, dump.restore, tmp_path / "shop.tar", "--clients", 1, code=1)
    assert "Connection error while writing to shop.orders: Connection is closed." in output
    assert len(tried) == MAX_ATTEMPTS and server.ask(SHOP.table_list()) == ["empty"]


@pytest.mark.slow
@in_thread
def test_slow_disk_loses_no_rows(server, tmp_path, monkeypatch):
    fill(server)
    server.ask(ORDERS.insert(r.range(1000, 3500).map(lambda at: {"id": at, "text": "x" * 500})))
    attempts = []

    class Slow(source_module.queue.Queue):
        """Each first `put` finds the queue full."""

        def put(self, *arguments, **options):
            attempts.append(arguments)
            if len(attempts) % 2:
                raise source_module.queue.Full
            super().put(*arguments, **options)

    monkeypatch.setattr(source_module.queue, "Queue", Slow)
    output = command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders")
    assert "2531 rows exported" in output and len(attempts) > 4


@pytest.mark.slow
@in_thread
def test_failed_cleanup_is_reported(server, tmp_path, monkeypatch):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop.orders")
    whole = (tmp_path / "shop.tar").read_bytes()
    (tmp_path / "shop.tar").write_bytes(whole.replace(b'"city":"Rome"', b'"city":"Roma"', 1))
    server.ask(SHOP.table_drop("orders"))

    def fail(made, target):
        raise ToolFailed("The server is away.")

    monkeypatch.setattr(cleanup.CreatedObjects, "drop", fail)
    output = command(server, dump.restore, tmp_path / "shop.tar", code=1)
    assert "dropped: The server is away." in output
    assert "These tables are incomplete: shop.orders." in output


@pytest.mark.slow
@in_thread
def test_piped_rows_without_info_are_rejected(server, tmp_path):
    """In a RethinkDB archive, a missing .info shows only at the end."""
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    server.ask(r.db_drop("shop"))
    text = BytesIO()
    with tarfile.open(tmp_path / "shop.tar") as whole, tarfile.open(fileobj=text, mode="w") as part:
        for member in filter(tarfile.TarInfo.isfile, whole.getmembers()):
            if member.name.count("/") > 1 and not member.name.endswith("orders.info"):
                part.addfile(member, whole.extractfile(member))
    output = command(server, dump.restore, "-", code=1, standard_input=text.getvalue())
    assert "The archive has rows of shop.orders, but no shop.orders.info" in output
    assert server.ask(r.db_list()) == ["rethinkdb", "test"]


@pytest.mark.slow
@in_thread
def test_colliding_or_misspelled_renames_are_rejected(server, tmp_path):
    fill(server)
    command(server, dump.dump, "-f", tmp_path / "shop.tar", "-e", "shop")
    server.ask(r.db_drop("shop"))
    whole = (tmp_path / "shop.tar").read_bytes()
    for renames, why in (
        ("shop.orders=shop.empty", "would both become shop.empty"),
        ("ship=other", "ship is renamed"),
    ):
        for archive, standard_input in ((tmp_path / "shop.tar", None), ("-", whole)):
            output = command(server, dump.restore, archive, "--as", renames, code=2, standard_input=standard_input)
            assert why in output
            assert server.ask(r.db_list()) == ["rethinkdb", "test"]
