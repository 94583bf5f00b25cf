"""Makes sure that a query with an idempotency key runs once, on the leader. `model/log/receipts` has the stored form.

Invariant: from before its first write until its last entry is applied, a query *claims* its key. A second attempt waits
for that claim, and then finds the receipt in the store, or finds nothing and runs.

    first attempt    claim ── writes ── entry 41 ── entry 42 ── applied
    repeat                      waits ──────────────────────────────────► reads the receipt

A claim ends with its Raft term, since another leader may answer a repeat meanwhile. Its query then writes no more.
"""

from collections.abc import Callable, Sequence
from math import ceil
from typing import Any, Final, Protocol

from msgspec.structs import replace

from rewinddb.model.erasure import erasure_ids
from rewinddb.model.errors import Cause, ErrorCode, ReqlOpIndeterminateError, ReqlQueryLogicError
from rewinddb.model.features import IDEMPOTENCY_KEYS
from rewinddb.model.log.origin import QueryId
from rewinddb.model.log.receipts import (
    EXPIRY_BYTES,
    LIFETIME_S,
    Receipt,
    ReceiptChange,
    RequestKey,
    State,
    decode_receipt,
    encode_receipt,
    expiry_of,
    is_erased,
    receipt_id,
)
from rewinddb.reql.context.commit import Subscribe
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.server.data.leadership import Leader, Leadership, not_leader_error
from rewinddb.server.data.ports import FiberWaiter, LiveRows, ReplicatedLog

_NAME_THEIR_QUERY: Final = (State.STARTED, State.FAILED)


class KeyLeader(Leader, Protocol):
    def propose_receipts(self, changes: list[ReceiptChange] | None = None) -> Subscribe: ...


class KeyClaim:
    """One run of a query under its key. Implements `reql.context.data.Claim`.

    Attributes:
        leadership: The term in which it found its key unused. None on a server that does not lead.
        expired_slot: That of an earlier receipt under the key, which has expired but is still stored.
        query_id: None until it has proposed an entry.
        receipt: Set once the query knows its result. Its next entry is then its last.
        entries: The number of its entries that are not applied yet, including a batch that is still open.
    """

    __slots__ = (
        "digest", "entries", "expired_slot", "is_over", "known_erasures", "leadership", "query_id", "receipt",
        "slot", "waiters",
    )  # fmt: skip

    def __init__(
        self,
        leadership: Leadership | None,
        slot: bytes,
        digest: bytes,
        known_erasures: frozenset[str],
        expired_slot: bytes | None,
    ) -> None:
        self.leadership = leadership
        self.slot = slot
        self.digest = digest
        self.known_erasures = known_erasures
        self.expired_slot = expired_slot
        self.query_id: QueryId | None = None
        self.receipt: Receipt | None = None
        self.is_over = False
        self.entries = 0
        self.waiters: tuple[DoneCallback, ...] = ()

    def when_released(self, wake: DoneCallback) -> None:
        self.waiters += (wake,)

    def finish(self, receipt: Receipt) -> None:
        self.receipt = receipt


class Receipts:
    """Implements `reql.context.data.Receipts`. Every entry that a claim's fiber proposes is covered by that claim.

    Attributes:
        by_fiber: The claims of the running queries. A write that runs inline is listed under None.
        expiry_ms: Returns the time up to which receipts have expired. It does not follow a doubtful jump of the clock.
    """

    def __init__(
        self, leader: KeyLeader, log: ReplicatedLog, rows: LiveRows, fibers: FiberWaiter, now_ms: Callable[[], int]
    ) -> None:
        self._leader = leader
        self._log = log
        self._rows = rows
        self._catalog = rows.catalog
        self._fibers = fibers
        self._now_ms = now_ms
        self.expiry_ms = now_ms
        self.by_fiber: dict[Any, KeyClaim] = {}

    def claim(self, user: str, key: RequestKey, digest: bytes) -> KeyClaim | Receipt:
        """See `Receipts.claim` of the interface."""
        leader = self._leader
        leader.require_feature(IDEMPOTENCY_KEYS)
        found_id = receipt_id(self._catalog, user, key.text)
        while (earlier := leader.leadership.claims.get(found_id)) is not None:
            self._fibers.wait_for(earlier.when_released)
        if not self._log.can_serve:  # it may still write to a table of this server alone, such as `branches`
            return self._begin(KeyClaim(None, b"", digest, frozenset(), None))
        slot, record = self._rows.receipt(found_id) or (None, b"")
        is_late = key.deadline_s is not None and key.deadline_s < self._now_ms() / 1000
        if slot is not None and (is_late or expiry_of(slot) >= self.expiry_ms() / 1000):
            leader.confirm()
            receipt = decode_receipt(record)
            return receipt.without_result() if is_erased(receipt, self._catalog) else receipt
        if is_late:
            message = "The query arrived after its `idempotency_deadline`.  An earlier attempt may have been applied."
            error = ReqlOpIndeterminateError(message, ()).caused_by(Cause.QUERY)
            raise error.with_outcome(written=None, code=ErrorCode.KEY_EXPIRED)
        if (claim := self._new_claim(found_id, key, digest, slot)) is None:
            raise ReqlQueryLogicError(
                "The `idempotency_deadline` is more than 24 hours ahead of the server's clock.", ()
            )
        return claim

    def claim_new(self, user: str, key: RequestKey, digest: bytes) -> KeyClaim | None:
        """See `Receipts.claim_new` of the interface."""
        self._leader.require_feature(IDEMPOTENCY_KEYS)
        found_id = receipt_id(self._catalog, user, key.text)
        if found_id in self._leader.leadership.claims or not self._log.can_serve or self._rows.receipt(found_id):
            return None
        return self._new_claim(found_id, key, digest, None)

    def _new_claim(
        self, found_id: bytes, key: RequestKey, digest: bytes, expired_slot: bytes | None
    ) -> KeyClaim | None:
        now_s, expires_s = self._now_ms() / 1000, key.deadline_s
        if expires_s is None:
            expires_s = now_s + LIFETIME_S
        elif not now_s <= expires_s <= now_s + LIFETIME_S:
            return None
        leadership, slot = self._leader.leadership, ceil(expires_s).to_bytes(EXPIRY_BYTES) + found_id
        claim = KeyClaim(leadership, slot, digest, self._catalog.derived(erasure_ids), expired_slot)
        leadership.claims[found_id] = claim
        return self._begin(claim)

    def _begin(self, claim: KeyClaim) -> KeyClaim:
        self.by_fiber[self._fibers.current] = claim
        return claim

    def end(self) -> None:
        claim = self.by_fiber.pop(self._fibers.current)
        claim.is_over = True
        if not claim.entries:
            _release(claim)

    def append_alone(self) -> Subscribe:
        return self._leader.propose_receipts()

    # -- for the replica

    def of_writer(self) -> KeyClaim | None:
        """Returns the claim of the fiber that is about to write, if it has one. Raises NotLeader if that has ended."""
        claim = self.by_fiber.get(self._fibers.current)
        if claim is not None and claim.leadership is not self._leader.leadership:
            raise not_leader_error()
        return claim


def receipt_changes(claims: Sequence[tuple[KeyClaim, int]], log_index: int) -> list[ReceiptChange]:
    """Returns what an entry must carry for claims, each of which comes with the position of its first effect there."""
    changes: list[ReceiptChange] = []
    for claim, position in claims:
        receipt = claim.receipt
        if claim.query_id is None and claim.expired_slot is not None:
            changes.append((claim.expired_slot, None))
        if claim.query_id is None and receipt is None:
            receipt = Receipt(claim.digest, State.STARTED)
        if receipt is not None:
            if receipt.state in _NAME_THEIR_QUERY:
                receipt = replace(receipt, query_id=str(claim.query_id or QueryId(log_index, position)))
            changes.append((claim.slot, encode_receipt(receipt)))
    return changes


def entry_proposed(claims: Sequence[tuple[KeyClaim, int]], log_index: int) -> None:
    for claim, position in claims:
        claim.query_id = claim.query_id or QueryId(log_index, position)


def entry_ended(claims: Sequence[tuple[KeyClaim, int]]) -> None:
    """Call when an entry that carries these claims was applied, or was refused."""
    for claim, _ in claims:
        claim.entries -= 1
        if claim.is_over and not claim.entries:
            _release(claim)


def term_ended(leadership: Leadership) -> None:
    for claim in list(leadership.claims.values()):
        _release(claim)


def _release(claim: KeyClaim) -> None:
    if claim.leadership is not None and claim.leadership.claims.pop(claim.slot[EXPIRY_BYTES:], None):
        for wake in claim.waiters:
            wake(None)
