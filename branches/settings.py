"""Derives the settings of a branch's process from those of its server.

Everything that reaches outside the branch is disabled: clustering, vaults and, unless allowed, `r.http`.
Sections that are not named here have their defaults.
"""

from dataclasses import replace
from pathlib import Path
from typing import Final

from rewinddb.conf.settings import Admin, Backup, Checkpoints, Cluster, Http, Log, Logging, Server, Settings, Upstream

HTTP: Final = "http"
OPTIONAL_FEATURES: Final = (HTTP,)
"""Features that are off in a branch unless its request allows them."""
SEGMENT_BYTES: Final = 4 << 20  # small WAL segments, to save disk space
HISTORY_DISK_PERCENT: Final = 90  # the maximum; `branches.max_bytes` is the limit that applies


def branch_settings(own: Settings, name: str, port: int, data_dir: Path, allow: tuple[str, ...]) -> Settings:
    """Returns a branch's settings. `allow` cannot enable what the server's settings `own` disable."""
    return Settings(
        server=Server(name=name, data_dir=str(data_dir), readers=0, shutdown_timeout_ms=own.server.shutdown_timeout_ms),
        driver=replace(own.driver, port=port, upstream=Upstream()),
        cluster=Cluster(enabled=False),
        http=Http(enabled=False),
        storage=replace(own.storage, cache_bytes=own.branches.cache_bytes),
        checkpoints=Checkpoints(disk_percent=HISTORY_DISK_PERCENT),
        log=Log(segment_bytes=SEGMENT_BYTES, retain_bytes=0),
        writes=own.writes,
        limits=own.limits,
        reql=replace(own.reql, http_enabled=own.reql.http_enabled and HTTP in allow),
        admin=Admin(require_password=False),  # it has a password if its server has
        backup=Backup(enabled=False),
        branches=replace(own.branches, limit=0),
        logging=Logging(level=own.logging.level, format=own.logging.format),
    )
