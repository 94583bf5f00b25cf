"""Renames a member that is started with a new `--name`.

Only a name that differs from the previous startup's counts, so a plain restart does not undo a rename made in
`server_config`.
"""

from __future__ import annotations

import logging
from typing import Final

from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.server.host.data_folder import DataFolder
from rewinddb.server.membership.cluster import Cluster
from rewinddb.server.membership.member_queries import update_member
from rewinddb.server.membership.members_tables import STARTED_AS

log = logging.getLogger("rewinddb.server")

PATIENCE: Final = 20  # attempts, one per second; there may be no leader yet


class Naming:
    """Applies the configured name `wished`, which is "" if none is set."""

    def __init__(self, cluster: Cluster, folder: DataFolder, wished: str) -> None:
        self._cluster = cluster
        self._folder = folder
        self._wished = wished if wished != folder.asked_name else ""
        self._attempts = 0
        self._is_asking = False

    def tick(self) -> None:
        """Called once per second."""
        cluster = self._cluster
        if not self._wished or self._is_asking or cluster.leader_id is None or cluster.member_id not in cluster.members:
            return
        if cluster.members[cluster.member_id].first_name == self._wished:
            self._done()  # it joined under this name
            return
        self._is_asking = True
        cluster.fibers.run_task(self._ask).addErrback(self._failed)

    def _ask(self) -> None:
        self._cluster.run_query(update_member(self._cluster.member_id, {STARTED_AS: self._wished}))
        log.info("this server is named %s from now on", self._wished)
        self._done()

    def _failed(self, failure: object) -> None:
        error = getattr(failure, "value", None)
        self._is_asking = False
        self._attempts += 1
        is_answer = isinstance(error, RewindError) and not isinstance(error, ReqlError)
        if is_answer or self._attempts >= PATIENCE:
            log.error("this server cannot be named %s, so it keeps its name: %s", self._wished, error)
            self._done()

    def _done(self) -> None:
        self._folder.asked_for(self._wished)
        self._wished = ""
