"""Turns a standby into the first server of a new cluster, for `rewinddb standby promote`.

A promotion has two phases. `accept` resolves the recovery target and checks that the old cluster has stopped writing.
Its result is stored in promotion.json. `complete` then replays the log up to the target, writes the claim that keeps
the old cluster read-only, and prepares a data directory from which the server starts.

    request ──► target resolved ──► family quiet ──► promotion.json ──► replay ──► claim ──► staging/ ──► label

Invariant: a promotion that is recorded is completed after a crash, unless its sender was told that it failed, or
another cluster of the family has written or claimed meanwhile.
"""

import dataclasses
import shlex
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Final
from uuid import uuid4

from msgspec.structs import replace

from rewinddb.app.new_cluster.bootstrap_job import QUIET_S
from rewinddb.app.new_cluster.separation import successor_effects
from rewinddb.app.new_cluster.successor_vault import adopt_vault
from rewinddb.app.standby.files import Position, Promotion, Request, StandbyFiles
from rewinddb.app.standby.follower import Follower
from rewinddb.app.standby.replayed_rows import ReplayedRows
from rewinddb.app.standby.row_checks import RowChecks
from rewinddb.app.standby.successor_claim import SuccessorClaim, ends_with_demotion
from rewinddb.app.standby.vault_watch import VaultWatch
from rewinddb.backup.service.succession.handover import describe_ended_replication
from rewinddb.backup.vaults.archiving.claiming import Overtaken
from rewinddb.backup.vaults.format.plan import LATEST
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.planning.lineage import ID_DIGITS
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget, parse_recovery_target
from rewinddb.migration.replication.documents import current_source
from rewinddb.migration.replication.ownership import is_held, replaced_source
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock, WallClock
from rewinddb.model.errors import BadSetting, RewindError, StorageDamaged
from rewinddb.model.succession import Succession, succession_of
from rewinddb.model.table_definition import paused_notices
from rewinddb.model.text.formatting import format_time
from rewinddb.operating_system.os_calls import sync_path
from rewinddb.server.cluster.new_log import create_log
from rewinddb.server.host.data_directory import STAGING, DataDirectory
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.damage import is_io_error

READ_RETRIES: Final = 3  # of a replay whose I/O error has passed
WITHOUT_VAULT_HINT: Final = "To serve the rows that the standby has, without a claim, add --without-vault."
UNCLAIMED: Final = (
    "The promotion has written no claim, so nothing stops the old cluster or another standby. Once the vault is "
    "writable, run `rewinddb promote` on this server."
)
UNREAD: Final = "The vault may have later writes and erasures, which the standby could not read."
FILE_FLAGS: Final = {
    "key_file": "--vault-key",
    "passphrase_file": "--vault-passphrase-file",
    "options_file": "--vault-options",
}


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class Promoter:
    """Accepts and completes promotions. The methods raise RewindError or OSError.

    `report` publishes what the promotion is doing. For `check_ready`, see `readiness`.
    """

    files: StandbyFiles
    watch: VaultWatch
    rows: ReplayedRows
    checks: RowChecks
    follower: Follower
    is_delayed: bool
    check_ready: Callable[[Catalog | None], list[str]]
    say: Callable[[str], None]
    report: Callable[[str], None]
    seconds: MonotonicClock
    now_s: WallClock
    sleep: Callable[[float], object]

    def accept(self, request: Request) -> Promotion:
        """Checks a request, and decides at which log index the standby is promoted.

        Nothing is replayed meanwhile, so the standby cannot pass the target.
        """
        if request.to is None and self.is_delayed:
            raise BadSetting(
                "A delayed standby needs a recovery target.",
                "Give --to with a target before the mistake, or `--to latest` to replay everything.",
            )
        self.check_ready(None)
        watch, target = self.watch, parse_recovery_target(request.to or LATEST, self._now_ms())
        try:
            self._survey()
            log_index = self.follower.resolve(target)
        except RewindError as error:
            if request.without_vault and self.rows.position is not None:
                return self._accept_in_place(request, target, error)
            if isinstance(error, VaultUnavailable) and self.rows.position is not None:
                error.hint = f"{error.hint} {WITHOUT_VAULT_HINT}".lstrip()
            raise
        if log_index is None:
            raise self._passed(target)
        is_lossless = not request.without_vault and log_index == watch.last_index and ends_with_demotion(watch)
        if not request.without_vault and not is_lossless:
            self._wait_until_quiet(request)
        if self.files.pending_request() != request:
            raise RewindError("The command was interrupted.")
        return Promotion(
            request.id,
            watch.current.cluster_id,
            log_index,
            successor=str(uuid4()),
            noted=None if (claim := watch.newest_claim) is None else (claim.number, claim.cluster_id),
            signs=watch.family_signs(),
            is_lossless=is_lossless,
            without_vault=request.without_vault,
            is_latest=log_index >= (watch.last_index or 0),
        )

    def _accept_in_place(self, request: Request, target: RecoveryTarget, error: RewindError) -> Promotion:
        """Accepts a promotion at the standby's present position, for --without-vault after `error`."""
        position = self._position
        if target.index is None and target.time_ms is None and not target.newest:  # only the log can resolve it
            raise error
        if (target.index or position.log_index) < position.log_index or (
            target.time_ms or position.time_ms
        ) < position.time_ms:
            raise self._passed(target)
        return Promotion(
            request.id,
            position.cluster_id,
            position.log_index,
            obstacle=error.message,
            successor=str(uuid4()),
            without_vault=True,
        )

    def _wait_until_quiet(self, request: Request) -> None:
        """Waits until no cluster of the family has written for QUIET_S. Raises RewindError if one writes.

        The standby has been watching the cluster that it follows, so that time counts. Other clusters are watched from
        now on, if they have written lately.
        """
        watch, began_s = self.watch, self.seconds()
        changes, signs, since_ms = watch.changes, watch.family_signs(), self._now_ms() - 2000 * QUIET_S
        recent = [one for one in watch.relatives if one.end_ms > since_ms]
        for one in watch.lineage.archives:  # a promotion or bootstrap without a claim, which is not followed yet
            if one.predecessor == watch.current.cluster_id[:ID_DIGITS] and any(
                other.url == one.url and other.is_rival for other in recent
            ):
                raise _still_writing(one.cluster_id, one.url)
        has_waited = watch.quiet_s < QUIET_S or bool(recent)
        while watch.quiet_s < QUIET_S or (recent and self.seconds() - began_s < QUIET_S):
            if watch.changes != changes or self.files.pending_request() != request:
                break
            self.report(f"Checking that the vault stays unchanged for {QUIET_S:.0f} seconds.")
            if not self.checks.check_for_promotion(watch.pause_s):
                self.sleep(watch.pause_s)
            watch.poll(self.rows.position)
        if has_waited:
            self._survey()
        if watch.changes != changes:
            raise _still_writing(watch.current.cluster_id, watch.current.url)
        for relative in watch.relatives:
            if watch.family_signs().get(relative.cluster_id) != signs.get(relative.cluster_id):
                raise _still_writing(relative.cluster_id, relative.url)

    def _passed(self, target: RecoveryTarget) -> RewindError:
        """Returns the error for a target that the standby has already replayed past."""
        access, position = self.watch.access, self._position
        url = access.url if len(self.watch.lineage.archives) <= 1 else f"{access.url}/cluster={position.cluster_id}"
        words = ["rewinddb", "restore", "--to", target.absolute_text, "--vault", url]
        for name, flag in FILE_FLAGS.items():
            words += [flag, file] if (file := getattr(access, name)) else []
        return RewindError(
            f"The standby has passed {target.text}: it is at log index {position.log_index} "
            f"({format_time(position.time_ms)}).",
            f"Restore that state instead: {shlex.join(words)} --data-dir NEW_DIRECTORY",
        )

    def complete(self, promotion: Promotion, is_resumed: bool = False) -> None:
        """Carries out an accepted promotion. If another cluster overtakes it, its record is deleted."""
        self.report(f"Replaying the log up to entry {promotion.log_index}.")
        try:
            with self.watch.pinned(promotion.cluster_id):
                if is_resumed:
                    self._check_not_overtaken(promotion)
                promotion = self._check_rows(promotion)
                if not promotion.obstacle:
                    promotion = self._replay(promotion)
                self._check_not_overtaken(promotion)
                self._stage(promotion)
        except Overtaken as error:
            self.files.promotion.write(None)
            error.hint = "This standby has given up its promotion, and follows the current cluster."
            raise
        self.report("The server is starting.")

    def _check_rows(self, promotion: Promotion) -> Promotion:
        """Finishes checking the standby's storage, and adds a warning if it is damaged.

        The replay then restores damaged rows from the vault, unless the promotion has --without-vault.
        """
        if self.checks.finish_for_promotion() and not promotion.without_vault:
            self.rows.revert()  # to get a new engine; the replay repeats the entries since the checkpoint
        if (damage := self.rows.damage) is None:
            return replace(promotion, warnings=[])
        problem = f"The standby's storage is damaged ({damage})"
        if promotion.without_vault:
            self.rows.damage = None
            return replace(promotion, warnings=[f"{problem}, so some rows cannot be read. See `rewinddb status`."])
        self.report(f"{problem}. Restoring the rows from the vault.")
        return replace(promotion, warnings=[f"{problem}, so the rows were restored from the vault."])

    def _replay(self, promotion: Promotion, retries: int = READ_RETRIES) -> Promotion:
        """Replays the log up to the promotion's target. With --without-vault, it stops where the vault fails.

        The last round replays nothing. It serves to apply the erasure list as it is after the replay.
        """
        try:
            while True:
                before = self.rows.position
                if not self.follower.advance(promotion.log_index) and self.rows.position == before:
                    return promotion
        except RewindError as error:
            may_pass = isinstance(error, StorageDamaged) and is_io_error(error.message)
            if (may_pass or not promotion.without_vault) and self.checks.confirm(error):
                promotion = self._check_rows(promotion)
                if not promotion.without_vault:
                    return self._replay(promotion, retries)
            elif may_pass and retries:
                return self._replay(promotion, retries - 1)
            if not promotion.without_vault or self.rows.position is None:
                raise
            return replace(promotion, log_index=self._position.log_index, obstacle=error.message)

    def _check_not_overtaken(self, promotion: Promotion) -> None:
        """Raises Overtaken if another cluster of the family has written since the promotion was accepted."""
        if promotion.without_vault or promotion.is_lossless:
            return
        self._survey()
        signs = self.watch.family_signs()
        signs.pop(promotion.successor, None)
        if signs != promotion.signs and not self.watch.has_claimed(promotion.successor):
            writer = next((key for key in signs if signs[key] != promotion.signs.get(key)), promotion.cluster_id)
            raise Overtaken(f"The cluster {writer} has written into the vault since the promotion began.")

    def _stage(self, promotion: Promotion) -> None:
        """Builds the new cluster's data directory in staging/, and writes its claim and label into the vault."""
        position, watch, staging = self._position, self.watch, self.files.data_dir / STAGING
        assert promotion.without_vault or position.log_index == promotion.log_index
        shutil.rmtree(staging, ignore_errors=True)
        warnings = [f"{UNREAD} {promotion.obstacle}"] if promotion.obstacle else []
        warnings += promotion.warnings
        with closing(DataDirectory(staging)) as directory:
            directory.use_cluster_id(promotion.successor)
            directory.rows.rmdir()
            self.rows.copy_to(directory.rows)
            with CheckpointReader(directory.rows) as reader:
                catalog = reader.catalog
            warnings += self.check_ready(catalog)
            newest = watch.newest_claim.number if watch.newest_claim else 0
            archive = None if promotion.obstacle else watch.lineage.named(position.cluster_id)
            predecessor, end = succession_of(catalog, position.cluster_id), None if archive is None else archive.end
            successor = predecessor.successor(promotion.successor, position.log_index, end=end)
            left_behind = self._left_behind(promotion, predecessor)
            claim = SuccessorClaim(watch, catalog, successor, self.sleep)
            number = None if promotion.without_vault else claim.win(promotion.noted, promotion.is_lossless, self.say)
            warnings += [UNCLAIMED] if number is None else []
            successor = replace(successor, number=number or max(successor.number, newest))
            adopt_vault(catalog, watch.access, watch.label, warnings.append)
            keeps_source = number is not None and promotion.is_latest
            warnings += _replication_warnings(catalog, keeps_source)
            claimed_url = "" if promotion.obstacle else claim.write_label(self._now_ms(), self.say)
            effects = successor_effects(
                catalog,
                successor,
                position.log_index,
                self._now_ms(),
                promotion.is_latest or promotion.without_vault,
                keeps_source,
                claimed_url,
                erased_index=position.erased_index,
            )
            create_log(directory.log, position.log_index, position.raft_term, effects, self._now_ms())
            sync_path(staging)
        warnings = [one.removeprefix("Warning: ") for one in warnings]
        warnings += [] if promotion.is_latest or promotion.without_vault else paused_notices(catalog)
        warnings += [
            f"The cluster {one} came after the cluster {position.cluster_id}, and none of its writes are included."
            for one in left_behind
        ]
        promotion = replace(promotion, left_behind=next(iter(left_behind), ""))
        done = replace(promotion, log_index=position.log_index, time_ms=position.time_ms, warnings=warnings)
        self.files.promotion.write(replace(done, predecessor=position.cluster_id))
        for warning in warnings:
            self.say(f"Warning: {warning}")
        lost = (
            "No write is lost"
            if promotion.is_lossless
            else f"Later writes of the cluster {promotion.left_behind or position.cluster_id}, if any, are lost"
        )
        self.say(f"Promoted at log index {position.log_index} ({format_time(position.time_ms)}). {lost}")

    def _left_behind(self, promotion: Promotion, predecessor: Succession) -> list[str]:
        """Returns the clusters after the one that wrote the last replayed entry. They may have archived nothing."""
        newest = self.watch.newest_claim
        number, holder = promotion.noted or ((newest.number, newest.cluster_id) if newest else (0, ""))
        found = self.watch.lineage.left_behind(predecessor.cluster_id, holder if number > predecessor.number else "")
        return [one for one in found if one != promotion.successor]

    def _survey(self) -> None:
        """Lists the vault again, without relying on earlier listings."""
        self.watch.invalidate()
        self.watch.poll(self.rows.position)

    @property
    def _position(self) -> Position:
        assert self.rows.position is not None
        return self.rows.position

    def _now_ms(self) -> int:
        return int(1000 * self.now_s())


def _replication_warnings(catalog: Catalog, keeps_source: bool) -> Iterator[str]:
    if (source := current_source(catalog)) is not None and not keeps_source:
        yield describe_ended_replication(source.url)
    if (replaced := replaced_source(catalog)) is not None:
        yield (
            f"The reverse replication to {replaced.url} has ended. That cluster receives no further writes, so the "
            "cutover can no longer be rolled back."
        )
    elif is_held(catalog):
        yield "A cutover or rollback was in progress, and is not continued. The source may still refuse writes."


def _still_writing(cluster_id: str, url: str) -> RewindError:
    return RewindError(
        f"The cluster {cluster_id} is still writing into {url}.",
        "Run `rewinddb demote` on it, or stop all its servers. To copy a running cluster, use `rewinddb restore "
        "--data-dir`.",
    )
