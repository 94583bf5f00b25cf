"""A standby follows a random history through whatever happens to its vault, and stages exactly the model's state."""

import os
import shutil
from contextlib import closing
from functools import partial

import pytest

from rewinddb.app.standby import control, follower, replayed_rows
from rewinddb.app.standby.job import StandbyJob
from rewinddb.backup.images import index_entries
from rewinddb.backup.images.expire import expire
from rewinddb.backup.vaults.format.claims import (
    Claim,
    ClaimName,
    NewestClaim,
    list_claims,
    newest_name,
    read_claim,
    write_claim,
)
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import list_segments
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy
from rewinddb.backup.vaults.planning.successors import cluster_location
from rewinddb.conf.settings import Bootstrap
from rewinddb.model.documents import put_effect
from rewinddb.model.errors import BadSetting, DiskFull
from rewinddb.model.log.effect import encode
from rewinddb.model.succession import KEY, SUCCESSION
from rewinddb.model.text.formatting import format_time
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.integrity import check
from rewinddb.storage.checking import open_checked
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_errors import convert_error
from tests.app.standby.kit import Site
from tests.backup.chain_history import BASE
from tests.backup.random_history import CLUSTER
from tests.backup.vault_kit import OfflineVault, corrupt_object


class Crash(BaseException):
    pass


@pytest.fixture
def seed():
    return 0


@pytest.fixture
def site(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(index_entries, "MIN_ROWS", 0)
    monkeypatch.setattr(follower, "ROUND_BYTES", 1000)
    with closing(Site(tmp_path, seed)) as site:
        monkeypatch.setattr(control, "wall_seconds", site.seconds)
        site.start()
        yield site


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_standby_equals_the_model_after_random_events(site, seed):
    history, vault, rng, delay_s = site.history, site.vault, site.history.rng, 20 * (seed % 2)
    site.start(delay_s)
    events = [
        site.compact,
        lambda: site.start(delay_s),
        lambda: history.define("plain", "multi"),
        lambda: history.erase(vault, rng.randrange(400)),
        lambda: site.purge(history.erase(vault, rng.randrange(400))),
        lambda: (history.back_up(vault, limit=0), expire(vault, RetentionPolicy(keep_images=1), 1 << 40)),
    ]
    for _ in range(10):
        history.churn()
        history.ship(vault)
        (event := rng.choice(events))()
        history.put([1])
        status = site.follow()
        if delay_s and event is events[-1] and "keeps its rows" in status.detail:  # its only backup is too young
            site.sleep(delay_s)
            site.mark()
            status = site.follow()
        assert status.healthy and status.log_index >= history.last_index - delay_s, site.lines
    target = rng.randint(status.log_index, history.last_index)
    site.promote(f"index:{target}", target)


@pytest.mark.slow
def test_delayed_standby_starts_from_the_oldest_backup_and_stays_behind(site):
    history = site.history
    history.back_up(site.vault, limit=0)
    site.start(delay_s=10)
    assert site.follow().log_index == site.first.log_index
    for number in range(20):
        history.put([number])
    status = site.follow()
    assert (status.log_index, status.lag_seconds) == (history.last_index - 10, 10)
    assert site.refusal().is_usage_error
    for passed in (f"index:{status.log_index - 1}", format_time(1000 * status.log_index - 1)):
        assert f"rewinddb restore --to {passed} --vault {site.vault.url} --data-dir" in site.refusal(passed).hint
    assert "is not there" in site.refusal(f"index:{history.last_index + 1}").message
    site.promote(format_time(1000 * status.log_index + 2500), status.log_index + 2)


@pytest.mark.slow
def test_entry_from_the_future_holds_a_standby_back_only_for_its_delay(site):
    site.start(delay_s=10)
    site.history.time_ms = lambda index: 1 << 40
    written = site.history.put([1])
    assert site.follow().log_index < written
    site.sleep(10)
    assert site.follow().log_index == written


@pytest.mark.slow
def test_erasures_apply_at_once_and_again_at_the_promotion(site):
    site.start(delay_s=1000)
    site.follow()
    target = site.history.put([1, 2])
    site.history.erase(site.vault, 1)
    assert site.follow().log_index < target
    with CheckpointReader(site.files.path / site.files.checkpoint.read().directory) as saved:
        assert saved.get_many(BASE, [primary_key_bytes(1)]) == [None]
    site.history.erase(site.vault, 3)  # its entry never reaches the vault
    site.promote(f"index:{target}", target)


@pytest.mark.slow
@pytest.mark.parametrize("delay_s", [0, 1000])
def test_purge_replaces_every_file(site, delay_s):
    site.start(delay_s)
    site.follow()
    site.purge(site.history.erase(site.vault, 1))
    shutil.copytree(site.files.path, site.folder / "links", copy_function=os.link)  # no inode is reused
    assert site.follow().healthy and site.restores == 2
    old, new = ({one.stat().st_ino for one in (site.folder / name).rglob("*.sst")} for name in ("links", "data"))
    assert old and old.isdisjoint(new)
    site.start(delay_s)
    assert site.follow().healthy and site.restores == 2


@pytest.mark.slow
@pytest.mark.parametrize("harm", [OfflineVault.delete, corrupt_object])
def test_standby_fails_at_a_gap_until_a_backup_bridges_it(site, harm):
    reached = site.follow().log_index
    for number in range(2):
        site.history.put([number])
        site.history.ship(site.vault)
    harm(site.vault, list_segments(site.vault)[-2].name)
    status = site.follow()
    assert (status.state, status.log_index) == ("failing", reached)
    site.refusal()
    site.history.back_up(site.vault, limit=0)
    assert site.follow().healthy and site.restores == 2
    site.promote()


@pytest.mark.slow
def test_damaged_backup_is_passed_over(site):
    corrupt_object(site.vault, site.history.back_up(site.vault, limit=0).blocks[0].name)
    assert site.follow().healthy and site.restores == 2
    site.promote()


@pytest.mark.slow
def test_missing_or_foreign_vault_costs_no_rows(site):
    site.follow()
    aside = (site.folder / "vault").rename(site.folder / "aside")
    assert site.follow().state == "failing"
    site.vault.claim("other", 1)
    assert site.follow().state == "failing" and CLUSTER in site.refusal().message
    shutil.rmtree(site.folder / "vault")
    aside.rename(site.folder / "vault")
    site.history.churn()
    assert site.follow().healthy and site.restores == 1


@pytest.mark.slow
def test_forked_log_stops_the_standby(site):
    site.follow()
    at = site.history.put([1])
    site.follow()
    site.vault.put(SliceName(at, at, 5, 5).name, encode_segment(ArchivedSegment(CLUSTER, [(at, 9, 0, encode([], 5))])))
    assert "Two servers" in site.follow().detail and "Two servers" in site.refusal().message


@pytest.mark.slow
def test_batch_that_is_written_in_part_is_discarded(site, monkeypatch):
    site.follow()
    site.history.put(range(200, 400))
    site.history.put(range(200))
    write, calls = RocksEngine.write, iter([True, False])

    def failing(*arguments):
        if not next(calls, True):
            raise DiskFull("No space.")
        write(*arguments)

    monkeypatch.setattr(RocksEngine, "write", failing)
    assert site.follow().state == "failing"
    site.promote()


@pytest.mark.slow
def test_only_a_standby_that_follows_is_healthy(site, monkeypatch):
    assert site.status().state == "restoring" and site.follow().healthy
    assert control.read_status(site.files).state == "stopped"
    site.sleep(100)
    assert (site.status().state, site.follow().state) == ("lagging", "lagging")
    site.mark()
    assert site.follow().lag_seconds == 0 and site.status().healthy
    monkeypatch.setattr(control, "boot_seconds", lambda: site.files.status.read().reported_s + 100)
    assert site.status().state == "failing"


@pytest.mark.slow
def test_delay_does_not_hide_a_silent_vault(site):
    site.start(delay_s=1000)
    assert site.follow().healthy
    site.sleep(100)
    assert site.follow().state == "lagging"


@pytest.mark.slow
def test_promotion_needs_a_quiet_vault_and_counts_the_time_before_the_request(site):
    site.follow()
    site.on_sleep = lambda: site.slept_s == 10 and site.mark()
    assert "still writing" in site.refusal().message and site.follow().healthy
    site.sleep(15)
    site.promote()
    assert site.slept_s == 25


@pytest.mark.slow
def test_promotion_is_refused_beside_a_successor_without_a_claim(site, monkeypatch):
    (site.folder / "vault/vault.json").unlink()
    site.vault.claim("a" * 8, 1)  # a location needs an ID of eight digits, which the segments do not have
    monkeypatch.setattr("rewinddb.app.standby.promotion.ends_with_demotion", lambda watch: False)
    OfflineVault(cluster_location(site.vault.url, "b" * 8, "a" * 8)).claim("b" * 8, 1000 * site.seconds())
    assert "bbbbbbbb is still writing" in site.refusal().message


@pytest.mark.slow
def test_promotion_is_in_the_vault_before_the_server_starts(site):
    fork_index = site.follow().log_index
    site.promote()
    with closing(DataDirectory(site.folder / "data/staging")) as staged:
        successor = staged.identity.cluster_id
    label = OfflineVault(cluster_location(site.vault.url, successor, CLUSTER)).label()
    assert label.items() >= {"cluster_id": successor, "family": CLUSTER, "fork_index": fork_index}.items()
    assert read_claim(site.vault, newest_name(list_claims(site.vault, CLUSTER))) == NewestClaim(
        1, successor, Claim(CLUSTER, ancestors=(CLUSTER,))
    )
    assert "the next start completes it" in control.read_status(site.files).detail


@pytest.mark.slow
def test_promotion_needs_no_write_access(site, monkeypatch):
    def deny(*_, **options):
        raise VaultUnavailable("Access denied.")

    site.follow()
    monkeypatch.setattr(WritableVault, "put_stored", deny)
    site.promote()
    assert any("Access denied" in line for line in site.lines) and list_claims(site.vault) == []
    assert "no claim" in site.files.promotion.read().warnings[0]


@pytest.mark.slow
@pytest.mark.parametrize("delay_s", [0, 1000])
@pytest.mark.parametrize("later", ["nothing", "a job", "a row", "a claim"])
def test_promotion_is_lossless_and_does_not_wait_only_after_a_demotion(site, later, delay_s):
    site.start(delay_s)
    site.follow()
    site.history.put([1])
    site.history.write(put_effect(SUCCESSION.name, KEY, {"cluster_id": CLUSTER, "is_demoted": True}))
    if later == "a job":
        site.history.write(put_effect("backup_log", "1", {}))
    elif later == "a row":
        site.history.put([2])
    elif later == "a claim":  # it was promoted again, and has not archived that yet
        write_claim(site.vault, ClaimName(CLUSTER, 1, CLUSTER), Claim())
    site.history.ship(site.vault)
    site.promote("latest")
    is_lossless = later in ("nothing", "a job")
    assert (site.files.promotion.read().is_lossless, site.slept_s == 0) == (is_lossless, is_lossless)


@pytest.mark.slow
@pytest.mark.parametrize("event", ["write", "claim"])
def test_interrupted_promotion_is_given_up_if_the_family_has_changed(site, monkeypatch, event):
    def crash(*_):
        raise Crash

    site.follow()
    with monkeypatch.context() as patch, site.requesting(None), pytest.raises(Crash):
        patch.setattr("rewinddb.app.standby.successor_claim.win_claim", crash)
        site.job.step()
    if event == "write":
        site.history.put([1])
        site.history.ship(site.vault)
    else:
        write_claim(site.vault, ClaimName(CLUSTER, 1, "other"), Claim(CLUSTER))
    site.start()
    assert site.follow().state == "failing" and site.files.promotion.read() is None
    assert site.follow().healthy and all(name.cluster_id == "other" for name in list_claims(site.vault))


@pytest.mark.slow
@pytest.mark.parametrize("is_restarted", [False, True])
def test_promotion_without_the_vault_serves_what_the_standby_has(site, is_restarted):
    reached = site.follow().log_index
    site.history.put([1])
    (site.folder / "vault").rename(site.folder / "away")
    if is_restarted:
        site.start()
    assert "--without-vault" in site.refusal().hint
    assert "has passed" in site.refusal(f"index:{reached - 1}", without_vault=True).message
    site.promote(log_index=reached, without_vault=True)
    assert site.slept_s == 0 and not (site.folder / "vault").exists()


@pytest.mark.slow
def test_delayed_standby_keeps_its_rows_until_the_next_backup_is_due(site):
    site.start(delay_s=100)
    reached = site.follow().log_index
    site.history.churn()
    site.history.back_up(site.vault, limit=0)
    expire(site.vault, RetentionPolicy(keep_images=1), 1 << 40)
    status = site.follow()
    assert (status.state, status.log_index, site.restores) == ("failing", reached, 1)
    site.sleep(100)
    assert site.follow().log_index == site.history.last_index


@pytest.mark.slow
def test_cluster_in_the_url_is_refused(site):
    with pytest.raises(BadSetting, match="--bootstrap-cluster ab12"):
        StandbyJob(Bootstrap(f"{site.vault.url}/cluster=ab12", standby=True), site.files, print)


@pytest.mark.slow
def test_request_ends_with_its_sender(site):
    with site.requesting(None) as file:
        site.on_sleep = file.close
        site.job.step()
    site.sleep(20)
    assert site.follow().state == "following" and site.files.promotion.read() is None


@pytest.mark.slow
@pytest.mark.parametrize("step", ["replayed_rows.LogReplay", "promotion.create_log", "promotion.paused_notices"])
def test_promotion_is_completed_after_a_crash(site, monkeypatch, step):
    def crash(*_):
        raise Crash

    site.follow()
    target = site.history.put([1])
    site.history.churn()
    site.history.ship(site.vault)
    with monkeypatch.context() as patch, site.requesting(f"index:{target}"), pytest.raises(Crash):
        patch.setattr(f"rewinddb.app.standby.{step}", crash)
        site.job.step()
    site.start()
    assert site.job.step() is None
    site.history.check_directory(site.folder / "data/staging/rows", target)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first_reader", "failing_s", "without_vault"),
    [(check, 20, False), (check, 20, True), (replayed_rows, 20, False), (replayed_rows, 20, True), (check, 999, False)],
)
def test_promotion_takes_only_a_lasting_read_error_for_damage(
    site, monkeypatch, first_reader, failing_s, without_vault
):
    site.follow()
    site.history.write(put_effect("notes", "last", {}))
    site.history.ship(site.vault)
    site.start()
    failed_s = []

    def open_failing(reader, directory, *arguments):
        is_failing = site.seconds() < failed_s[0] + failing_s if failed_s else reader is first_reader
        if is_failing and site.restores == 1:
            failed_s.append(site.seconds())
            raise convert_error(Exception(f"IO error: While pread: {min(directory.glob('*.sst'))}: Input/output error"))
        return open_checked(directory, *arguments)

    for reader in (check, replayed_rows):
        monkeypatch.setattr(reader, "open_checked", partial(open_failing, reader))
    site.promote(without_vault=without_vault)
    is_lasting = failing_s > 60
    assert failed_s[-1] - failed_s[0] == pytest.approx(min(failing_s, 60), abs=2)
    assert site.restores == 1 + is_lasting
    assert any("is damaged" in line for line in site.lines) == is_lasting
