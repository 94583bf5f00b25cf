"""Bounded caches overflow after a few entries, as they do all the time on a server that has run for long."""

CONSTANTS = {
    "rewinddb.backup.recovery.backups.log_changes": {"RECENT_KEYS": 2},
    "rewinddb.backup.recovery.reading.write_batches": {"BATCH_BYTES": 1024},
    "rewinddb.backup.recovery.restore.rebuild": {"MERGED_BYTES": 4096},
    "rewinddb.backup.vaults.archiving.segment_listing": {"CACHE_BYTES": 4096},
    "rewinddb.consensus.logstore": {"DEFAULT_CACHE_BYTES": 8192, "SINGLE_MEMBER_CACHE_BYTES": 4096},
    "rewinddb.proxy.auth": {"_MAX_CACHED_KEYS": 2},
    "rewinddb.reql.execution.evaluator": {"MAX_CACHED_QUERIES": 16},
    "rewinddb.reql.context.permissions": {"MAX_CACHED_USERS": 2},
    "rewinddb.reql.syntax.query_templates": {"MAX_TEMPLATES": 16},
    "rewinddb.reql.syntax.query_text": {"MAX_CACHED_TEXTS": 2},
    "rewinddb.reql.syntax.shapes": {"MAX_SHAPES": 64},
    "rewinddb.server.data.unique": {"MAX_CACHED_KEYS": 2},
    "rewinddb.server.jobs.documents": {"MAX_LOG_ROWS": 20},
    "rewinddb.storage.key_prefixes": {"MAX_DROPPED_NAMES": 2},
    "rewinddb.storage.replaced_rows": {"MAX_BYTES": 600},
    "rewinddb.storage.row_cache": {"MAX_ABSENT": 4},
}
