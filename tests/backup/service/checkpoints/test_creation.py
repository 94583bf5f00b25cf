"""The checkpoint manager as built from settings and a data directory."""

from datetime import datetime
from types import SimpleNamespace

from rewinddb.backup.service.checkpoints.directory import CheckpointDirectory
from rewinddb.backup.service.checkpoints.lifecycle import create_checkpoint_manager
from rewinddb.conf.settings import Checkpoints as CheckpointSettings
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState
from rewinddb.server.data.disk_space import Disk
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.machine import Machine
from tests.memory_engine import MemoryEngine


def test_new_server_window_starts_at_creation(tmp_path):
    data = DataDirectory(tmp_path / "data")
    folder = CheckpointDirectory(data)
    store = LogStore(data.log, 0, older=folder)
    store.bootstrap(ConfState(voters=(1,)))
    began_ms = 1000 * int(datetime.fromisoformat(data.identity.created).timestamp())
    time = SimpleNamespace(retention_ms=lambda: began_ms + 7_000_000)
    settings = CheckpointSettings(disk_percent=5, keep_ms=3_000_000)
    checkpoints = create_checkpoint_manager(
        settings,
        data=data,
        disk=Disk(data.path),
        directory=folder,
        machine=Machine(MemoryEngine()),
        store=store,
        free_leftovers=lambda: False,
        log_time=time,
    )
    assert (checkpoints.since_ms, checkpoints.desired_since_ms) == (began_ms, began_ms + 4_000_000)
    store.close()
    data.close()
