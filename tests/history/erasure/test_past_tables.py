"""The provenance that is derived from the log of an earlier release."""

import pytest

from rewinddb.backup.vaults.planning.recovery_target import DecodedEntry
from rewinddb.history.erasure.past_tables import PastTables, TableScan, derived_index
from rewinddb.history.restore.request import RESTORES, RestoreJob
from rewinddb.history.undo.request import UNDOS, UndoJob
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.log.effect import Kind
from rewinddb.model.log.origin import WritingQuery, catalog_mark
from rewinddb.model.provenance import TABLE_RECORDS
from rewinddb.model.scratch_databases import SCRATCH_UUID
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.documents import Timestamp
from tests.provenance_kit import Tables

JOB = {"name": "job", "requested": Timestamp.at(0), "requested_by": "admin"}


class EarlierRelease(Tables):
    """Records nothing, and scans its own log. The table 1, `t`, is older than that."""

    def __init__(self, derived_index=0):
        self.scan = None
        super().__init__()
        self.create("t")
        self.scan = TableScan(derived_index)
        self.scan.begin_span(self.catalog, self.log_index)

    def apply(self, *effects, is_recorded=False):
        super().apply(*effects, is_recorded=False)
        if self.scan is not None:
            self.scan.add_entry(DecodedEntry(self.log_index, 1, 0, list(effects), list(effects)), self.catalog)

    def move_in(self, name, *dropped):
        table_id = self.create(name, database=SCRATCH_UUID)
        drops = [(Kind.DROP_TABLE, one) for one in dropped]
        self.apply(*drops, (Kind.ALTER_TABLE, table_id, {"database": "d", "name": name}))
        return table_id

    def report(self, log_index, target, job_id="", **fields):
        fields |= {"renames": {} if target == "db.t" else {"db.t": target}, "restored": [target], "tables": ["db.t"]}
        job_id = job_id or str(self.log_index)
        job = RestoreJob(id=job_id, to="latest", log_index=log_index, finished=Timestamp.at(0), **JOB, **fields)
        return RESTORES.put(self.catalog, job_id, job)

    @property
    def past(self):
        return PastTables(list(self.scan.tables.values()), self.log_index, [])

    def origin(self, table_id):
        record = self.past.records(self.catalog)[table_id]
        return None if record.has_unknown_source else [source.table_id for source in record.sources]


def test_restore_is_resolved_by_the_names_at_its_target():
    old = EarlierRelease()
    target = old.log_index
    old.rename(1, "renamed")
    new = old.create("t")
    copy = old.move_in("copy")
    old.apply(old.report(target, "db.copy"))
    in_place = old.move_in("t", new)
    old.apply(old.report(old.log_index - 2, "db.t"))
    records = old.past.records(old.catalog)
    assert (old.origin(copy), old.origin(in_place), records[in_place].replaces) == ([1], [new], new)
    assert [table_id for table_id, record in records.items() if not record.is_complete] == [1]


@pytest.mark.parametrize("why", ["no report", "target outside the history", "another vault"])
def test_copy_of_unknown_origin_is_marked(why):
    old = EarlierRelease()
    copy = old.move_in("copy")
    if why != "no report":
        vault = {"url": "file:///other"} if why == "another vault" else None
        old.apply(old.report(old.log_index if vault else 1, "db.copy", vault=vault))
    assert old.origin(copy) is None


def test_rewritten_job_is_not_interpreted_again():
    old = EarlierRelease()
    other, target = old.create("other"), old.log_index
    old.apply(old.report(target, "db.other", "job", keys=[1, 2], not_there=[2]))
    old.rename(other, "renamed")
    unrelated = old.create("other")
    rewritten = old.report(target, "db.other", "job", keys=["(erased)", 1])
    old.apply(rewritten)
    old.scan.begin_span(Tables().catalog, old.log_index)  # after a gap
    old.apply((Kind.PUT_SYSTEM, ERASURE_LIST.name, "id", {}), rewritten)
    [source] = old.past.records(old.catalog)[other].sources
    assert (source.table_id, source.keys, old.origin(unrelated)) == (1, (primary_key_bytes(1).hex(),), [])


@pytest.mark.parametrize("names_source", [False, True])
def test_undo_into_is_a_copy_only_if_it_names_its_source(names_source):
    old = EarlierRelease()
    into = old.create("into")
    job = UndoJob(
        id="u", into="db.into", state="running", **JOB, **({"into_from": old.uuids[1]} if names_source else {})
    )
    old.apply(catalog_mark(WritingQuery("admin", "", "undo")), UNDOS.put(old.catalog, "u", job))
    assert old.origin(into) == ([1] if names_source else None)


def test_result_is_stored_and_outlives_the_history():
    old = EarlierRelease()
    copy = old.move_in("copy")
    old.apply(old.report(old.log_index, "db.copy"))
    old.drop(1)
    past = old.past
    records = past.records(old.catalog)
    old.apply(*past.effects(old.catalog, records))
    assert PastTables([], 0, []).records(old.catalog) == records
    assert TABLE_RECORDS.get(old.catalog, str(copy)).sources
    assert derived_index(old.catalog) == past.log_index


@pytest.mark.parametrize("kind", ["restore", "undo"])
def test_job_whose_history_is_gone_marks_the_table_that_it_filled(kind):
    old = EarlierRelease()
    other = old.create("other")
    old.apply(old.report(old.log_index, "db.t", keys=[1], state="successful"))
    if kind == "restore":
        old.apply(old.report(old.log_index, "db.other", keys=[1], state="successful"))
    else:
        job = UndoJob(id="u", into="db.other", into_from=old.uuids[1], undo="5", state="running", **JOB)
        old.apply(catalog_mark(WritingQuery("admin", "", "undo")), UNDOS.put(old.catalog, "u", job))
    assert (old.origin(1), old.origin(other)) == ([], [1])
    old.scan.tables.clear()
    assert (old.origin(1), old.origin(other)) == ([], None)
