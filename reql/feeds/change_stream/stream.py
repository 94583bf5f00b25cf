"""The feed that `r.db(name).changes()` returns: it opens a stream, checks its permissions, and fills its batches.

A stream runs in passes. Each reads the log up to the entry that was applied at its start, and the registry starts the
next one.
"""

from collections.abc import Iterator
from typing import Final

from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError
from rewinddb.model.users import HISTORY, current_grants
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.historical_permissions import HistoricalTable, has_historical_permission
from rewinddb.reql.context.read_state import ReadState
from rewinddb.reql.feeds.change_stream.events import BREAK, EventSource
from rewinddb.reql.feeds.change_stream.registry import WrittenTables
from rewinddb.reql.feeds.change_stream.tables import StreamPosition, StreamTable, TableSet, require_database, tables_at
from rewinddb.reql.feeds.hub import APPLY_POLL_S, NO_TABLE, UNAVAILABLE, hub_of
from rewinddb.reql.feeds.positions import Progress, refusal
from rewinddb.reql.feeds.resume import check_cluster, check_erased_keys, check_replayable, require_history, require_past
from rewinddb.reql.feeds.streams import FeedOptions, FeedStream
from rewinddb.reql.feeds.table_log import check_retained
from rewinddb.reql.runtime.stored_values import Db
from rewinddb.reql.streams.operations import Rows
from rewinddb.reql.streams.stream_base import Stream

CHUNK_EVENTS: Final = 256
CHUNK_BYTES: Final = 256 << 10


class ChangeStream(FeedStream):
    """The change stream of a database, from `position` or from now. Implements `registry.OpenStream`."""

    def __init__(self, env: Env, database: Db, options: FeedOptions, position: StreamPosition | None) -> None:
        self._env = env
        self._hub = hub = hub_of(env)
        self._database = database
        log = env.freshness.retained  # a reader process has none, and forwards the query
        self._source: EventSource | None = None
        self._pass: Iterator[bytes] | None = None
        self._needed = ("read",) if position is None else ("read", HISTORY)
        self._resumed_index = 0
        self._resumed_tables: set[str] = set()
        self._revision = -1  # of the catalog at the last check
        self._room = CHUNK_EVENTS, CHUNK_BYTES
        self._was_read = False  # since the last tick
        super().__init__(env, hub.subscribe(NO_TABLE, options.queue_size), options)
        self.feed.guard = self._require_access
        self._wait_between_entries()
        self._require_access()
        opened_at = log_index = hub.applied_index
        tables = TableSet(database, env.rows.catalog)
        if position is not None:
            log_index, tables = position.in_log.log_index, self._check_position(position, tables, opened_at)
            self._resumed_index, self._resumed_tables = log_index, {one.uuid for one in tables.by_id.values()}
            require_past(env, HistoricalTable(database.uuid, database.name, None, None), log_index)
        self._source = source = EventSource(env, tables, log_index, self._require_table, self._check)
        if options.include_initial:
            self._begin_snapshot()
        self._pass = self._first_pass(source, opened_at)
        hub.streams.add(self, log)

    def close(self) -> None:
        self._release()
        self.feed.guard = None
        super().close()

    def _release(self) -> None:
        self._hub.streams.discard(self)
        self.release_state()
        self._source = self._pass = None

    def _check_position(self, position: StreamPosition, current: TableSet, until: int) -> TableSet:
        """Returns the tables at a position from which the log can be replayed."""
        env, progress = self._env, Progress(position.in_log.log_index)
        check_cluster(env, position.in_log)
        is_inherited = check_replayable(env, position.in_log, progress, until, needs_old_rows=False)
        tables = tables_at(env, position, current, until)
        if is_inherited:
            check_erased_keys(env, {one.table_id: one.name for one in tables.by_id.values()}, progress, until)
        return tables

    def _wait_between_entries(self) -> None:
        """The catalog is ahead of the rows while an entry is partly applied."""
        while self._hub.is_applying and self.feed.failure is None:
            self._env.world.pause(self._env, APPLY_POLL_S)
        self._raise_failure()

    # -- permissions

    def _require_access(self) -> None:
        """Checks the database and its current tables. Only a table with a denial can differ from its database."""
        catalog, permissions, uuid = self._env.rows.catalog, self._env.permissions, self._database.uuid
        require_database(catalog, self._database)
        if permissions is None:
            return
        scopes = current_grants(catalog, permissions.user).tables
        denied = [catalog.tables_by_uuid.get(table) for table, scope in scopes.items() if not all(scope.values())]
        scopes_to_check = [None, *(table.uuid for table in denied if table is not None and table.database == uuid)]
        for table_uuid in scopes_to_check:
            permissions.require("read", uuid, table_uuid)
        for table_uuid in scopes_to_check if HISTORY in self._needed else ():
            require_history(self._env, uuid, table_uuid)

    def _require_table(self, table: StreamTable) -> None:
        """Checks the table of an event, which may have been dropped or moved since."""
        if (permissions := self._env.permissions) is not None:
            past = HistoricalTable(self._database.uuid, self._database.name, table.uuid, table.name)
            for permission in self._needed:
                if not has_historical_permission(self._env.rows.catalog, permissions.user, permission, past):
                    denial = permissions.refusal(permission).message.rstrip(".")
                    raise refusal(f"it needs the changes of table `{table.name}`. {denial}", ReqlPermissionError)
            # A table that was moved into the database later is copied, so only its earlier changes would be new.
            if HISTORY in self._needed and table.uuid in self._resumed_tables:
                require_past(self._env, past, self._resumed_index)

    # -- events

    def _first_pass(self, source: EventSource, opened_at: int) -> Iterator[bytes]:
        if self.options.include_initial:
            yield from source.reset()
            yield from self._copy(source)
        yield from source.commit()
        yield from self._next_pass(source, opened_at, may_be_empty=True)
        self._needed = ("read",)

    def _next_pass(self, source: EventSource, until: int, may_be_empty: bool) -> Iterator[bytes]:
        yield from source.replay(until)
        if source.uncopied:
            self._wait_between_entries()
            self._begin_snapshot()
            yield BREAK
            yield from self._copy(source)
        yield from source.commit(may_be_empty)

    def _begin_snapshot(self) -> None:
        self._env.end_state()
        self.state = ReadState(self._env)
        self.state.view()

    def _copy(self, source: EventSource) -> Iterator[bytes]:
        assert self.state is not None
        yield from source.copy(self.state)
        self.release_state()

    @property
    def is_ready(self) -> bool:
        return self._pass is not None or self.feed.failure is not None

    def texts(self, env: Env) -> list[bytes] | None:
        """It does not declare `has_texts`, because the terms that rely on that expect a finite stream."""
        return super().texts(env) if self.operations else self.source_texts(env)

    def limit_chunk(self, max_rows: int, max_bytes: int) -> None:
        """Keeps the next chunk within its batch: events that waited for a later one could be erased meanwhile."""
        self._room = min(max_rows, CHUNK_EVENTS), min(max_bytes, CHUNK_BYTES)

    def source_chunk(self, env: Env) -> Rows | None:
        return Stream.source_chunk(self, env)

    def source_texts(self, env: Env) -> list[bytes]:
        if self._source is None or self._pass is None:
            self._raise_failure()
            return []
        env.end_state()  # a function of an event must not read rows from before it
        self._fail_after_gap()
        self._check()
        self._was_read = True
        texts: list[bytes] = []
        max_rows, room = self._room
        for text in self._pass:
            if not text:
                return texts
            texts.append(text)
            room -= len(text)
            if room <= 0 or len(texts) >= max_rows:
                return texts
        self._pass = None
        return texts

    def _check(self) -> None:
        """Applies the failures, permissions and erasures that arose while other queries ran."""
        self._raise_failure()
        if self._source is not None and self._revision != self._env.rows.catalog.revision:
            self._revision = self._env.rows.catalog.revision
            self._require_access()
            self._source.catalog_changed()

    def _raise_failure(self) -> None:
        if self.feed.failure is not None:
            raise self.feed.failure

    def _fail_after_gap(self) -> None:
        try:
            check_retained(self._env, self.log_index + 1)
        except ReqlOpFailedError as error:
            is_in_vault = self._hub.stretches.is_inherited(self.log_index)  # resuming reads it from there again
            self.feed.fail(ReqlOpFailedError(UNAVAILABLE) if is_in_vault else error.with_traceback(None))

    # -- for the registry

    @property
    def log_index(self) -> int:
        assert self._source is not None
        return self._source.log_index

    def poll(self, applied_index: int, written: WrittenTables | None, is_tick: bool) -> None:
        if (source := self._source) is None:
            return
        if is_tick:
            self._fail_after_gap()
            if not self._was_read:
                source.entries.release()
            self._was_read = False
        if self.feed.failure is not None:
            self._release()
        elif self._pass is None:
            if written is not None and written.after <= source.log_index < applied_index:
                source.skip(applied_index, written.time_ms, written.table_ids)
            if (source.committed_index if is_tick else source.log_index) < applied_index:
                self._pass = self._next_pass(source, applied_index, may_be_empty=is_tick)
                self.feed.leave_waiting()
                self.feed.wake_reader()  # not in a round of the hub, for which writes wait

    def end_before(self, log_index: int) -> None:
        if self.log_index + 1 < log_index or (self.state is not None and self.state.log_index < log_index):
            self.feed.fail(refusal("a purge has removed the data that it was reading"))
            self._release()
