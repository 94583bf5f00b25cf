"""A successor's history continues those of its predecessors, and its erasures reach them."""

from copy import replace

import pytest

from rewinddb.backup.recovery.checks.drill import drill
from rewinddb.backup.recovery.checks.verify import FILES
from rewinddb.backup.recovery.checks.verify_history import verify_history
from rewinddb.backup.recovery.reading.history import local_history, vault_history
from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault, retry_with_older_image
from rewinddb.backup.recovery.reading.target_scan import documents_at, scan_to_target
from rewinddb.backup.vaults.format.access import VaultRef, access_for_url
from rewinddb.backup.vaults.format.claims import Claim, ClaimName, write_claim
from rewinddb.backup.vaults.format.erasure_list import add_erasures
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.plan import LogEndsEarly, LogGap
from rewinddb.backup.vaults.planning.inventory import list_vault
from rewinddb.backup.vaults.planning.recovery_target import LATEST_TARGET
from rewinddb.backup.vaults.planning.successors import cluster_location
from rewinddb.history.queries.versions import document_versions
from rewinddb.model.erasure import Erasure, KeyDigests
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.selection import TableName
from rewinddb.model.succession import Ancestry
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import read_catalog
from tests.backup.scripted_history import ScriptedHistory, ignore_progress, make_table, put_row, row_of, second
from tests.backup.vault_kit import OfflineVault

A, B, C = "aaaaaaaa-1", "bbbbbbbb-2", "cccccccc-3"
KEY = primary_key_bytes(1)


@pytest.fixture
def first(tmp_path):
    """Has a base backup at 2, and the segments 3-4, 5-8 and 9-10. Each entry writes its index into order 1."""
    past = ScriptedHistory(tmp_path).fill(10)
    past.cluster_id, past.vault = A, OfflineVault((tmp_path / "vault").as_uri())
    past.vault.claim(A, 0)
    past.image(2)
    past.ship((3, 4), (5, 8), (9, 10))
    return past


def fork(older, index, cluster_id, last=0):
    """Returns a successor that has archived the entries up to `last`, each of which writes its negated index."""
    past = ScriptedHistory(older.folder)
    past.log, past.times, past.raft_term = older.log[:index], older.times[: index + 1], older.raft_term + 1
    past.cluster_id, past.later_ms = cluster_id, older.later_ms + 20_000
    past.vault = OfflineVault(cluster_location(older.vault.url, cluster_id, older.cluster_id))
    ancestry = Ancestry(family=A, predecessor=older.cluster_id, fork_index=index)
    past.vault.claim(cluster_id, 1000 * index + past.later_ms, ancestry)
    while past.last_index < last:
        past.ship((past.write(put_row(1, 1, -past.last_index - 1)),) * 2)
    return past


def row_in(source, table_id=1):
    scan = scan_to_target(source)
    return dict(documents_at(source, scan, scan.state.catalog.tables[table_id], [KEY]))[KEY]


def erasure(past, log_index, table_id=1, uuid="t1"):
    keys = KeyDigests.of("secret", [KEY])
    name = f"{past.cluster_id}-{log_index}"
    return Erasure(
        id=name, name="", cluster_id=past.cluster_id, log_index=log_index, tables=((table_id, uuid),), keys=keys
    )


@pytest.mark.slow
@pytest.mark.parametrize(("at", "again"), [(4, 7), (6, 9), (10, 11), (6, 6), (8, 5)])
def test_every_target_has_the_rows_of_its_own_history(first, at, again):
    """The forks lie within segments, at their ends, and before the predecessor's own fork."""
    third = fork(fork(first, at, B, 12), again, C, 14)
    for index in range(2, 15):
        for target in (f"index:{index}", second(third.times[index] / 1000)):
            assert row_in(third.source(target)) == third.state(index)[1][1][KEY], target
    assert [entry.payload for entry in third.source().entries()] == [entry[3] for entry in third.log[2:]]
    assert row_in(first.source()) == row_of(1, 10)


def test_successor_without_a_log_ends_at_the_fork(first):
    first.image(8)
    successor = fork(first, 6, B)
    assert row_in(successor.source()) == row_of(1, 6)
    for target in ("index:7", second(30)):
        with pytest.raises(LogEndsEarly):
            successor.source(target)


def test_predecessor_that_ends_before_the_fork_is_a_gap(first):
    successor = fork(first, 6, B)
    first.vault.delete(SliceName(5, 8, 5000, 8000).name)
    with pytest.raises(LogGap, match="5 to 6"):
        successor.source()


def test_each_location_must_hold_its_own_cluster(first):
    successor = fork(first, 6, B)
    successor.cluster_id = A
    successor.ship((successor.write(put_row(1, 1)),) * 2)
    with pytest.raises(UnfitArchive, match="another cluster"):
        list(successor.source().entries())


def test_damaged_first_backup_is_replaced_by_the_predecessor(first):
    successor = fork(first, 6, B, 8)
    successor.damage(successor.image(8).blocks[0].name)

    def plan(without):
        return plan_from_vault(successor.vault, LATEST_TARGET, without=without)

    planned, row = retry_with_older_image(plan, lambda planned: row_in(planned.source), ignore_progress)
    assert (planned.plan.image.cluster_id, row) == (A, row_of(1, -8))


def test_predecessor_is_not_listed_for_targets_that_two_own_backups_precede(first):
    successor = fork(first, 6, B, 9)
    for index in (7, 8):
        successor.image(index)
    assert plan_from_vault(successor.vault, LATEST_TARGET).known.cluster_ids == [B]
    assert row_in(successor.source("image:image-2")) == row_of(1, 2)


def test_server_reads_its_past_across_the_fork(first):
    successor = fork(first, 6, B, 8)
    successor.write(put_row(1, 1, -9))
    spans = vault_history(successor.vault).with_local_history(local_history(successor.place(7))).spans()
    versions = document_versions(spans, TableName("shop", "orders"), KEY)
    assert [one.row for one in versions] == [row_of(1, value) for value in (2, 3, 4, 5, 6, -7, -8, -9)]
    job = {"vault": successor.access, "log": successor.own_log(7), "now_ms": 0}
    assert [read_catalog({**job, "to": to})["log_index"] for to in ("index:5", "latest")] == [5, 9]


def test_predecessor_does_not_add_its_local_log_to_its_successor(first):
    planned = plan_from_vault(fork(first, 6, B, 7).vault, LATEST_TARGET, own_log=first.place())
    assert row_in(planned.source) == row_of(1, -7)


@pytest.mark.slow
def test_listing_verification_and_drill_cover_a_successor_without_a_backup(first, tmp_path):
    vault = fork(first, 6, B, 9).vault
    write_claim(first.vault, ClaimName(A, 1, B), Claim(A))
    listing = list_vault(vault)
    assert (listing.images, [(one.first_index, one.last_index) for one in listing.ranges]) == ([], [(2, 9)])
    report = verify_history(vault, FILES, ignore_progress)
    assert (report.problems, report.images) == ([], 1)
    drilled = drill(vault, tmp_path / "scratch", ignore_progress)
    assert (drilled.log_index, drilled.rows, drilled.problems) == (9, 1, [])


@pytest.mark.slow
def test_erasure_hides_all_versions_in_predecessors_unless_its_cluster_is_discarded(first):
    middle = fork(first, 6, B, 9)
    last = fork(middle, 7, C, 10)
    add_erasures(last.vault, [erasure(last, 9)])
    write_claim(first.vault, ClaimName(A, 2, C), Claim(B))
    assert [row_in(past.source("index:5")) for past in (first, middle, last)] == [None] * 3
    assert [row_in(past.source()) for past in (first, middle, last)] == [None, None, row_of(1, -10)]
    write_claim(first.vault, ClaimName(A, 3, B), Claim(A, (C,)))
    assert [row_in(past.source()) for past in (first, middle)] == [row_of(1, 10), row_of(1, -9)]


def test_erasure_without_a_claim_applies_only_where_the_url_leads_to_its_cluster(first):
    def row_by(url):
        return row_in(HistorySource(vault=VaultRef(access_for_url(url)), is_chosen=True).plan("index:5").source)

    staging, url = fork(first, 10, B, 12), first.vault.url
    add_erasures(staging.vault, [erasure(staging, 12)])
    assert row_in(first.source()) == row_of(1, 10)
    assert [row_by(one) for one in (url, staging.vault.url, f"{url}/cluster={A[:8]}")] == [None, None, row_of(1, 5)]
    first.later_ms += 60_000
    first.ship((first.write(put_row(1, 2)),) * 2)
    assert [row_by(one) for one in (url, staging.vault.url)] == [row_of(1, 5), None]


def test_erasure_that_the_vault_still_lacks_reaches_the_predecessor_on_its_server(first):
    successor = fork(first, 6, B, 8)
    write_claim(first.vault, ClaimName(A, 1, B), Claim(A))
    info = replace(successor.place(7), erasures=(erasure(successor, 8),))
    assert row_in(plan_from_vault(first.vault, LATEST_TARGET, own_log=info).source) is None


def test_inherited_erasure_spares_a_row_that_was_written_again(first):
    successor = fork(first, 6, B, 8)
    for past in (first, successor):
        add_erasures(past.vault, [erasure(first, 4)])
    assert [row_in(first.source(f"index:{index}")) for index in (3, 5, 10)] == [None, row_of(1, 5), row_of(1, 10)]


def test_erasure_after_the_fork_of_a_delayed_standby_hides_only_the_shared_versions(first):
    successor = fork(first, 6, B, 8)
    add_erasures(first.vault, [erasure(first, 10)])
    assert [row_in(successor.source(f"index:{index}")) for index in (6, 7)] == [None, row_of(1, -7)]


def test_erasure_spares_another_table_with_the_same_id(first):
    successor = fork(first, 6, B, 8)
    first.ship((first.write(make_table(3, "late"), put_row(3, 1)),) * 2)
    add_erasures(successor.vault, [erasure(successor, 8, 3, "another")])
    write_claim(first.vault, ClaimName(A, 1, B), Claim(A))
    assert row_in(first.source(), 3) == row_of(1)
