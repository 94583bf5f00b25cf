"""The requests, events and results of the workers that operate on a vault (`vault_jobs`, `archive_job`).

The results of tasks are stored in `rethinkdb.backup_tasks` and printed by `--json`, so their field names are public.
"""

from pathlib import Path

from msgspec import UNSET, Struct, UnsetType

from rewinddb.backup.stores.factory import BUCKET_SCHEMES, SSH_SCHEMES
from rewinddb.backup.vaults.archiving.writers import ServerJob, Writer
from rewinddb.backup.vaults.format.access import VaultAccess, VaultRef
from rewinddb.backup.vaults.format.claims import NewestClaim
from rewinddb.backup.vaults.format.manifest import CaptureRequest, ImageSummary
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.vault import Label
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy
from rewinddb.backup.vaults.planning.inventory import VaultListing
from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.model.succession import Ancestry
from rewinddb.server.jobs.messages import Command, Event, SimpleRequest, WorkerRequest
from rewinddb.wal.log_tail import Known

# -- log archiving


class FetchedEntries(Struct, frozen=True):
    """The response to `EntriesNeeded`. `records` is a list of `Record` in MessagePack, or b"" if no member has them."""

    first: int
    records: bytes


class LogEnd(Command, tag="log_end", frozen=True):
    """The current extent of the server's log.

    Attributes:
        idle_ms: the time, if no later entry is in progress.
        has_peers: other members may have the entries before `known.first_index`.
    """

    known: Known
    idle_ms: int | None
    has_peers: bool = False
    fetched: FetchedEntries | None = None


class ArchiveReady(Event, tag="ready", frozen=True):
    """The lease is held, and the vault has the log up to `index`. `warning` is a non-fatal problem, or "".

    `lacks_predecessor` says that the vault does not have `ArchiveLog.predecessor_label`.
    """

    index: int
    label: Label | None = None
    warning: str = ""
    lacks_predecessor: bool = False


class LocationFound(Event, tag="location", frozen=True):
    """The URL is that of a vault in which this cluster's location is `url`."""

    url: str


class DeletionsChecked(Event, tag="deletions", frozen=True):
    """Why the store refuses deletions, or "" once it allows them again. Listings may skip the marks before `mark`."""

    refusal: str
    mark: IdleMark | None = None


class SegmentArchived(Event, tag="archived", frozen=True):
    index: int
    bytes: int


class SegmentRewritten(Event, tag="rewritten", frozen=True):
    """Entries were merged into one segment, or archived again after a loss."""

    first: int
    last: int


class ArchiveError(Event, tag="error", frozen=True):
    """An error after which the worker retries."""

    message: str


class MaintenanceFailed(Event, tag="maintenance_failed", frozen=True):
    """Compaction or a repair failed, and is retried. Archiving continues."""

    message: str


class EntriesNeeded(Event, tag="needed", frozen=True):
    """The vault needs entries from before the server's log. It is repeated for each `LogEnd` that lacks them."""

    first: int
    last: int


class EntriesMissed(Event, tag="missed", frozen=True):
    """Entries were released from the WAL before they were archived."""

    first: int
    last: int


class LateSegmentDeleted(Event, tag="late", frozen=True):
    """Entries that another server wrote after losing its lease were deleted."""

    first: int
    last: int


class LeaseRenewed(Event, tag="lease_renewed", frozen=True):
    """This server's new lease token, for the other members. For `key`, see `lease_tokens.LastToken`."""

    key: str
    token: str


class LeaseDenied(Event, tag="lease_denied", frozen=True):
    """Another server may hold the lease. With `is_seen`, it was seen writing."""

    message: str
    is_seen: bool


class ClaimChanged(Event, tag="claim", frozen=True):
    """The newest claim of the cluster's family, when it is first read and whenever it changes."""

    newest: NewestClaim | None


ArchiveEvent = (
    ArchiveReady
    | SegmentArchived
    | SegmentRewritten
    | ArchiveError
    | MaintenanceFailed
    | EntriesNeeded
    | EntriesMissed
    | LateSegmentDeleted
    | LeaseRenewed
    | LeaseDenied
    | ClaimChanged
    | LocationFound
    | DeletionsChecked
)


class ArchiveLog(WorkerRequest[None, ArchiveEvent, LogEnd], tag="ship", frozen=True, kw_only=True):
    """Archives the log until the worker is stopped.

    Attributes:
        start_after: the entry after which a new vault starts.
        older_labels: the labels of the vaults that were added earlier, by name, whose locations must not be reused.
        noted_index: see `VaultDocument`.
        claim: the newest claim that this cluster has written.
        predecessor_label, lacked_predecessor: see `ExpectedLabel`.
    """

    is_long_running = True

    vault: VaultRef
    cluster_id: str
    log_dir: Path
    start_after: int
    older_labels: dict[str, Label] = {}
    ancestry: Ancestry | None = None
    noted_index: int = 0
    claim: NewestClaim | None = None
    predecessor_label: Label | None = None
    lacked_predecessor: bool = False


# -- base backups


class VaultOpened(Event, tag="opened", frozen=True):
    label: Label | None


class IncrementalOptions(Struct, frozen=True, kw_only=True):
    """What a backup needs in order to be incremental.

    Attributes:
        max_incrementals: the most incremental backups in a chain.
        log: the extent of the server's log, up to the checkpoint's entry.
        checkpoints_dir: where older files of that log are retained.
        scratch: a directory that the server deletes afterwards.
    """

    max_incrementals: int
    log: Known
    log_dir: Path
    checkpoints_dir: Path | None = None
    scratch: Path


class WriteImage(Command, tag="write_image", frozen=True):
    """Without `incremental`, the backup is full."""

    checkpoint: Path
    image: CaptureRequest
    hold: bool
    incremental: IncrementalOptions | None = None


class CapturedImage(Struct, frozen=True):
    """`full_because` says why the backup is full although it was allowed to be incremental, or is ""."""

    summary: ImageSummary
    manifest_sha256: str
    full_because: str = ""


class CaptureImage(WorkerRequest[CapturedImage, VaultOpened, WriteImage], tag="capture", frozen=True, kw_only=True):
    """Opens a vault, waits for a checkpoint, and takes a base backup of it.

    `label` is the one that the leader sees, or None on the leader itself.
    """

    vault: VaultRef
    cluster_id: str
    writer: ServerJob
    label: Label | None = None
    ancestry: Ancestry | None = None


# -- tasks


class VerifySummary(Struct, frozen=True, kw_only=True):
    """What a verification read, and the problems that it found."""

    depth: str
    images: int
    slices: int
    objects: int
    bytes: int
    rows: int
    problems: list[str]
    notes: list[str]


class DrillReport(Struct, frozen=True, kw_only=True):
    """The outcome of a restore drill.

    Attributes:
        restore_seconds: the time until a restored server would be ready: base backup, log and indexes.
        indexes, index_seconds: the secondary indexes that were built, and their part of that time.
        compared_with_log: whether the base backup was also rebuilt from the previous one and the log.
        problems: differences from the manifests.
        not_in_step: replicated tables that were out of sync.
    """

    image: str
    log_index: int
    time_ms: int
    rows: int
    bytes: int
    entries: int
    restore_seconds: float
    indexes: int
    index_seconds: float
    compared_with_log: bool
    problems: list[str]
    not_in_step: list[GapReport] | UnsetType = UNSET


class DeletionReport(Struct, frozen=True, kw_only=True):
    """What was deleted, or would be in a dry run.

    Attributes:
        slices: the number of archived segments.
        leftovers: base backups that were never finished.
        kept: backup name -> reason for keeping it.
        consolidated: incremental backups that were made full, because they depended on a deleted one.
        notes: the earlier clusters from which nothing may be deleted, with the reasons.
    """

    images: list[str]
    slices: int = 0
    leftovers: list[str] = []
    kept: dict[str, str] = {}
    consolidated: list[str] = []
    notes: list[str] | UnsetType = UNSET
    dry_run: bool


class HoldReport(Struct, frozen=True):
    images: list[str]
    held: bool


class ConsolidationReport(Struct, frozen=True):
    """The new full backups. Each names the incremental one that it equals as its `parent`."""

    images: list[ImageSummary]


class SyncReport(Struct, frozen=True):
    """What was copied, not counting existing objects. `problems` describes what could not be copied."""

    images: int
    objects: int
    bytes: int
    problems: list[str]


class VaultRequest[ResultT](SimpleRequest[ResultT], frozen=True, kw_only=True):
    vault: VaultRef

    def store_scheme(self) -> str:
        scheme = self.vault.access.url.partition("://")[0]
        return scheme if scheme in BUCKET_SCHEMES | SSH_SCHEMES else ""  # another client might start a thread on import


class WriteRequest[ResultT](VaultRequest[ResultT], frozen=True, kw_only=True):
    """A request that modifies a vault, if only to record damage."""

    writer: Writer


class ImagesRequest[ResultT](WriteRequest[ResultT], frozen=True, kw_only=True):
    """A request about named base backups. With `skip_missing`, those that are not in this vault are ignored."""

    images: list[str]
    skip_missing: bool = False


class ListVault(VaultRequest[VaultListing], tag="look", frozen=True, kw_only=True):
    known_mark: IdleMark | None = None


class ProbeVault(VaultRequest[None], tag="probe", frozen=True, kw_only=True):
    """Makes one small request, to find out whether the vault responds at all. Reports progress just before it."""


class FindDeleted(VaultRequest[list[str]], tag="find_deleted", frozen=True, kw_only=True):
    """Returns those of the base backups that were deleted on purpose.

    `inherited` has the location of those that belong to a predecessor. They also count if their key was retired.
    """

    images: list[str]
    inherited: dict[str, str] = {}


class ConfirmImage(WriteRequest[CapturedImage | None], tag="confirm_image", frozen=True, kw_only=True):
    """Finds the base backup of an interrupted job, and does what follows its manifest. None if it is incomplete."""

    log_index: int
    selection: list[str]
    hold: bool


class CheckAccess(VaultRequest[None], tag="check_access", frozen=True, kw_only=True):
    """Checks, without writing, that this server could write to the vault that has the leader's `label`."""

    label: Label


class VerifyVault(WriteRequest[VerifySummary], tag="verify", frozen=True, kw_only=True):
    depth: str
    part: tuple[int, int] | None = None
    scratch: Path


class RunDrill(WriteRequest[DrillReport], tag="drill", frozen=True, kw_only=True):
    """`url` is the one that a user gave, and that has led to `vault`. A recovery would read with `bootstrap`."""

    scratch: Path
    url: str | None = None
    bootstrap: VaultAccess | None = None


class SynthesiseImage(WriteRequest[ImageSummary], tag="synthesise", frozen=True, kw_only=True):
    scratch: Path
    server_version: str


class ConsolidateImages(WriteRequest[ConsolidationReport], tag="consolidate", frozen=True, kw_only=True):
    pass


class SyncVault(WriteRequest[SyncReport], tag="sync", frozen=True, kw_only=True):
    """Copies the objects that the vault `to` lacks. For `running_since_ms`, see `copy_vault`."""

    to: VaultRef
    running_since_ms: int | None = None


class ExpireImages(WriteRequest[DeletionReport], tag="expire", frozen=True, kw_only=True):
    """Applies a retention policy. For the attributes, see `expire_history`."""

    retention: RetentionPolicy
    now_ms: int
    dry_run: bool = False
    running_since_ms: int | None = None
    retires: bool = True


class DeleteImages(ImagesRequest[DeletionReport], tag="delete", frozen=True, kw_only=True):
    """Deletes base backups unless the retention policy or a hold covers them."""

    retention: RetentionPolicy
    now_ms: int
    dry_run: bool = False


class SetHolds(ImagesRequest[HoldReport], tag="hold", frozen=True, kw_only=True):
    held: bool
