"""The startup configuration common to all readers of a server."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from rewinddb.conf.settings import Settings
from rewinddb.server.host.data_folder import DataFolder
from rewinddb.server.readers.channel import Channel
from rewinddb.server.readers.memory_plan import MemoryPlan
from rewinddb.server.readers.messages import Setup, Terms
from rewinddb.server.readers.partner import Partner
from rewinddb.server.readers.running import MAKE
from rewinddb.server.system_tables import Site


class Template:
    """Builds each reader's `Setup`. For `make_forwarder` and `make_partner`, see `RunningReader`."""

    def __init__(
        self,
        settings: Settings,
        memory: MemoryPlan,
        folder: DataFolder,
        site: Callable[[], Site],
        make_forwarder: MAKE,
        make_partner: Callable[[Channel], Partner],
    ) -> None:
        self._settings: dict[str, Any] = msgspec.to_builtins(settings)
        self._memory = memory
        self._folder = folder
        self._site = site
        self.lock = folder.lock  # descriptor of the data directory's lock
        self.make_forwarder = make_forwarder
        self.make_partner = make_partner

    def setup(self, rows: Path, terms: Terms, gives_scans: bool, place: int) -> Setup:
        """The `Setup` for a reader that starts from the checkpoint `rows`."""
        identity = self._folder.identity
        return Setup(
            self._settings,
            self._site(),
            identity.cluster_id,
            identity.login_secret,
            str(rows),
            str(self._folder.log),
            terms,
            self._memory.part_bytes,
            self._memory.process.most_bytes,
            self._memory.readers + 1,
            place,
            gives_scans,
        )
