"""The settings of a branch's process, from those of its server.

One rule: whatever would reach out of the branch is off: to other servers, to vaults, and by queries unless that is
allowed. So a section that is not named here has its defaults.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Final

from rewinddb.conf.settings import (
    Backup,
    Branches,
    Checkpoints,
    Cluster,
    Http,
    Log,
    Logging,
    Server,
    Settings,
    Upstream,
)

HTTP: Final = "http"
WRITE_HOOKS: Final = "write_hooks"
OPTIONAL_FEATURES: Final = (HTTP, WRITE_HOOKS)
"""What a branch does only if that was asked for."""
SEGMENT_BYTES: Final = 4 << 20  # of its log, for which a branch needs little room


def branch_settings(own: Settings, name: str, port: int, data_dir: Path, allow: tuple[str, ...]) -> Settings:
    """own: those of the server. What they do not let its queries do, a branch's cannot do either."""
    return Settings(
        server=Server(name=name, data_dir=str(data_dir), readers=0, shutdown_timeout_ms=own.server.shutdown_timeout_ms),
        driver=replace(own.driver, port=port, upstream=Upstream()),
        cluster=Cluster(enabled=False),
        http=Http(enabled=False),
        storage=replace(own.storage, cache_bytes=own.branches.cache_bytes),
        checkpoints=Checkpoints(disk_percent=0),
        log=Log(segment_bytes=SEGMENT_BYTES, retain_bytes=0),
        writes=replace(own.writes, hooks=own.writes.hooks and WRITE_HOOKS in allow),
        limits=own.limits,
        reql=replace(own.reql, http_enabled=own.reql.http_enabled and HTTP in allow),
        backup=Backup(enabled=False),
        branches=Branches(limit=0),
        logging=Logging(level=own.logging.level, format=own.logging.format),
    )
