"""Each field of a restore or an undo is either scrubbed by an erasure, or declared to hold no data of a row."""

import pytest

from rewinddb.history.erasure.job_rows import scrub_jobs
from rewinddb.history.queries.undo_reports import UndoneQuery
from rewinddb.history.restore.request import RESTORES, RefusedRow, RestoreJob
from rewinddb.history.undo.request import UNDOS, FieldSample, UndoJob, WrittenValue
from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import KeyDigests
from rewinddb.model.provenance import TableRecord
from rewinddb.model.row_conditions import MovedRow
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.documents import Timestamp

TABLE, KEY, VALUE = "shop.people", "person-7", '"person-7@example.org"'
SAMPLE = FieldSample(table=TABLE, key=KEY, field="email", now=VALUE)
WRITTEN = WrittenValue(table=TABLE, key=1, field="email", value_json=VALUE, is_whole=True, rows=2, is_exact=True)
SCRUBBED = {
    UndoJob: {
        "keys": [KEY],
        "done": (1, primary_key_bytes(KEY).hex()),
        "value_json": VALUE,
        "tags": {"user": KEY},
        "written_values": [WRITTEN],
        "returned": [SAMPLE],
        "conflicts": [SAMPLE],
        "where": [f"email={VALUE}"],
        "moved": [MovedRow(TABLE, KEY)],
        "overdue": [MovedRow(TABLE, KEY)],
    },
    RestoreJob: {
        "keys": [KEY],
        "not_there": [KEY],
        "where": [f"email={VALUE}"],
        "moved": [MovedRow(TABLE, KEY)],
        "overdue": [MovedRow(TABLE, KEY)],
        "refused": [RefusedRow(TABLE, KEY, "schema")],
    },
}
# The manual says that an erasure does not cover error messages.
COMMON = """id name state percent rows bytes rows_per_s requested requested_by requested_from started finished seconds
    log_index error dry_run schedule attempt phase tables into warnings incomplete disk_bytes moved_rows uncovered
    overdue_rows similar selected"""
HARMLESS = {
    UndoJob: """queries user address since until into_from overwrite delta only_fields ignore_fields keep_conflicts
        atomic undo taken_back more_queries unknown_origin kept more_kept changed inserted deleted unchanged blocked
        skipped partly_skipped writes_before writes_after left_out fields in_conflict counters reverted source
        equivalent_restore table_ids partly_reverted changed_tables not_written holds_rows divided_queries""",
    RestoreJob: """to vault image history databases renames db_prefix db_suffix table_prefix table_suffix replace plan
        restored revived unchanged moment not_in_step lines effects rewritten query refused_rows""",
}


def after_erasure(kind, state="done", purged=frozenset(), **fields):
    catalog, (jobs, required) = Catalog(), (UNDOS, {}) if kind is UndoJob else (RESTORES, {"to": "-1h", "keys": [1]})
    job = kind(id="1", name="job", state=state, requested=Timestamp.at(0), requested_by="admin", **required | fields)
    catalog.apply(jobs.put(catalog, job.id, job))
    table = TableRecord(table_id=1, uuid="u", primary_key="id", is_complete=True, names=(TABLE,))
    for effect in list(scrub_jobs(catalog, [([table], KeyDigests.of("00", [primary_key_bytes(KEY)]))], purged)):
        catalog.apply(effect)
    return jobs.get(catalog, job.id)


@pytest.mark.parametrize("kind", SCRUBBED)
def test_each_field_is_scrubbed_or_harmless(kind):
    assert sorted(kind.__struct_fields__) == sorted([*SCRUBBED[kind], *COMMON.split(), *HARMLESS[kind].split()])
    for field, value in SCRUBBED[kind].items():
        job = after_erasure(kind, **{field: value})
        assert getattr(job, field) != value and KEY not in repr(job)


@pytest.mark.parametrize(
    ("purged", "more", "is_kept"),
    [({1}, {"table_ids": [1, 2]}, False), ({1}, {}, False), ({1}, {"table_ids": [2]}, True), (set(), {}, True)],
)
def test_purge_removes_the_texts_of_undos_that_may_concern_its_tables(purged, more, is_kept):
    query = UndoneQuery("7", "", "", "app", "", f"export for {KEY}: update({{{KEY}: ...}})", 1, 1)
    named = {"fields": {KEY: 2}, "in_conflict": {KEY: 1}, "only_fields": [KEY], "warnings": [f"No field `{KEY}`."]}
    job = after_erasure(UndoJob, purged=purged, taken_back=[query], **named, **more)
    assert (KEY in repr(job), job.taken_back[0].query, sum(job.fields.values())) == (is_kept, "7", 2)


def test_selected_value_is_also_removed_from_the_samples_of_other_rows():
    samples = [FieldSample(table=TABLE, key=1, field="email", now=VALUE)]
    assert KEY not in repr(after_erasure(UndoJob, value_json=VALUE, returned=samples, conflicts=samples))


@pytest.mark.parametrize("fields", [{"state": "queued"}, {"tables": ["shop.orders"]}])
def test_value_stays_in_a_pending_undo_and_in_that_of_another_table(fields):
    assert after_erasure(UndoJob, value_json=VALUE, **fields).value_json == VALUE
