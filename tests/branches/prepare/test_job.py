"""Preparing a branch: the resulting rows, and the absence of old values from its files."""

import json
import time

import pytest
from rethinkdb import r

from rewinddb.branches.accounts import ServerAccounts
from rewinddb.branches.prepare.job import BranchPreparer, prepare_branch
from rewinddb.branches.prepare.offline_reql import OfflineWorld
from rewinddb.branches.prepare.statements import PrepareBranch
from rewinddb.model.documents import to_datum
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import encode
from rewinddb.proxy.auth import make_credential
from tests.branches.prepare.kit import Pipe, build
from tests.storage.table_files import traces_of

USERS = r.table("users")
SECRET = b"secret"
FAILING = USERS.get(1).update({"email": r.row["phone"]})


@pytest.fixture
def rows(tmp_path):
    """A store whose files hold older versions of the rows, with two indexes on their values."""
    folder = tmp_path / "rows"
    with BranchPreparer(folder, Pipe().step).opened() as machine:
        machine.apply([(1, b"")])
        run = OfflineWorld(machine).run
        for query in (
            r.db_create("test"),
            r.table_create("users"),
            r.table_create("notes"),
            USERS.index_create("email"),
            USERS.index_create("first", r.row["email"].split("@")[0]),
            r.table("notes").insert([{"id": n, "text": f"note {n}"} for n in range(2000)]),
        ):
            run(build(query))
        for version in ("older-secret", "secret"):
            texts = [{"id": n, "name": "Ann", "email": f"{version}-{n}@example.com", "n": n} for n in range(3000)]
            run(build(USERS.insert(texts, conflict="replace")))
            machine.flush()
    assert traces_of(SECRET, folder)
    return folder


def prepare(folder, *queries, credential=None):
    return [(done["statement"], done["result"]) for done in report_of(folder, *queries, credential=credential)]


def report_of(folder, *queries, credential=None):
    text = json.dumps([[f"mask.py:{at}", build(query)] for at, query in enumerate(queries, 1)])
    accounts = ServerAccounts(encode([], 0), credential)
    job = PrepareBranch(folder=folder, prepare=text, accounts=accounts, start=None, now_ms=round(1000 * time.time()))
    return to_datum(prepare_branch(job, Pipe()))


def ask(folder, query):
    with BranchPreparer(folder, Pipe().step).opened() as machine:
        return OfflineWorld(machine).run(build(query))


@pytest.mark.slow
def test_masked_values_are_gone_from_rows_indexes_and_files(rows):
    mask = {"email": r.row["id"].coerce_to("string") + "@example.org"}
    assert prepare(rows, USERS.update(mask), USERS.update({"name": r.uuid()})) == [
        ("mask.py:1", {"replaced": 3000}),
        ("mask.py:2", {"replaced": 3000}),
    ]
    assert traces_of(SECRET, rows) == []
    row = ask(rows, USERS.get(7))
    assert (row["email"], row["n"], len(row["name"])) == ("7@example.org", 7, 36)
    assert ask(rows, USERS.get_all("7@example.org", index="email").count()) == 1
    assert ask(rows, USERS.get_all("7", index="first").count()) == 1
    assert ask(rows, USERS.count()) == 3000
    assert ask(rows, r.table("notes").count()) == 2000


@pytest.mark.slow
def test_statements_run_in_order(rows):
    done = prepare(
        rows,
        USERS.filter(r.row["n"] >= 100).delete(),
        USERS.filter({"n": 5}).filter(r.row["name"] == "Ann").replace(r.row.merge({"email": "five"})),
        USERS.update(lambda row: {"email": r.branch(row["email"] == "five", "FIVE", "")}),
        r.table("notes").get(3).delete(),
        USERS.insert({"id": "tester", "email": "tester@example.com"}),
        r.table_drop("notes"),
        USERS.get("tester").update({"n": USERS.count()}),
    )
    assert [result for _, result in done[:3]] == [{"deleted": 2900}, {"replaced": 1}, {"replaced": 100}]
    assert [result.get("deleted") for _, result in done[3:5]] == [1, 0]
    assert traces_of(SECRET, rows) == []
    assert traces_of(b"note 1", rows) == []
    assert ask(rows, USERS.get(5)["email"]) == "FIVE"
    assert ask(rows, USERS.get("tester")["n"]) == 101
    assert ask(rows, r.table_list()) == ["users"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("query", "said"),
    [
        (USERS.update({"email": r.row["phone"]}), "mask.py:2: No attribute `phone` in object"),
        (USERS.update({"email": r.row["phone"]}), "The row has the key 0"),
        (USERS.update({"id": 5}), "Primary key `id` cannot be changed"),
        (USERS.filter(r.row["n"] == 77).update({"email": r.error("no")}), "mask.py:2: no\nThe row has the key 77"),
        (r.table("user").delete(), "mask.py:2: Table `test.user` does not exist"),
        (r.table("user").get(1).delete(), "mask.py:2: Table `test.user` does not exist"),
        (USERS.get(1).update({"email": r.row["phone"]}), "mask.py:2: No attribute `phone`"),
        (USERS.insert({"id": 1}), "mask.py:2: Duplicate primary key"),
        (r.expr([1]).get_field("a"), "mask.py:2"),
        (r.expr([FAILING, USERS.get(2).delete()]), "mask.py:2: No attribute `phone`"),
        (r.expr({"a": {"b": FAILING}}), "mask.py:2: No attribute `phone`"),
        (FAILING.do(lambda _: USERS.get(2).delete()), "mask.py:2: No attribute `phone`"),
        (FAILING["replaced"], "mask.py:2: No attribute `phone`"),
        (FAILING["missing"].default(0), "mask.py:2: No attribute `phone`"),
        (r.expr([1]).for_each(lambda _: USERS.insert({"id": 1}).without("errors")), "mask.py:2: Duplicate primary"),
        (USERS.between(1, 5).group("n").update({"email": r.row["phone"]}), "mask.py:2: "),
    ],
)
def test_first_error_aborts_and_names_statement(rows, query, said):
    with pytest.raises(RewindError) as caught:
        prepare(rows, USERS.update({"m": 1}), query)
    assert said in str(caught.value)


@pytest.mark.slow
def test_write_that_changes_no_row_fails(rows):
    notes = r.table("notes")
    misspelled = r.row.has_fields("e-mail")
    for query, message in (
        (USERS.filter(misspelled).update({"email": ""}), "`update` on `test.users` matched no row"),
        (notes.filter(misspelled).delete(), "`delete` on `test.notes` matched no row"),
        (USERS.update(lambda row: None), "changed none of the rows that it matched"),
        (r.expr([USERS.get(1).delete(), notes.filter(misspelled).delete()]), "`test.notes` matched no row"),
        (r.expr([]).for_each(lambda key: USERS.get(key).delete()), "matched no row"),
        (USERS.without("email").limit(2), "only reads"),
    ):
        with pytest.raises(RewindError, match=message):
            report_of(rows, query)
    report_of(
        rows,
        r.expr([5, "nobody"]).for_each(lambda key: USERS.get(key).delete()),
        r.table_create("empty"),
        r.table("empty").update({"email": ""}),
        r.branch(notes.filter(misspelled).is_empty(), {}, notes.filter(misspelled).delete()),
    )
    assert ask(rows, USERS.count()) == 2998


@pytest.mark.slow
def test_server_credentials_are_wiped(rows):
    ask(rows, r.db("rethinkdb").table("users").insert({"id": "ann", "password": "hers"}))
    with BranchPreparer(rows, Pipe().step).opened() as machine:
        old = machine.catalog.documents("users")["ann"]["stored_key"].encode()
    assert traces_of(old, rows)
    prepare(rows, credential=make_credential("new").to_document())
    assert traces_of(old, rows) == []


@pytest.mark.slow
def test_malformed_statement_list_is_rejected(rows):
    for text in ("", "5", "[5]", "[[1, 2]]", '[["a"]]'):
        job = PrepareBranch(
            folder=rows, prepare=text, accounts=ServerAccounts(encode([], 0), None), start=None, now_ms=0
        )
        with pytest.raises(RewindError, match="`prepare`"):
            prepare_branch(job, Pipe())
