"""Renames a member that is started with a new `--name`.

Only a name that differs from the previous startup's counts, so a plain restart does not undo a rename made in
`server_config`.
"""

from __future__ import annotations

import logging
from typing import Final

from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.server.cluster.cluster import Cluster
from rewinddb.server.cluster.member_queries import update_member
from rewinddb.server.cluster.members_tables import STARTED_AS
from rewinddb.server.host.data_directory import DataDirectory

log = logging.getLogger("rewinddb.server")

MAX_ATTEMPTS: Final = 20  # attempts, one per second; there may be no leader yet


class MemberRenamer:
    """Applies the configured name `wished`, which is "" if none is set."""

    def __init__(self, cluster: Cluster, folder: DataDirectory, wished: str) -> None:
        self._cluster = cluster
        self._folder = folder
        self._requested_name = wished if wished != folder.requested_name else ""
        self._attempts = 0
        self._is_request_pending = False

    def tick(self) -> None:
        """Called once per second."""
        cluster = self._cluster
        if (
            not self._requested_name
            or self._is_request_pending
            or cluster.leader_id is None
            or cluster.member_id not in cluster.members
        ):
            return
        if cluster.members[cluster.member_id].first_name == self._requested_name:
            self._done()  # it joined under this name
            return
        self._is_request_pending = True
        cluster.fibers.run_task(self._ask).addErrback(self._failed)

    def _ask(self) -> None:
        self._cluster.run_query(update_member(self._cluster.member_id, {STARTED_AS: self._requested_name}))
        log.info("renamed this server to %s", self._requested_name)
        self._done()

    def _failed(self, failure: object) -> None:
        error = getattr(failure, "value", None)
        self._is_request_pending = False
        self._attempts += 1
        is_answer = isinstance(error, RewindError) and not isinstance(error, ReqlError)
        if is_answer or self._attempts >= MAX_ATTEMPTS:
            log.error("could not rename this server to %s: %s", self._requested_name, error)
            self._done()

    def _done(self) -> None:
        self._folder.store_requested_name(self._requested_name)
        self._requested_name = ""
