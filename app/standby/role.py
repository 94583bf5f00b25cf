"""Keeps a data directory from changing between standby and ordinary server in any way but a promotion."""

from pathlib import Path

from rewinddb.app.standby.files import StandbyFiles
from rewinddb.conf.settings import Bootstrap
from rewinddb.model.errors import BadSetting
from rewinddb.operating_system.paths import entries, exists
from rewinddb.server.host.data_directory import DataDirectory


def is_standby(settings: Bootstrap, directory: DataDirectory) -> bool:
    """Whether the server starts as a standby. Raises BadSetting if the settings contradict the directory."""
    _check_role(settings, directory.path, directory.has_cluster)
    return settings.standby and not directory.has_cluster


def check_role(settings: Bootstrap, path: Path) -> None:
    """Raises as `is_standby` does, without opening the directory, which a server may be using."""
    _check_role(settings, path, has_cluster=any(entries(path / "log")))


def _check_role(settings: Bootstrap, path: Path, has_cluster: bool) -> None:
    """A promoted standby may keep its settings."""
    has_files = exists(StandbyFiles(path).path)
    if settings.standby and has_cluster and not has_files:
        raise BadSetting(
            f"{path} holds the data of an ordinary server, which cannot become a standby.",
            "Give the standby an empty data directory.",
        )
    if has_files and not has_cluster and not settings.standby:
        raise BadSetting(
            f"{path} belongs to a standby.",
            "Start it with --bootstrap-vault and --standby. To serve its data, then run `rewinddb standby promote`.",
        )


def finish_promotion(directory: DataDirectory) -> None:
    """Call when a server has become ready. Does nothing unless it was a standby until now."""
    files = StandbyFiles(directory.path)
    if exists(files.path) and not exists(files.promoted):
        files.delete_rows()
        files.checkpoint.write(None)
        files.promoted.touch(mode=0o600)
