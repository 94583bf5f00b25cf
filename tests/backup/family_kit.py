"""Clusters that succeed each other in one vault, with real rows."""

from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.history_source import HistorySource
from rewinddb.backup.recovery.reading.target_scan import documents_at, scan_to_target
from rewinddb.backup.vaults.format.access import VaultRef, access_for_url
from rewinddb.backup.vaults.format.claims import ClaimName, list_claims, write_claim
from rewinddb.backup.vaults.inheritance import stopped
from rewinddb.backup.vaults.planning.successors import base_url, cluster_location, read_lineage
from rewinddb.model.catalog import Catalog
from rewinddb.model.succession import Ancestry, Handover, Succession
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.scripted_history import ScriptedHistory, put_row
from tests.backup.vault_kit import OfflineVault

A, B, C, D = "aaaaaaaa-1", "bbbbbbbb-2", "cccccccc-3", "dddddddd-4"
KEY = primary_key_bytes(1)


class Member(ScriptedHistory):
    """One cluster of the family. It archives each entry as a segment."""

    def work(self, entries=2):
        for _ in range(entries):
            self.append(put_row(1, 1, f'"{self.cluster_id} {self.last_index}"'))
        return self

    def append(self, effect):
        self.ship((self.write(effect),) * 2)
        return self

    def back_up(self):
        """Returns the name of a new backup, with entries before and after it."""
        name = self.work().image(self.last_index).image
        self.work()
        return name

    def demote(self):
        state = Succession(cluster_id=self.cluster_id, is_demoted=True, stop_index=self.last_index + 1)
        return self.append(state.put(Catalog()))

    def run_for(self, seconds):
        self.later_ms += 1000 * seconds
        return self.append(Handover(cluster_id=self.cluster_id, uptime_s=seconds).put(Catalog()))

    @property
    def lineage(self):
        return read_lineage(self.vault.url, self.vault.at)

    def recover(self, cluster_id, fork_index=None, ahead_ms=0, records_end=True):
        """Returns a successor without a claim. Version 0.5.0 has not recorded the end of the predecessor's log."""
        index, new = fork_index or self.last_index, Member(self.folder)
        new.log, new.times, new.raft_term = self.log[:index], self.times[: index + 1], self.raft_term + 1
        new.cluster_id, new.later_ms = cluster_id, self.later_ms + ahead_ms
        new.vault = OfflineVault(cluster_location(self.vault.url, cluster_id, self.cluster_id))
        ancestry = Ancestry(family=A, predecessor=self.cluster_id, fork_index=index)
        ancestry = ancestry.with_end(self.lineage.named(self.cluster_id).end) if records_end else ancestry
        new.vault.claim(cluster_id, 1000 * index + new.later_ms, ancestry)
        return new

    def fail_over(self, cluster_id, is_lossless=False, **options):
        claim = self.lineage.next_claim(self.lineage.named(self.cluster_id), cluster_id, is_lossless, 0)
        return self.recover(cluster_id, **options).claim(claim)

    def switch_over(self, cluster_id, **options):
        return self.demote().fail_over(cluster_id, is_lossless=True, **options)

    def claim(self, content):
        base = OfflineVault(base_url(self.vault.url))
        write_claim(base, ClaimName(A, len(list_claims(base)) + 1, self.cluster_id), content)
        return self

    @property
    def directory(self):
        return Path(self.vault.url.removeprefix("file://"))

    def data(self):
        """Returns the names of its backups' objects and of its segments."""
        return {name for directory in ("images", "log") for name in self.vault.files(directory)}

    def check_restores(self, first, url=None):
        """Checks that a URL restores this cluster's history from the entry `first` on."""
        source = HistorySource(vault=VaultRef(access_for_url(url or base_url(self.vault.url))), is_chosen=True)
        targets = {f"index:{index}": index for index in range(first, self.last_index)} | {"latest": self.last_index}
        for target, index in targets.items():
            scan = scan_to_target(planned := source.plan(target).source)
            found = dict(documents_at(planned, scan, scan.state.catalog.tables[1], [KEY]))[KEY]
            assert found == self.state(index)[1][1][KEY], target


@pytest.fixture
def first(tmp_path, monkeypatch):
    """The cluster A, with backups at the entries 3 and 7, and log up to 9. Waiting for a writer takes no time."""
    monkeypatch.setattr(stopped, "QUIET_S", 0)
    member = Member(tmp_path)
    member.cluster_id, member.vault = A, OfflineVault((tmp_path / "vault").as_uri())
    member.vault.claim(A, 0)
    member.back_up()
    member.back_up()
    return member
