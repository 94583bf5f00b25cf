"""The startup configuration common to all readers of a server."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from rewinddb.conf.settings import Settings
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.readers.channel import ReaderChannel
from rewinddb.server.readers.memory_plan import MemoryPlan
from rewinddb.server.readers.messages import RaftTerms, ReaderSetup
from rewinddb.server.readers.reader_handle import ForwarderFactory
from rewinddb.server.readers.scan_peer import ScanPeer
from rewinddb.server.system_tables import ServerInfo


class ReaderSetupFactory:
    """Builds each reader's `ReaderSetup`. For `make_forwarder` and `make_peer`, see `ReaderHandle`."""

    def __init__(
        self,
        settings: Settings,
        memory: MemoryPlan,
        data_directory: DataDirectory,
        site: Callable[[], ServerInfo],
        make_forwarder: ForwarderFactory,
        make_peer: Callable[[ReaderChannel], ScanPeer],
    ) -> None:
        self._settings: dict[str, Any] = msgspec.to_builtins(settings)
        self._memory = memory
        self._data_directory = data_directory
        self._site = site
        self.lock = data_directory.lock  # descriptor of the data directory's lock
        self.make_forwarder = make_forwarder
        self.make_peer = make_peer

    def setup(self, rows: Path, terms: RaftTerms, forwards_scans: bool, slot: int) -> ReaderSetup:
        """The `ReaderSetup` for a reader that starts from the checkpoint `rows`."""
        identity = self._data_directory.identity
        return ReaderSetup(
            self._settings,
            self._site(),
            identity.cluster_id,
            identity.login_secret,
            str(rows),
            str(self._data_directory.log),
            terms,
            self._memory.cache_share_bytes,
            self._memory.process.max_bytes,
            self._memory.readers + 1,
            slot,
            forwards_scans,
        )
