"""Opens the past for reading, from a vault, from a server's own files, or from both.

Restores, undos and queries of the past all need the same two things: a *base state*, which is a base backup or a
checkpoint, and the log after it. A `History` provides both, wherever they are stored and across failovers.

Invariant: no erased row leaves a `History`.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.erased_rows import hide_in_log, hide_in_rows
from rewinddb.backup.recovery.reading.foreign_erasures import hiding_all_versions, inherited_erasures
from rewinddb.backup.recovery.reading.growing_log import follow_log
from rewinddb.backup.recovery.reading.image_rows import ImageRows, VaultRows
from rewinddb.backup.recovery.reading.joined_log import JoinedLog
from rewinddb.backup.recovery.reading.local_log import CheckpointState, LocalLog, LocalLogInfo
from rewinddb.backup.recovery.reading.log_entries import ForkedLog, VaultLog
from rewinddb.backup.recovery.reading.query_scan import PROGRESS_EVERY
from rewinddb.backup.recovery.reading.sources import HistorySpan, RestoreSource
from rewinddb.backup.vaults.format import vault_contents
from rewinddb.backup.vaults.format.erasure_list import read_erasures
from rewinddb.backup.vaults.format.log import Entries, Log, TransformedLog
from rewinddb.backup.vaults.format.manifest import BaseState, ImageManifest
from rewinddb.backup.vaults.format.plan import IdleMark, ReplayPlan, StopPoint
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.planning.forks import with_predecessors
from rewinddb.backup.vaults.planning.history_choice import common_prefix
from rewinddb.backup.vaults.planning.proved_states import FollowLog
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget, find_image
from rewinddb.backup.vaults.planning.restorable import plan_target
from rewinddb.backup.vaults.planning.vault_time import corrected_times
from rewinddb.model.erasure import Erasure, ErasureList
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.clock_steps import SkewedRange, skewed_ranges
from rewinddb.model.log.origin import first_entry_for_origins


@dataclass(frozen=True)
class History:
    """The base states and the log of one cluster. Open it with `vault_history` or `local_history`.

    Attributes:
        cluster_ids: the clusters that wrote the archived log, oldest first.
        erasing_ids: the other clusters whose erasures hide all versions of a row here.
        vaults: where the base backups are, by cluster ID.
        local: the part that needs no vault, if this history has both.
        follow: see `RestoreSource`.
        progress: receives the position of each reader in the log.
    """

    contents: vault_contents.HistoryListing
    _log: Log
    _erasures: tuple[Erasure, ...]
    cluster_ids: Sequence[str] = ()
    vaults: Mapping[str, Vault] = field(default_factory=dict)
    erasing_ids: Collection[str] = ()
    local: History | None = None
    follow: FollowLog | None = None
    progress: Progress | None = None

    @cached_property
    def erased(self) -> ErasureList:
        return ErasureList(self._erasures)

    @property
    def log(self) -> Log:
        return hide_in_log(self.erased, TransformedLog(self._log, self._reporting) if self.progress else self._log)

    def _reporting(self, entries: Entries) -> Entries:
        first = self._log.ranges.after(0) or 0
        for entry in entries:
            if self.progress and entry.log_index % PROGRESS_EVERY == 0:
                self.progress("log", entry.log_index - first, self._log.ranges.last - first)
            yield entry

    @property
    def backups(self) -> list[ImageManifest]:
        """The base backups, including the partial ones, which `spans` omits."""
        return [state for state in self.contents.images if isinstance(state, ImageManifest)]

    @property
    def corrections(self) -> list[SkewedRange]:
        return skewed_ranges(self.contents.clock_steps)

    def has_other_erasures(self, own: Collection[Erasure], table_ids: Collection[int]) -> bool:
        """Whether erasures besides a server's `own` apply to these tables, and so may hide rows that it still has."""
        known = {erasure.id for erasure in own}
        return any(table_id in table_ids for one in self._erasures if one.id not in known for table_id, _ in one.tables)

    def open_rows(self, base: BaseState) -> ImageRows:
        if isinstance(base, ImageManifest):
            return hide_in_rows(self.erased, base, VaultRows(self.vaults[base.cluster_id], base))
        rows = base.locked_rows if isinstance(base, CheckpointState) else ImageRows(base)
        return hide_in_rows(self.erased, base, rows, self._log)

    def plan(self, stop: StopPoint, names: Collection[str] = ()) -> ReplayPlan:
        """Returns the shortest plan that reaches `stop`. Raises the errors of `plan_restore`."""
        return plan_target(self.contents, stop, names)

    def source(self, plan: ReplayPlan, is_own: bool = False) -> RestoreSource:
        """Opens a plan for reading. Raises UnfitArchive."""
        self._check_continues(plan.image, plan.last_index)
        rows, is_local = self.open_rows(plan.image), not self.vaults
        return RestoreSource(plan, self.log, rows, is_own or is_local, is_local, self.follow)

    def spans(self, since: StopPoint | None = None) -> list[HistorySpan]:
        """Returns the history as spans, oldest first, from the last complete base state at or before `since`.

        A base state starts a span if no log leads to it, or if the span before it lacks tables. Raises UnfitArchive.
        """
        if since is not None and self.local is not None and self.local.base_at(since):
            return self.local.spans(since)
        spans: list[HistorySpan] = []
        states, first = self._whole_states(), since and self.base_at(since)
        for base in states[states.index(first) if first else 0 :]:
            if is_contiguous := bool(spans) and base.log_index <= spans[-1].last_index:
                if spans[-1].base.knows_tables:
                    continue
                spans[-1] = replace(spans[-1], last_index=base.log_index)
            self._check_continues(base, last := self._log.ranges.reach(base.log_index))
            spans.append(HistorySpan(base, last, self.log, self.open_rows(base), is_contiguous))
        return spans

    def span_of(self, base: BaseState) -> HistorySpan:
        """Returns a base state without any log."""
        return HistorySpan(base, base.log_index, self.log, self.open_rows(base), is_contiguous=False)

    def spans_with_origins(self, log_index: int) -> list[HistorySpan]:
        """Returns spans that start early enough to define the origins of all queries from `log_index` on."""
        return self.spans(StopPoint(index=first_entry_for_origins(log_index)))

    def base_at(self, since: StopPoint) -> BaseState | None:
        """Returns the last base state with all tables at or before a point, by the corrected times."""
        states = [state for state in self._whole_states() if state.knows_tables]
        dated = zip(states, corrected_times(states, self.contents.clock_steps), strict=True)
        return [None, *(state for state, time_ms in dated if since.includes(state.log_index, time_ms))][-1]

    def with_local_log(self, info: LocalLogInfo, may_differ: bool = False) -> History:
        """Adds the entries that a vault lacks from its server's log. For `may_differ`, see `JoinedLog`.

        The vault of another cluster gets only those of the server's erasures that concern it.
        """
        if info.cluster_id not in (owner := self.cluster_ids[-1:]):
            history = replace(
                self, _erasures=(*self._erasures, *(one for one in info.erasures if one.cluster_id in owner))
            )
            return history.with_later_erasures(info.erasures) if info.cluster_id in self.erasing_ids else history
        local, contents = LocalLog(info), self.contents
        first = max(local.first_index, min(state.log_index for state in contents.images) + 1)
        contents = replace(
            contents,
            segments=(
                *contents.segments,
                *(local.segment(*gap) for gap in self._log.ranges.gaps(first, local.last_index)),
            ),
            marks=(*contents.marks, IdleMark(local.last_index, info.now_ms)),
            clock_steps=info.clock_steps,
            has_all_clock_steps=True,
        )
        log = JoinedLog(self._log, local, may_differ)
        return replace(self, contents=contents, _log=log, _erasures=(*self._erasures, *info.erasures))

    def with_local_history(self, local: History) -> History:
        """Adds a server's checkpoints and log to its vault's history. Entries that both have are read locally."""
        log, states = JoinedLog(local._log, self._log), (*local.contents.images, *self.contents.images)
        contents = replace(self.contents, images=states, clock_steps=local.contents.clock_steps)
        return replace(self, contents=contents, _log=log, _erasures=self._erasures + local._erasures, local=local)

    def with_later_erasures(self, erasures: Iterable[Erasure]) -> History:
        """Adds the erasures of a cluster in `erasing_ids`. Those that are new here hide all versions of their rows."""
        known = {erasure.id for erasure in self._erasures}
        later = hiding_all_versions([one for one in erasures if one.id not in known], self.backups, self._log)
        return replace(self, _erasures=(*self._erasures, *later))

    def _whole_states(self) -> list[BaseState]:
        states = (state for state in self.contents.images if state.is_whole_server)
        return sorted(states, key=lambda state: (state.log_index, not state.knows_tables))

    def _check_continues(self, base: BaseState, last: int) -> None:
        """Raises UnfitArchive unless the log up to `last` is the history of a base state."""
        if isinstance(base, ImageManifest) and last > base.log_index and base.cluster_id not in self.cluster_ids:
            raise UnfitArchive(f"The base backup {base.image} belongs to another cluster ({base.cluster_id}).")
        if isinstance(self._log, JoinedLog):
            self._log.check(last)


def vault_history(
    vault: Vault,
    *,
    back_to: RecoveryTarget | None = None,
    if_diverged: Callable[[vault_contents.VaultContents], vault_contents.VaultContents] = common_prefix,
    base: str | None = None,
    without: Collection[str] = (),
    with_wrong_rows: bool = False,
    with_later_erasures: bool = True,
) -> History:
    """Opens the history of the cluster at a location, with what it inherits from its predecessors.

    Args:
        back_to: the only target that is needed, which may spare the listing of predecessors.
        if_diverged: chooses what to read if two servers have written to the location (see `history_choice`).
        base: the only base backup to use, even if it is known to have wrong rows.
        without: base backups that have turned out to be damaged.
        with_wrong_rows: keep the backups in which a verification has found wrong rows.
        with_later_erasures: apply the erasures of successors. A cluster's own rebuilt state must not lose those rows.
    """
    needed = None if without else back_to if base is None else RecoveryTarget(base, image=base)
    listed = vault_contents.list_contents(vault)
    contents = with_predecessors(vault, if_diverged(listed), needed)
    if base is not None:
        chosen = find_image(contents, base)
        contents = replace(contents, images=tuple(one for one in contents.images if one is chosen))
    else:
        contents = (contents if with_wrong_rows else vault_contents.without_wrong_rows(contents)).without(without)
    history = _listed_history(vault, contents if with_later_erasures else replace(contents, erasing={}))
    if listed.histories or not history.cluster_ids:
        return history
    return replace(history, follow=partial(follow_log, vault, history.cluster_ids[-1], listed))


def _listed_history(vault: Vault, contents: vault_contents.VaultContents) -> History:
    vaults = {image.cluster_id: contents.holder(image, vault) for image in reversed(contents.images)}
    log: Log
    if contents.inherited:
        owners = [*(part.cluster_id for part in contents.inherited), contents.cluster_id]
        log = ForkedLog(vault, contents)
    else:
        label = vault.label() if len(vaults) > 1 else None  # someone has copied a base backup into it
        owners = [label["cluster_id"]] if label else list(vaults)[:1]
        log = VaultLog(vault, "".join(owners), contents.segments if vaults else (), contents.images)
    erasures = (*read_erasures(vault), *inherited_erasures(contents.inherited))
    history = History(contents, log, erasures, owners if vaults else (), vaults, contents.erasing.keys())
    return history.with_later_erasures(one for other in contents.erasing.values() for one in read_erasures(other))


def local_history(info: LocalLogInfo, without: Collection[str] = ()) -> History:
    """Returns a server's local history, except the damaged checkpoints in `without`."""
    log, marks = LocalLog(info), (IdleMark(info.last_index, info.now_ms),)
    contents = vault_contents.HistoryListing(
        log.base_states(without), tuple(log.segments), marks, clock_steps=info.clock_steps, has_all_clock_steps=True
    )
    return History(contents, log, info.erasures)
