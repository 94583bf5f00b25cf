"""What a recovery on an empty machine gets from a vault."""

import shutil
from pathlib import Path
from unittest import mock

from rewinddb.app.new_cluster import bootstrap_job
from rewinddb.backup.service.declared.bootstrap_access import bootstrap_access, declared_vaults
from rewinddb.conf.settings import load
from rewinddb.model.errors import RewindError
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.storage.checkpoint_reader import CheckpointReader


def bootstrapped_rows(url, scratch, cluster=""):
    """Returns the keys that `--bootstrap-vault` would restore if the cluster were lost now, or its error."""
    return recovered_rows({"bootstrap": {"vault": url, "cluster": cluster}}, scratch)


def recovered_rows(file, scratch):
    """Like `bootstrapped_rows`, for the sections of a settings file."""
    settings = load(None, file)
    declared, cluster = declared_vaults(settings.backup), settings.bootstrap.cluster
    try:
        access = bootstrap_access(settings.bootstrap, declared, print)
        with mock.patch.object(bootstrap_job, "_check_no_writer"):
            made = bootstrap_job.restore_newest(
                access, cluster, scratch, print, sleep=lambda _: None, declared=declared
            )
    except RewindError as error:
        return error
    return set() if made is None else take_rows(scratch)


def take_rows(data_dir):
    """Returns the keys in a restored data directory, and deletes it."""
    with CheckpointReader(data_dir / "rows") as reader:
        table_id = reader.catalog.databases["test"].tables["t"].table_id
        rows = {key_from_bytes(key) for block in reader.blocks(table_id) for key in block.keys}
    shutil.rmtree(data_dir)
    return rows


def manifests(urls):
    """Returns the base backups of all clusters in these vaults."""
    patterns = ("images/*/manifest", "clusters/*/images/*/manifest")
    return {path for url in urls for one in patterns for path in Path(url.removeprefix("file://")).glob(one)}
