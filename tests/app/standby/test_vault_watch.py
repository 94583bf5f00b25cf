"""On an object store, a standby makes few requests, however long the log is, and still notices every change."""

from contextlib import closing

import pytest

from benchmarks.archiving.simulated_s3 import BUCKET, SimulatedS3
from rewinddb.app.standby import control
from rewinddb.backup.vaults.format.manifest import SliceName
from rewinddb.backup.vaults.format.vault_contents import MARKS
from rewinddb.backup.vaults.planning.successors import cluster_location
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.app.standby.kit import Site
from tests.backup.chain_history import BASE

MAX_IDLE_REQUESTS = 45  # a minute


@pytest.fixture
def bucket(monkeypatch):
    bucket = SimulatedS3()
    monkeypatch.setattr("fsspec.core.url_to_fs", lambda url, **options: (bucket, url.removeprefix("s3://")))
    monkeypatch.setattr("rewinddb.backup.stores.s3.BoundedS3", lambda fs, root: fs)
    return bucket


@pytest.fixture
def site(tmp_path, monkeypatch, bucket):
    with closing(Site(tmp_path, 0, f"s3://{BUCKET}/vault")) as site:
        monkeypatch.setattr(control, "wall_seconds", site.seconds)
        site.start()
        site.follow()
        yield site


def run(site, bucket, seconds, is_cluster_up=True):
    """Lets the standby poll beside an idle cluster. Returns its requests, and the names listed, a minute."""
    requests = names = 0
    end_s, mark_s = site.seconds() + seconds, site.seconds()
    while site.seconds() < end_s:
        if is_cluster_up and site.seconds() >= mark_s:
            site.vault.delete_many(name for name, _ in site.vault.names(MARKS))
            site.mark()
            mark_s += 10
        bucket.counts.clear()
        site.sleep(site.job.step())
        requests, names = requests + bucket.requests, names + bucket.counts["listed"]
    return 60 * requests / seconds, 60 * names / seconds


@pytest.mark.slow
@pytest.mark.parametrize("is_cluster_up", [True, False])
def test_idle_cost_is_small_and_does_not_grow_with_the_log(site, bucket, is_cluster_up):
    for number in range(30):
        site.history.put([number])
        site.history.ship(site.vault)
    run(site, bucket, 60, is_cluster_up)
    requests, names = run(site, bucket, 900, is_cluster_up)  # includes a survey
    assert requests <= MAX_IDLE_REQUESTS and site.status().healthy == is_cluster_up
    first = min(key for key in bucket.sizes if "/log/" in key)
    for number in range(3000):
        bucket.add(f"{first}-{number}", 100)
    assert run(site, bucket, 900, is_cluster_up) == pytest.approx((requests, names), rel=0.1)


@pytest.mark.slow
def test_log_of_a_nested_cluster_is_not_listed_again(site, bucket):
    location = cluster_location("vault", "a" * 8)
    bucket.pipe_file(f"{BUCKET}/{location}/vault.json", b'{"format": 1, "cluster_id": "aaaaaaaa"}')
    bucket.add(f"{location}/{MARKS}/{4000:016x}-{1:012x}", 0)
    for index in range(1, 3000):
        bucket.add(f"{location}/{SliceName(index, index, 1, 1).name}", 100)
    run(site, bucket, 100, is_cluster_up=False)
    requests, names = run(site, bucket, 120, is_cluster_up=False)
    assert requests <= MAX_IDLE_REQUESTS and names < 100


@pytest.mark.slow
def test_writes_are_noticed_by_the_next_poll(site, bucket):
    run(site, bucket, 40)
    assert site.job.step() <= 3
    for number in range(3):
        written = site.history.put([number])
        site.history.ship(site.vault)
        assert site.job.step() <= 2 and site.status().log_index == written


@pytest.mark.slow
def test_erasure_without_its_log_entry_is_applied_while_idle(site, bucket):
    site.history.put([1])
    site.follow()
    run(site, bucket, 20)
    site.history.erase(site.vault, 1)
    run(site, bucket, 35, is_cluster_up=False)
    with CheckpointReader(site.files.path / site.files.checkpoint.read().directory) as saved:
        assert saved.get_many(BASE, [primary_key_bytes(1)]) == [None]


@pytest.mark.slow
def test_promotion_sees_a_mark_that_routine_polls_have_skipped(site, bucket):
    run(site, bucket, 40, is_cluster_up=False)
    site.mark()
    started_s = site.seconds()
    site.promote()
    assert site.seconds() - started_s >= 15


@pytest.mark.slow
def test_emptied_vault_is_noticed_by_the_next_poll(site, bucket):
    site.history.put([1])
    site.follow()
    run(site, bucket, 20)
    for key in list(bucket.sizes):
        bucket.remove(key)
    site.job.step()
    assert site.status().state == "failing"
