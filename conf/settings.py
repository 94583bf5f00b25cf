"""All server settings, with their types, defaults and limits.

Components take the plain values that they need, not the settings tree. conf/single.yaml documents each setting, and a
test keeps the two consistent.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

from rewinddb.conf.loader import build, override
from rewinddb.model.errors import BadSetting
from rewinddb.model.listen_address import ListenAddress
from rewinddb.model.text.user_paths import expand_home
from rewinddb.operating_system.paths import exists, is_file

_IDENTITY = "identity.json"  # each data directory has one
_SET_ASIDE = "outgoing"  # has the identity while a data directory is being set aside
REWINDDB_DIRECTORY = "rewinddb_data"
RETHINKDB_DIRECTORY = "rethinkdb_data"
CONVERTED_DIR = "rewinddb"  # the subdirectory into which a data directory of RethinkDB is converted
_HOST = re.compile(r"(\*\.)?[^\s:/*?#@,\[\]]+")
_PEER = re.compile(r"([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?|[0-9A-Fa-f:.]+")
_PATH = re.compile(r"(/?[A-Za-z0-9_~-][A-Za-z0-9._~-]*(/[A-Za-z0-9_~-][A-Za-z0-9._~-]*)*)?/?")
MIB = 1 << 20
GIB = 1 << 30


def integer(default: int, low: int, high: int) -> Any:
    """An integer field with inclusive limits."""
    return field(default=default, metadata={"low": low, "high": high})


def port(default: int) -> Any:
    """A TCP port field; 0 selects any free port."""
    return integer(default, 0, 65535)


def text(default: str) -> Any:
    """A non-empty string field."""
    return field(default=default, metadata={"needed": True})


def file_name(default: str = "") -> Any:
    """A path field. It may be empty only if the default is."""
    return field(default=default, metadata={"needed": bool(default), "is_file": True})


@dataclass(frozen=True, slots=True)
class Tls:
    """PEM files. A certificate and its key enable TLS; a CA file makes peer certificates required."""

    certificate_file: str = file_name()
    key_file: str = file_name()
    ca_file: str = file_name()

    @property
    def is_on(self) -> bool:
        return bool(self.certificate_file)


@dataclass(frozen=True, slots=True)
class Server:
    name: str = ""
    data_dir: str = file_name(REWINDDB_DIRECTORY)
    expect_data: bool = False
    shutdown_timeout_ms: int = integer(10_000, 0, 600_000)
    readers: int | Literal["auto"] = field(default="auto", metadata={"low": 0, "high": 256})


@dataclass(frozen=True, slots=True)
class Upstream:
    servers: str = ""
    ca_file: str = file_name()


@dataclass(frozen=True, slots=True)
class Listener:
    """The addresses of a port. `other_addresses` is not a setting: only `--bind` and its variants give several."""

    address: str = text("127.0.0.1")
    other_addresses: tuple[ListenAddress, ...] = field(default=(), metadata={"is_internal": True})

    @property
    def addresses(self) -> tuple[ListenAddress, ...]:
        return ListenAddress(self.address), *self.other_addresses


@dataclass(frozen=True, slots=True)
class Driver(Listener):
    port: int = port(28015)
    tls: Tls = Tls()
    upstream: Upstream = Upstream()


@dataclass(frozen=True, slots=True)
class Cluster(Listener):
    enabled: bool = True
    port: int = port(29015)
    advertise: str = ""
    aliases: tuple[str, ...] = ()
    join: str = field(default="", repr=False, metadata={"secret": True})
    peers: tuple[str, ...] = ()
    secret_file: str = file_name()
    as_new_cluster: bool = False
    recovery_wait_ms: int = integer(20_000, 0, 86_400_000)
    election_timeout_ms: int = integer(600, 100, 60_000)
    tls: Tls = Tls()


@dataclass(frozen=True, slots=True)
class Http(Listener):
    enabled: bool = True
    port: int = port(8080)
    hosts: tuple[str, ...] = ()
    path: str = ""
    environment: str = ""
    tls: Tls = Tls()


@dataclass(frozen=True, slots=True)
class Storage:
    cache_bytes: int | Literal["auto"] = field(default="auto", metadata={"low": 8 * MIB, "high": 1 << 46})
    compression: Literal["lz4", "zstd"] = "lz4"
    flush_interval_ms: int = integer(60_000, 100, 3_600_000)
    scrub_bytes_per_second: int = integer(8 * MIB, 0, 1 << 46)


@dataclass(frozen=True, slots=True)
class Log:
    segment_bytes: int = integer(64 * MIB, 1 * MIB, 1 * GIB)
    retain_bytes: int = integer(256 * MIB, 0, 1 << 46)
    catch_up_bytes: int = integer(1 * GIB, 0, 1 << 46)
    uncommitted_bytes: int = integer(256 * MIB, 1 * MIB, 16 * GIB)


@dataclass(frozen=True, slots=True)
class Checkpoints:
    disk_percent: int = integer(20, 0, 90)
    keep_ms: int = integer(604_800_000, 60_000, 31_536_000_000)


@dataclass(frozen=True, slots=True)
class Limits:
    query_bytes: int = integer(128 * MIB - 1, 1024, 1 * GIB - 1)
    array_limit: int = integer(100_000, 1, 100_000_000)
    memory_bytes: int | Literal["auto"] = field(default="auto", metadata={"low": 64 * MIB, "high": 1 << 46})
    connections: int = integer(10_000, 1, 1_000_000)
    queries_in_flight: int = integer(1024, 1, 1_000_000)
    handshake_timeout_ms: int = integer(10_000, 100, 600_000)
    atomic_rows: int = integer(10_000, 1, 100_000)
    atomic_bytes: int = integer(16 * MIB, 1024, 64 * MIB)
    atomic_time_ms: int = integer(10_000, 100, 600_000)
    live_rows: int = integer(100_000, 1, 100_000_000)
    live_bytes: int = integer(1 * MIB, 1024, 16 * MIB)
    live_memory_bytes: int = integer(256 * MIB, 1 * MIB, 1 << 46)
    expiry_rows_per_second: int = integer(5000, 1, 1_000_000)


@dataclass(frozen=True, slots=True)
class Features:
    allow_during_cutover: bool = False


@dataclass(frozen=True, slots=True)
class Writes:
    durability: Literal["hard", "soft"] = "hard"
    hooks: bool = True


@dataclass(frozen=True, slots=True)
class Admin:
    initial_password: str = field(default="", repr=False, metadata={"secret": True})
    initial_password_file: str = file_name()
    require_password: bool = True
    reset_password_file: str = file_name()


@dataclass(frozen=True, slots=True)
class Reql:
    http_enabled: bool = False
    http_private_addresses: bool = False
    http_max_bytes: int = integer(64 * MIB, 1024, 1 * GIB)
    js_enabled: bool = True
    filter_uses_indexes: bool = True
    query_stats_bytes: int = integer(1 * MIB, 0, 16 * MIB)


@dataclass(frozen=True, slots=True)
class Backup:
    enabled: bool = True
    max_log_bytes: int = integer(8 * GIB, 1 * MIB, 1 << 46)
    max_bytes_per_second: int = integer(0, 0, 1 << 40)
    max_incremental_backups: int = integer(14, 0, 100)
    stall_timeout_ms: int = integer(600_000, 1_000, 86_400_000)
    alarm_gap_ms: int = integer(60_000, 1_000, 86_400_000)
    alarm_age_ms: int = integer(172_800_000, 0, 31_536_000_000)
    # Rows of system tables, which `backup.service.declared` validates.
    vaults: tuple[dict[str, Any], ...] = ()
    schedules: tuple[dict[str, Any], ...] = ()


@dataclass(frozen=True, slots=True)
class Alerts:
    begin_after_ms: int = integer(30_000, 0, 86_400_000)
    end_after_ms: int = integer(60_000, 0, 86_400_000)


@dataclass(frozen=True, slots=True)
class Bootstrap:
    """The vault that a cluster without data is restored from."""

    vault: str = ""
    cluster: str = ""
    key_file: str = file_name()
    passphrase_file: str = file_name()
    options_file: str = file_name()
    standby: bool = False
    delay_ms: int = integer(0, 0, 31_536_000_000)


@dataclass(frozen=True, slots=True)
class Branches:
    limit: int = integer(50, 0, 1000)
    first_port: int = integer(28100, 1024, 65_000)
    max_bytes: int | Literal["auto"] = field(default="auto", metadata={"low": 1 * MIB, "high": 1 << 46})
    keep_ms: int = integer(604_800_000, 0, 31_536_000_000)
    idle_ms: int = integer(600_000, 1_000, 31_536_000_000)
    cache_bytes: int = integer(64 * MIB, 8 * MIB, 1 << 46)


@dataclass(frozen=True, slots=True)
class Source:
    """A server to replicate from. `only` is a comma-separated list of DB and DB.TABLE."""

    url: str = ""
    password_file: str = file_name()
    tls_ca_file: str = file_name()
    only: str = ""
    max_bytes_per_second: int = integer(0, 0, 1 << 40)
    full_speed: bool = False


@dataclass(frozen=True, slots=True)
class Logging:
    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["text", "json"] = "text"
    file: str = file_name()
    config_file: str = file_name()
    slow_query_ms: int = integer(0, 0, 86_400_000)
    slow_query_data: bool = False
    audit_file: str = file_name()


@dataclass(frozen=True, slots=True)
class Settings:
    server: Server = Server()
    driver: Driver = Driver()
    cluster: Cluster = Cluster()
    http: Http = Http()
    storage: Storage = Storage()
    log: Log = Log()
    checkpoints: Checkpoints = Checkpoints()
    writes: Writes = Writes()
    limits: Limits = Limits()
    features: Features = Features()
    admin: Admin = Admin()
    reql: Reql = Reql()
    backup: Backup = Backup()
    bootstrap: Bootstrap = Bootstrap()
    alerts: Alerts = Alerts()
    branches: Branches = Branches()
    sources: tuple[Source, ...] = ()
    logging: Logging = Logging()


def load(path: Path | None, overrides: Mapping[str, Any] | None = None) -> Settings:
    """Loads settings from a YAML file (None for defaults only), then applies `overrides` by dotted path.

    An override of None means that the flag was not given. Raises BadSetting.
    """
    raw: dict[str, Any] = {}
    if path:
        from rewinddb.conf.yaml_file import read_yaml

        raw = read_yaml(path)
    for dotted, value in (overrides or {}).items():
        if value is not None:
            raw = override(raw, dotted, value)
    settings = build(Settings, raw)
    check_data_dir_name((raw.get("server") or {}).get("data_dir", ""))
    for section in ("driver", "cluster", "http"):
        _check_tls(section, getattr(settings, section).tls)
    if settings.admin.initial_password and settings.admin.initial_password_file:
        raise BadSetting("admin: initial_password and initial_password_file are both set; set only one of them")
    if settings.cluster.join and not settings.cluster.enabled:
        raise BadSetting("cluster.enabled: found false, but cluster.join has a token; allowed: true")
    if not settings.bootstrap.vault and settings.bootstrap != Bootstrap():
        raise BadSetting("bootstrap.vault: found nothing; allowed: a URL, because other bootstrap settings are set")
    _check_standby(settings.bootstrap, settings.cluster)
    _check_ports(settings)
    _check_peers(settings.cluster)
    _check_addresses(settings.http)
    return settings


def data_dir_in(path: Path) -> str:
    """Returns `server.data_dir` of a valid settings file, or "" if that is absent or the default."""
    from rewinddb.conf.yaml_file import read_yaml

    name = (read_yaml(path).get("server") or {}).get("data_dir")
    return expand_home(name) if isinstance(name, str) and name != REWINDDB_DIRECTORY else ""


def _check_standby(bootstrap: Bootstrap, cluster: Cluster) -> None:
    if bootstrap.delay_ms and not bootstrap.standby:
        raise BadSetting("bootstrap.standby: found false; allowed: true, because bootstrap.delay_ms is set")
    for name in ("join", "as_new_cluster"):
        if bootstrap.standby and getattr(cluster, name):
            raise BadSetting(f"bootstrap.standby and cluster.{name} are both set; set only one of them")


def _check_peers(cluster: Cluster) -> None:
    if not cluster.peers:
        return
    if not cluster.secret_file:
        raise BadSetting("cluster.secret_file: found nothing; allowed: a file, because cluster.peers is set")
    if len(set(cluster.peers)) != len(cluster.peers) or len(cluster.peers) == 1:
        raise BadSetting(f"cluster.peers: found {', '.join(cluster.peers)}; allowed: two or more distinct server names")
    for name in cluster.peers:
        if not _PEER.fullmatch(name):
            raise BadSetting(f"cluster.peers: found {name!r}; allowed: names such as db1 or db1.example.org:29015")
    if not cluster.port:
        raise BadSetting("cluster.port: found 0; allowed: a fixed port, because cluster.peers is set")


def _check_addresses(http: Http) -> None:
    for host in http.hosts:
        if not _HOST.fullmatch(host):
            raise BadSetting(
                f"http.hosts: found {host!r}; allowed: names such as db.example.org, without https:// and port"
            )
    if not _PATH.fullmatch(http.path):
        raise BadSetting(f"http.path: found {http.path!r}; allowed: a path such as /db, of letters, digits and . _ ~ -")


def is_data_dir(directory: str | Path) -> bool:
    """Whether a directory is a data directory, or one of RethinkDB that has been converted."""
    return exists(Path(directory) / _IDENTITY) or resolve_data_dir(directory) != Path(directory)


def resolve_data_dir(directory: str | Path) -> Path:
    """Returns the directory with RewindDB's files: the given one, unless it has been converted from RethinkDB's."""
    given = Path(directory)
    converted = given / CONVERTED_DIR
    is_converted = any(exists(converted / name) for name in (_IDENTITY, _SET_ASIDE))
    return converted if is_converted and not exists(given / _IDENTITY) else given


def check_data_dir_name(name: str) -> None:
    """Raises BadSetting if `name` begins with `~` and the data are in a directory that is literally called so.

    Earlier versions did not expand `~`. Starting an empty database in the home directory would hide their data.
    """
    data_dir = expand_home(name)
    if data_dir == name or is_data_dir(data_dir):
        return
    before = Path(name).absolute()
    if is_data_dir(before):
        raise BadSetting(
            f"server.data_dir: {name} means {data_dir}, but an earlier version kept the data in {before}.",
            f"Write ./{name} to use them there, or move them: mkdir -p '{Path(data_dir).parent}' && mv '{before}' "
            f"'{data_dir}'",
        )


def _check_ports(settings: Settings) -> None:
    taken: dict[tuple[str, int], str] = {}
    for section in ("driver", "cluster", "http"):
        ports = getattr(settings, section)
        if section != "driver" and not ports.enabled:
            continue
        other = taken.setdefault((ports.address, ports.port), section)
        if ports.port and other != section:
            raise BadSetting(f"{section}.port: found {ports.port}; allowed: a port other than {other}.port")


def _check_tls(section: str, tls: Tls) -> None:
    if bool(tls.certificate_file) != bool(tls.key_file):
        missing = "key_file" if tls.certificate_file else "certificate_file"
        raise BadSetting(
            f"{section}.tls.{missing}: found nothing; allowed: a file, because TLS needs certificate and key"
        )
    if tls.ca_file and not tls.certificate_file:
        raise BadSetting(f"{section}.tls.ca_file: found {tls.ca_file!r}; allowed: only together with certificate_file")
    for name in ("certificate_file", "key_file", "ca_file"):
        file = getattr(tls, name)
        if file and not is_file(Path(file)):
            raise BadSetting(f"{section}.tls.{name}: found {file!r}; allowed: a file that exists")
