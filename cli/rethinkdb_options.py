"""The options of the command `rethinkdb`, and its files `*.conf`, as settings of this server.

Scripts, unit files and container images that start RethinkDB start RewindDB with the same options. One rule: this table
has them all. An option does what it did there, or a line says why it has no effect; one that could do harm is refused.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import click

from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.conf.settings import check_data_dir_name, is_data_dir
from rewinddb.model.digits import parse_digits
from rewinddb.model.errors import BadSetting
from rewinddb.model.suggestions import did_you_mean
from rewinddb.model.text_files import read_text
from rewinddb.model.user_paths import expand_home

DEFAULT_PORTS: Final = {"driver": 28015, "cluster": 29015, "http": 8080}
_LISTENERS: Final = tuple(DEFAULT_PORTS)
MIB: Final = 1 << 20
RETHINKDB_DIRECTORY: Final = "rethinkdb_data"
REWINDDB_DIRECTORY: Final = "rewinddb_data"


class DataDirPath(PathArgument):
    """The name of a server's data directory."""

    def expand(self, name: str) -> str:
        """Raises BadSetting if expanding `~` would hide existing data."""
        check_data_dir_name(name)
        return expand_home(name)


@dataclass(slots=True)
class StartupOptions:
    """How a server is to be started. settings: values by their dotted paths. notices: lines for whoever starts it.
    joined: the servers that it is to join. has_secret: whether it can, as `cluster.secret_file` is given."""

    settings: dict[str, Any] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)
    pid_file: str = ""
    is_daemon: bool = False
    user: str = ""
    group: str = ""
    ports: dict[str, int] = field(default_factory=dict)
    port_offset: int = 0
    joined: list[str] = field(default_factory=list)
    has_secret: bool = False


OptionHandler = Callable[[StartupOptions, str, list[str]], None]  # (what is made, the option's name, its values)


@dataclass(frozen=True, slots=True)
class RethinkdbOption:
    """metavar: of its value, "" for a switch. here: what it is in RewindDB, for the docs and for its notice."""

    name: str
    metavar: str
    equivalent: str
    handle: OptionHandler
    short: str = ""


def _setting(path: str) -> OptionHandler:
    def handle(startup: StartupOptions, name: str, values: list[str]) -> None:
        startup.settings[path] = values[-1]

    return handle


def _no_effect(startup: StartupOptions, name: str, values: list[str]) -> None:
    startup.notices.append(f"{name} has no effect: {OPTIONS[name].equivalent}.")


def _parse_number(name: str, text: str, low: int = 0) -> int:
    number = parse_digits(text) if text.isascii() else None
    if number is None or number < low:
        raise BadSetting(f"{name}: found {text!r}; allowed: a whole number from {low} on")
    return number


def _port(section: str) -> OptionHandler:
    def handle(startup: StartupOptions, name: str, values: list[str]) -> None:
        startup.ports[section] = _parse_number(name, values[-1])

    return handle


def _port_offset(startup: StartupOptions, name: str, values: list[str]) -> None:
    startup.port_offset = _parse_number(name, values[-1])


def _bind(*sections: str) -> OptionHandler:
    def handle(startup: StartupOptions, name: str, values: list[str]) -> None:
        others = [value for value in dict.fromkeys(values) if value not in ("127.0.0.1", "localhost", "::1")]
        address = "0.0.0.0" if "all" in values else others[0] if others else "127.0.0.1"
        if "all" not in values and len(others) > 1:
            raise BadSetting(
                f"{name} names {' and '.join(others)}; a port of RewindDB listens on one address, or on all.",
                f"Use {name} all behind a firewall, or one of them.",
            )
        for section in sections:
            startup.settings[f"{section}.address"] = address

    return handle


def _cache(startup: StartupOptions, name: str, values: list[str]) -> None:
    if values[-1] != "auto":
        startup.settings["storage.cache_bytes"] = max(8 * MIB, _parse_number(name, values[-1]) * MIB)


def _cores(startup: StartupOptions, name: str, values: list[str]) -> None:
    startup.settings["server.readers"] = 0 if _parse_number(name, values[-1], 1) == 1 else "auto"


def _no_http(startup: StartupOptions, name: str, values: list[str]) -> None:
    startup.settings["http.enabled"] = False


def _password(startup: StartupOptions, name: str, values: list[str]) -> None:
    password = values[-1]
    if password == "auto":
        import secrets

        password = secrets.token_urlsafe(18)
        startup.notices.append(f"Generated random admin password: {password}")
    startup.settings["admin.initial_password"] = password


def _join(startup: StartupOptions, name: str, values: list[str]) -> None:
    if not any(value.startswith("rdb1.") for value in values):
        startup.joined = values
    elif len(set(values)) == 1:
        startup.settings["cluster.join"] = values[0]
    else:
        raise BadSetting(f"{name}: found a token beside another value; allowed: one token, or host names only")


def _peers(startup: StartupOptions) -> list[str]:
    """The names of all servers, from those that each one joined. Raises BadSetting."""
    own, others = startup.settings.get("cluster.advertise"), startup.joined
    if not startup.has_secret:
        raise BadSetting(
            f"--join: {others[-1]!r} is no token, and a server joins a cluster of RewindDB with one, or with a secret "
            "that all servers know.",
            "Give --secret-file to all servers, or to --join what `rewinddb member invite -c "
            f"{others[-1].partition(':')[0]}` prints. To copy a cluster of RethinkDB, start without --join and use "
            "`rewinddb follow`.",
        )
    if own is None:
        raise BadSetting("--join needs --canonical-address beside it: the name of this server, as the others join it.")
    port = startup.settings.get("cluster.port", DEFAULT_PORTS["cluster"])
    unique: dict[str, str] = {}
    for name in (own, *others):
        unique.setdefault(name.removesuffix(f":{port}"), name)
    return list(unique.values())


def _advertise(startup: StartupOptions, name: str, values: list[str]) -> None:
    startup.settings["cluster.advertise"] = values[0]
    if len(values) > 1:
        startup.settings["cluster.aliases"] = values[1:]
        startup.notices.append(f"{name}: other servers connect to {values[0]} only.")


def _attribute(name: str) -> OptionHandler:
    def handle(startup: StartupOptions, _: str, values: list[str]) -> None:
        setattr(startup, name, values[-1] if values else True)

    return handle


_TABLE: Final = (
    RethinkdbOption("--directory", "PATH", "`server.data_dir`", _setting("server.data_dir"), "-d"),
    RethinkdbOption("--server-name", "NAME", "`server.name`", _setting("server.name"), "-n"),
    RethinkdbOption("--machine-name", "NAME", "`server.name`; RethinkDB 1 called it so", _setting("server.name")),
    RethinkdbOption(
        "--bind",
        "ADDRESS",
        "`driver.address`, `cluster.address` and `http.address`; 127.0.0.1 only if it is the one named",
        _bind(*_LISTENERS),
    ),
    RethinkdbOption("--bind-driver", "ADDRESS", "`driver.address`", _bind("driver")),
    RethinkdbOption("--bind-cluster", "ADDRESS", "`cluster.address`", _bind("cluster")),
    RethinkdbOption("--bind-http", "ADDRESS", "`http.address`", _bind("http")),
    RethinkdbOption("--driver-port", "PORT", "`driver.port`", _port("driver")),
    RethinkdbOption("--cluster-port", "PORT", "`cluster.port`", _port("cluster")),
    RethinkdbOption("--http-port", "PORT", "`http.port`", _port("http")),
    RethinkdbOption("--port-offset", "N", "is added to all three ports", _port_offset, "-o"),
    RethinkdbOption("--no-http-admin", "", "`http.enabled: false`", _no_http),
    RethinkdbOption("--cache-size", "MB", "`storage.cache_bytes`", _cache),
    RethinkdbOption("--cores", "N", "`server.readers`: 0 for one core, else `auto`", _cores, "-c"),
    RethinkdbOption("--canonical-address", "HOST[:PORT]", "`cluster.advertise`", _advertise),
    RethinkdbOption(
        "--join",
        "HOST[:PORT]",
        "with `--secret-file` and `--canonical-address`: `cluster.peers`, which has all of them. Else refused",
        _join,
        "-j",
    ),
    RethinkdbOption("--initial-password", "PASSWORD|auto", "`admin.initial_password`", _password),
    RethinkdbOption("--log-file", "PATH", "`logging.file`", _setting("logging.file")),
    RethinkdbOption("--pid-file", "PATH", "the same", _attribute("pid_file")),
    RethinkdbOption("--daemon", "", "the same", _attribute("is_daemon")),
    RethinkdbOption("--runuser", "USER", "the same", _attribute("user")),
    RethinkdbOption("--rungroup", "GROUP", "the same", _attribute("group")),
    *(
        RethinkdbOption(
            f"--{section}-tls-{flag}", "FILE", f"`{section}.tls.{setting}`", _setting(f"{section}.tls.{setting}")
        )
        for section in ("driver", "cluster", "http")
        for flag, setting in (("cert", "certificate_file"), ("key", "key_file"), ("ca", "ca_file"))
        if (section, flag) != ("http", "ca")
    ),
    RethinkdbOption("--tls-min-protocol", "VERSION", "TLS 1.2 is the oldest that is spoken", _no_effect),
    RethinkdbOption("--tls-ciphers", "LIST", "the ciphers are those of the TLS library's defaults", _no_effect),
    RethinkdbOption("--tls-ecdh-curve", "CURVE", "the curves are those of the TLS library's defaults", _no_effect),
    RethinkdbOption("--tls-dhparams", "FILE", "no cipher that is spoken needs them", _no_effect),
    RethinkdbOption("--server-tag", "TAG", "every server has all tables, so tags place nothing", _no_effect, "-t"),
    RethinkdbOption("--io-threads", "N", "the storage engine chooses them", _no_effect),
    RethinkdbOption("--direct-io", "", "the storage engine reads through the system's cache", _no_effect),
    RethinkdbOption("--no-direct-io", "", "the storage engine reads through the system's cache", _no_effect),
    RethinkdbOption("--no-update-check", "", "RewindDB never asks for updates", _no_effect),
    RethinkdbOption("--no-default-bind", "", "a port listens on one address, or on all", _no_effect),
    RethinkdbOption("--client-port", "PORT", "the system chooses it", _no_effect),
    RethinkdbOption("--join-delay", "SECONDS", "a new server takes its place once it has the data", _no_effect),
    RethinkdbOption(
        "--cluster-reconnect-timeout", "SECONDS", "servers are waited for until they are removed", _no_effect
    ),
    RethinkdbOption("--reql-http-proxy", "URL", "`r.http` connects directly", _no_effect),
    RethinkdbOption("--web-static-directory", "PATH", "the console is part of the program", _no_effect),
)
OPTIONS: Final = {option.name: option for option in _TABLE}


def translate_options(values: Mapping[str, list[str]], has_secret: bool = False) -> StartupOptions:
    """What options mean, by their long names; a switch has no values. has_secret: see `StartupOptions`. Raises BadSetting."""
    startup = StartupOptions(has_secret=has_secret)
    for option in _TABLE:  # --bind comes before those of single ports
        if option.name in values:
            option.handle(startup, option.name, values[option.name])
    for section in _LISTENERS if startup.port_offset else startup.ports:
        port = startup.ports.get(section, DEFAULT_PORTS[section])
        startup.settings[f"{section}.port"] = port + startup.port_offset if port else 0
    if startup.joined:
        startup.settings["cluster.peers"] = _peers(startup)
    return startup


_LINE: Final = re.compile(r"\s*([\w-]+)\s*(?:=\s*(.*?)\s*)?")


def read_conf(path: Path) -> dict[str, list[str]]:
    """The options in a file such as /etc/rethinkdb/instances.d/default.conf. Raises BadSetting naming file and line."""
    try:
        lines = read_text(path).splitlines()
    except OSError as error:
        raise BadSetting(f"Cannot read the settings file {path}: {error.strerror}.") from error
    options: dict[str, list[str]] = {}
    for number, text in enumerate(lines, 1):
        line = text.partition("#")[0]
        if not line.strip():
            continue
        found = _LINE.fullmatch(line)
        option = OPTIONS.get(f"--{found[1]}") if found else None
        if found is None or option is None:
            near = did_you_mean(found[1], [name.removeprefix("--") for name in OPTIONS]) if found else ""
            raise BadSetting(f"{path} line {number}: {line.strip()!r} is no option of RethinkDB. {near}".rstrip())
        if option.metavar and not found[2]:
            raise BadSetting(f"{path} line {number}: {found[1]} has no value")
        options.setdefault(option.name, []).extend([found[2]] if option.metavar else [])
    return options


def is_conf(path: Path) -> bool:
    """Whether a file of settings has RethinkDB's form, `name=value`, and not YAML's."""
    try:
        lines = [line.strip() for line in read_text(path).splitlines()]
    except (OSError, BadSetting):
        return False  # the YAML reader reports the error
    first = next(filter(None, (line.partition("#")[0].strip() for line in lines)), "")
    if re.match(r"\w[\w-]*\s*=", first) or f"--{first}" in OPTIONS:
        return True
    return path.suffix == ".conf" and re.fullmatch(r"(\w[\w-]*)?", first) is not None


def format_options_table() -> Iterator[str]:
    """The lines of the table in docs/from-rethinkdb.md."""
    yield "| option of `rethinkdb` | here |"
    yield "| --- | --- |"
    for option in _TABLE:
        names = f"{option.short}, {option.name}" if option.short else option.name
        equivalent = f"no effect: {option.equivalent}" if option.handle is _no_effect else option.equivalent
        yield f"| `{names}{f' {option.metavar}' if option.metavar else ''}` | {equivalent} |".replace(
            "|auto`", "\\|auto`"
        )


SERVE_OPTIONS: Final = frozenset({"--bind", "--driver-port", "--cluster-port", "--http-port", "--join"})
"""Those that `rewinddb serve` has as flags of its own, with the same meaning."""


def rethinkdb_options(command: Callable[..., None]) -> Callable[..., None]:
    """Adds the options to a command, without a line in its help page: docs/from-rethinkdb.md has them."""
    for option in reversed(_TABLE):
        if option.name not in SERVE_OPTIONS:
            names = [name for name in (option.short, option.name) if name]
            kind: dict[str, Any] = {"multiple": True} if option.metavar else {"is_flag": True}
            if option.metavar in ("PATH", "FILE"):
                kind["type"] = DataDirPath() if option.name == "--directory" else PathArgument()
            command = click.option(*names, _parameter(option), hidden=True, **kind)(command)
    return command


def pop_options(flags: dict[str, Any]) -> dict[str, list[str]]:
    """Takes what `rethinkdb_options` added out of a command's arguments; -> the options that were given."""
    given = {option.name: flags.pop(_parameter(option), None) for option in _TABLE}
    return {name: list(value) if value.__class__ is tuple else [] for name, value in given.items() if value}


def _parameter(option: RethinkdbOption) -> str:
    return f"rethinkdb_{option.name.strip('-').replace('-', '_')}"


def translate_command_line(program: str, words: list[str]) -> list[str]:
    """The words of a command line for `rewinddb`, also if they were meant for `rethinkdb`.

    program: as what this one was started. So `rethinkdb --bind all` runs a server, in the folder where RethinkDB has
    its data: if they are there, the server says how to bring them over.
    """
    if words[:1] == ["rethinkdb"]:
        words = words[1:]
    elif program != "rethinkdb":
        return words
    has_subcommand = bool(words) and (not words[0].startswith("-") or words[0] in ("-h", "--help", "-v", "--version"))
    if not has_subcommand:
        words = ["serve", *words]
    names = {word.partition("=")[0] if word.startswith("--") else word[:2] for word in words}
    names_directory = names & {"-d", "--directory", "--data-dir", "--config", "--config-file"}
    if words[0] not in ("serve", "create") or names_directory:
        return words
    is_settled = not has_subcommand and is_data_dir(RETHINKDB_DIRECTORY)
    return [*words, "--directory", RETHINKDB_DIRECTORY if is_settled else default_directory()]


def default_directory() -> str:
    """The data directory of a RethinkDB command line or `.conf` file that names none.

    It is RethinkDB's, unless there are data in RewindDB's own, which an earlier version used for most of these forms.
    """
    if not is_data_dir(REWINDDB_DIRECTORY):
        return RETHINKDB_DIRECTORY
    click.echo(
        f"Using the existing data in ./{REWINDDB_DIRECTORY}, not ./{RETHINKDB_DIRECTORY}. Choose with --directory.",
        err=True,
    )
    return REWINDDB_DIRECTORY


@click.command(cls=SectionedCommand)
@rethinkdb_options
def create(**flags: Any) -> None:
    """Make a data folder, and start no server."""
    from rewinddb.server.host.data_directory import DataDirectory

    settings = translate_options(pop_options(flags)).settings
    if "admin.initial_password" in settings:
        raise BadSetting("create has no data to keep a password in.", "Give --initial-password to `rewinddb serve`.")
    folder = DataDirectory(Path(settings.get("server.data_dir", REWINDDB_DIRECTORY)))
    is_new, path = folder.is_new, folder.path
    folder.close()
    if not is_new:
        raise BadSetting(f"{path} is a data folder already.")
    click.echo(f"Created directory {path}")


@click.command(cls=SectionedCommand, context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
def proxy() -> None:
    """Say what stands in the place of RethinkDB's proxies."""
    raise BadSetting(
        "Each member of a cluster of RewindDB answers all queries, so there are no proxies.",
        "To pass drivers on to a RethinkDB cluster, set driver.upstream.servers (docs/in-front-of-rethinkdb.md).",
    )


@click.command(cls=SectionedCommand, context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
def admin() -> None:
    """Say what stands in the place of RethinkDB's old admin command."""
    raise BadSetting(
        "RethinkDB has had no `admin` command since version 2.0, and neither has RewindDB.",
        "Use the console, the system tables of the database `rethinkdb`, or `rewinddb status`, `member` and `vault`.",
    )
