"""Translates the options and `*.conf` files of the `rethinkdb` command into this server's settings.

Scripts, unit files and container images that start RethinkDB can then start RewindDB unchanged. Each option has its
usual effect, or prints a notice that explains why it has none. One that could do harm is rejected.
"""

import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import click
from msgspec import Struct

from rewinddb.cli.bind_options import bound_addresses
from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.conf.settings import RETHINKDB_DIRECTORY, REWINDDB_DIRECTORY, check_data_dir_name, is_data_dir, load
from rewinddb.model.errors import BadSetting
from rewinddb.model.listen_address import ListenAddress
from rewinddb.model.text.digits import parse_digits
from rewinddb.model.text.suggestions import did_you_mean
from rewinddb.model.text.text_files import read_text
from rewinddb.model.tls_signs import TLS_CIPHERS

DEFAULT_PORTS: Final = {"driver": 28015, "cluster": 29015, "http": 8080}
_LISTENERS: Final = tuple(DEFAULT_PORTS)
MIB: Final = 1 << 20
RETHINKDB_ARGUMENTS: Final = "rewinddb.rethinkdb_arguments"
"""The key in click's `meta` of the original arguments, if they were those of the `rethinkdb` command."""


class DataDirPath(PathArgument):
    """The name of a server's data directory."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Fails if expanding `~` would hide existing data."""
        try:
            check_data_dir_name(str(value))
        except BadSetting as error:
            self.fail(str(error), param, ctx)
        return super().convert(value, param, ctx)


@dataclass(slots=True)
class StartupOptions:
    """The result of translating the options.

    Attributes:
        settings: values by dotted path.
        notices: lines to print at startup.
        bound: the values of --bind or its variant, by section.
        other_addresses: those besides the one in `settings`, by section.
        joined: the host names given with --join.
        has_secret: `cluster.secret_file` is set, which joining by host name requires.
    """

    settings: dict[str, Any] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)
    pid_file: str = ""
    is_daemon: bool = False
    user: str = ""
    group: str = ""
    ports: dict[str, int] = field(default_factory=dict)
    port_offset: int = 0
    bound: dict[str, list[str]] = field(default_factory=dict)
    no_default_bind: bool = False
    other_addresses: dict[str, list[ListenAddress]] = field(default_factory=dict)
    joined: list[str] = field(default_factory=list)
    has_secret: bool = False


OptionHandler = Callable[[StartupOptions, str, list[str]], None]  # (result, option name, values)


class RethinkdbOption(Struct, frozen=True):
    """An option of the `rethinkdb` command.

    Attributes:
        metavar: the placeholder for its value; "" for a flag.
        equivalent: what it does in RewindDB, for the manual and for its notice.
    """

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
        startup.bound |= dict.fromkeys(sections, values)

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


def _min_protocol(startup: StartupOptions, name: str, values: list[str]) -> None:
    if values[-1] not in ("TLSv1", "TLSv1.1", "TLSv1.2"):
        raise BadSetting(f"{name}: found {values[-1]!r}; allowed: TLSv1, TLSv1.1 or TLSv1.2, which is always accepted")


def _ciphers(startup: StartupOptions, name: str, values: list[str]) -> None:
    import ssl

    def expand(text: str) -> set[str]:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.set_ciphers(text)
        return {cipher["name"] for cipher in context.get_ciphers()}

    try:
        forbidden = expand(TLS_CIPHERS) - expand(values[-1])
    except ssl.SSLError as error:
        raise BadSetting(f"{name}: {values[-1]!r} selects no cipher") from error
    if forbidden:
        raise BadSetting(
            f"{name} forbids {', '.join(sorted(forbidden))}, but the server always offers {TLS_CIPHERS}.",
            "Allow these ciphers, or leave the option out.",
        )


def _join(startup: StartupOptions, name: str, values: list[str]) -> None:
    if not any(value.startswith("rdb1.") for value in values):
        startup.joined = values
    elif len(set(values)) == 1:
        startup.settings["cluster.join"] = values[0]
    else:
        raise BadSetting(f"{name}: found a token and another value; allowed: one token, or host names only")


def _peers(startup: StartupOptions) -> list[str]:
    """Returns the names of all servers: this one's and those given with --join. Raises BadSetting."""
    own, others = startup.settings.get("cluster.advertise"), startup.joined
    if not startup.has_secret:
        raise BadSetting(
            f"--join: {others[-1]!r} is not a token. Joining a RewindDB cluster needs a token, or a secret that all "
            "servers share.",
            "Pass --secret-file to all servers, or pass --join the token that `rewinddb member invite -c "
            f"{others[-1].partition(':')[0]}` prints. To copy a RethinkDB cluster, start without --join and use "
            "`rewinddb replicate`.",
        )
    if own is None:
        raise BadSetting("--join also needs --canonical-address: the name under which the others join this server.")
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
    RethinkdbOption(
        "--directory", "PATH", "`server.data_dir`. A new one has mode 700, not 755", _setting("server.data_dir"), "-d"
    ),
    RethinkdbOption(
        "--server-name",
        "NAME",
        "`server.name`. It also renames an existing server, and invalid characters become `_`. The default is the "
        "host name, without a random suffix",
        _setting("server.name"),
        "-n",
    ),
    RethinkdbOption("--machine-name", "NAME", "`server.name`; its name in RethinkDB 1", _setting("server.name")),
    RethinkdbOption(
        "--bind",
        "ADDRESS",
        "`driver.address`, `cluster.address` and `http.address`; see [Addresses](#addresses)",
        _bind(*_LISTENERS),
    ),
    RethinkdbOption("--bind-driver", "ADDRESS", "`driver.address`", _bind("driver")),
    RethinkdbOption("--bind-cluster", "ADDRESS", "`cluster.address`", _bind("cluster")),
    RethinkdbOption("--bind-http", "ADDRESS", "`http.address`", _bind("http")),
    RethinkdbOption("--driver-port", "PORT", "`driver.port`", _port("driver")),
    RethinkdbOption("--cluster-port", "PORT", "`cluster.port`", _port("cluster")),
    RethinkdbOption("--http-port", "PORT", "`http.port`", _port("http")),
    RethinkdbOption("--port-offset", "N", "is added to all three ports", _port_offset, "-o"),
    RethinkdbOption(
        "--no-http-admin", "", "`http.enabled: false`, which also disables metrics and health probes", _no_http
    ),
    RethinkdbOption(
        "--cache-size",
        "MB",
        "`storage.cache_bytes`, at least 8 MB. `server_status` shows it, but `server_config` does not",
        _cache,
    ),
    RethinkdbOption(
        "--cores", "N", "`server.readers`: 0 for one core, else `auto`, which does not limit the cores", _cores, "-c"
    ),
    RethinkdbOption(
        "--canonical-address", "HOST[:PORT]", "`cluster.advertise`. Other servers use only the first", _advertise
    ),
    RethinkdbOption(
        "--join",
        "HOST[:PORT]",
        "with `--secret-file` and `--canonical-address`: `cluster.peers`, listing all of them. Otherwise rejected",
        _join,
        "-j",
    ),
    RethinkdbOption("--initial-password", "PASSWORD|auto", "`admin.initial_password`", _password),
    RethinkdbOption("--log-file", "PATH", "`logging.file`; see [The log](#the-log)", _setting("logging.file")),
    RethinkdbOption("--pid-file", "PATH", "the same; a stale file is replaced", _attribute("pid_file")),
    RethinkdbOption(
        "--daemon",
        "",
        "the same, but it returns only when the server is ready, and keeps its working directory and umask",
        _attribute("is_daemon"),
    ),
    RethinkdbOption("--runuser", "USER", "the same, with the user's supplementary groups", _attribute("user")),
    RethinkdbOption("--rungroup", "GROUP", "the same", _attribute("group")),
    *(
        RethinkdbOption(
            f"--{section}-tls-{flag}", "FILE", f"`{section}.tls.{setting}`", _setting(f"{section}.tls.{setting}")
        )
        for section in ("driver", "cluster", "http")
        for flag, setting in (("cert", "certificate_file"), ("key", "key_file"), ("ca", "ca_file"))
        if (section, flag) != ("http", "ca")
    ),
    RethinkdbOption(
        "--tls-min-protocol", "VERSION", "the minimum is always TLS 1.2; a higher one is rejected", _min_protocol
    ),
    RethinkdbOption(
        "--tls-ciphers", "LIST", "those of RethinkDB's default are used; a list that lacks one is rejected", _ciphers
    ),
    RethinkdbOption("--tls-ecdh-curve", "CURVE", "the TLS library's default curves are used", _no_effect),
    RethinkdbOption("--tls-dhparams", "FILE", "no supported cipher needs them", _no_effect),
    RethinkdbOption(
        "--server-tag",
        "TAG",
        "every server has all tables. If queries name a tag, add it in `rethinkdb.server_config`",
        _no_effect,
        "-t",
    ),
    RethinkdbOption("--io-threads", "N", "the storage engine chooses them", _no_effect),
    RethinkdbOption("--direct-io", "", "the storage engine reads through the system's cache", _no_effect),
    RethinkdbOption("--no-direct-io", "", "the storage engine reads through the system's cache", _no_effect),
    RethinkdbOption("--no-update-check", "", "like RethinkDB 2.4.4, RewindDB never checks for updates", _no_effect),
    RethinkdbOption(
        "--no-default-bind",
        "",
        "the same, but a port without any address keeps 127.0.0.1",
        _attribute("no_default_bind"),
    ),
    RethinkdbOption("--client-port", "PORT", "the system chooses it", _no_effect),
    RethinkdbOption("--join-delay", "SECONDS", "a new server votes once it has the data", _no_effect),
    RethinkdbOption(
        "--cluster-reconnect-timeout", "SECONDS", "a lost server remains a member until it is removed", _no_effect
    ),
    RethinkdbOption(
        "--reql-http-proxy", "URL", "`r.http` connects directly, and only with `reql.http_enabled`", _no_effect
    ),
    RethinkdbOption("--web-static-directory", "PATH", "the console is built in", _no_effect),
)
OPTIONS: Final = {option.name: option for option in _TABLE}


def translate_options(
    values: Mapping[str, list[str]], has_secret: bool = False, *, is_rethinkdb: bool = False, has_yaml: bool = False
) -> StartupOptions:
    """Translates option values, keyed by long name; a flag has no values. Raises BadSetting.

    Args:
        is_rethinkdb: the server was started with RethinkDB's command line or configuration file.
        has_yaml: a YAML file decides the address of each port that no option binds.
    """
    startup = StartupOptions(has_secret=has_secret)
    for option in _TABLE:  # in this order, --bind-driver and the like override --bind
        if option.name in values:
            option.handle(startup, option.name, values[option.name])
    for section in _LISTENERS if is_rethinkdb and not has_yaml else startup.bound:
        first, *others = bound_addresses(
            startup.bound.get(section, []), is_rethinkdb=is_rethinkdb, has_default_bind=not startup.no_default_bind
        )
        startup.settings[f"{section}.address"], startup.other_addresses[section] = first.host, others
    for section in _LISTENERS if startup.port_offset else startup.ports:
        port = startup.ports.get(section, DEFAULT_PORTS[section])
        startup.settings[f"{section}.port"] = port + startup.port_offset if port else 0
    if startup.joined:
        startup.settings["cluster.peers"] = _peers(startup)
    return startup


_LINE: Final = re.compile(r"\s*([\w-]+)\s*(?:=\s*(.*?)\s*)?")


def read_conf(path: Path) -> dict[str, list[str]]:
    """Parses a file such as /etc/rethinkdb/instances.d/default.conf. Raises BadSetting naming file and line."""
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
            raise BadSetting(f"{path} line {number}: {line.strip()!r} is not a RethinkDB option. {near}".rstrip())
        if option.metavar and not found[2]:
            raise BadSetting(f"{path} line {number}: {found[1]} has no value")
        options.setdefault(option.name, []).extend([found[2]] if option.metavar else [])
    return options


def is_conf(path: Path) -> bool:
    """Whether a settings file has RethinkDB's `name=value` format rather than YAML."""
    try:
        lines = [line.strip() for line in read_text(path).splitlines()]
    except OSError, BadSetting:
        return False  # the YAML reader reports the error
    first = next(filter(None, (line.partition("#")[0].strip() for line in lines)), "")
    if re.match(r"\w[\w-]*\s*=", first) or f"--{first}" in OPTIONS:
        return True
    return path.suffix == ".conf" and re.fullmatch(r"(\w[\w-]*)?", first) is not None


def format_options_table() -> Iterator[str]:
    """Yields the lines of the table in docs/rethinkdb-options.md."""
    yield "| Option of `rethinkdb` | Equivalent in RewindDB |"
    yield "| --- | --- |"
    for option in _TABLE:
        names = f"{option.short}, {option.name}" if option.short else option.name
        equivalent = f"no effect: {option.equivalent}" if option.handle is _no_effect else option.equivalent
        usage = f"{names} {option.metavar}".rstrip().replace("|", "\\|")
        yield f"| `{usage}` | {equivalent} |"


_CREATE_OPTIONS: Final = frozenset(
    {"--directory", "--server-name", "--machine-name", "--server-tag", "--runuser", "--rungroup", "--log-file"}
)
SERVE_OPTIONS: Final = frozenset({"--bind", "--driver-port", "--cluster-port", "--http-port", "--join"})
"""Options that `rewinddb serve` defines itself, with the same meaning."""


def rethinkdb_options(command: Callable[..., None]) -> Callable[..., None]:
    """Adds the options to a command. They are hidden from its help; docs/rethinkdb-options.md lists them."""
    for option in reversed(_TABLE):
        if option.name not in SERVE_OPTIONS:
            names = [name for name in (option.short, option.name) if name]
            kind: dict[str, Any] = {"multiple": True} if option.metavar else {"is_flag": True}
            if option.metavar in ("PATH", "FILE"):
                kind["type"] = DataDirPath() if option.name == "--directory" else PathArgument()
            command = click.option(*names, _parameter(option), hidden=True, **kind)(command)
    return command


def pop_options(flags: dict[str, Any]) -> dict[str, list[str]]:
    """Removes the options of `rethinkdb_options` from `flags` and returns those that were given."""
    given = {option.name: flags.pop(_parameter(option), None) for option in _TABLE}
    return {name: list(value) if value.__class__ is tuple else [] for name, value in given.items() if value}


def _parameter(option: RethinkdbOption) -> str:
    return f"rethinkdb_{option.name.strip('-').replace('-', '_')}"


def translate_command_line(program: str, args: list[str]) -> list[str]:
    """Converts the arguments of a `rethinkdb` command line, and returns those of `rewinddb` unchanged.

    `program` is the name under which this process was started. `rethinkdb --bind all` runs a server in RethinkDB's
    default data directory; if that holds RethinkDB's files, the server converts them.
    """
    if args[:1] == ["rethinkdb"]:
        args = args[1:]
    elif program != "rethinkdb":
        return args
    if args[:1] == ["-v"]:
        return ["--version"]
    if args[:1] == ["help"]:
        return [*args[1:], "--help"]
    has_subcommand = bool(args) and (not args[0].startswith("-") or args[0] in ("-h", "--help", "--version"))
    if not has_subcommand:
        args = ["serve", *args]
    names = {word.partition("=")[0] if word.startswith("--") else word[:2] for word in args}
    names_directory = names & {"-d", "--directory", "--data-dir", "--config", "--config-file"}
    if args[0] not in ("serve", "create") or names_directory:
        return args
    has_existing_data = not has_subcommand and _has_data(RETHINKDB_DIRECTORY)
    return [*args, "--directory", RETHINKDB_DIRECTORY if has_existing_data else default_directory()]


def _has_data(name: str) -> bool:
    """Raises click's own error, because the command line is translated before any subcommand handles errors."""
    try:
        return is_data_dir(name)
    except OSError as error:
        raise click.ClickException(
            f"Cannot use the data directory {Path(name).absolute()}: {error.strerror}. "
            "It must be a directory that this user can read and write."
        ) from error


def default_directory() -> str:
    """The data directory of a RethinkDB command line or `.conf` file that names none.

    It is RethinkDB's, unless there are data in RewindDB's own, which an earlier version used for most of these forms.
    """
    if not _has_data(REWINDDB_DIRECTORY):
        return RETHINKDB_DIRECTORY
    click.echo(
        f"Using the existing data in ./{REWINDDB_DIRECTORY}, not ./{RETHINKDB_DIRECTORY}. Choose with --directory.",
        err=True,
    )
    return REWINDDB_DIRECTORY


@click.command(cls=SectionedCommand)
@click.option("--config-file", type=PathArgument(path_type=Path), hidden=True)
@rethinkdb_options
def create(config_file: Path | None, **flags: Any) -> None:
    """Create a data directory without starting a server."""
    from rewinddb.app.launch import Launch
    from rewinddb.server.cluster.join import server_name
    from rewinddb.server.host.data_directory import DataDirectory

    options = pop_options(flags)
    if "--initial-password" in options:
        raise BadSetting("`create` cannot store a password.", "Give --initial-password to `rewinddb serve`.")
    if config_file is not None:
        options = read_conf(config_file) | options
        options["--directory"] = options.get("--directory") or [default_directory()]
    if "--initial-password" in options:
        click.echo(f"`create` stores no password: start the server with {config_file} too.", err=True)
    startup = translate_options({name: values for name, values in options.items() if name in _CREATE_OPTIONS})
    settings, launch = load(None, startup.settings), Launch(user=startup.user, group=startup.group)
    launch.switch_user(settings)
    location, path = launch.locate(settings), Path(settings.server.data_dir).absolute()
    if location.has_data:
        raise BadSetting(f"{path} is already a data directory.")
    with closing(DataDirectory(path, launch.own_files(settings))) as directory:
        if settings.server.name:
            directory.rename_server(server_name(settings))
    for line in (*startup.notices, *(f"Warning: {warning}" for warning in location.warnings)):
        click.echo(line, err=True)
    click.echo(f"Created directory {path}")


@click.command(cls=SectionedCommand, context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
def proxy() -> None:
    """Explain what replaces RethinkDB's proxy mode."""
    raise BadSetting(
        "Every member of a RewindDB cluster serves all queries, so there are no proxy nodes.",
        "To forward queries to a RethinkDB cluster, set driver.upstream.servers (docs/proxy-mode.md).",
    )


@click.command(cls=SectionedCommand, context_settings={"ignore_unknown_options": True, "allow_extra_args": True})
def admin() -> None:
    """Explain what replaces RethinkDB's former admin command."""
    raise BadSetting(
        "RethinkDB has had no `admin` command since version 2.0, and neither has RewindDB.",
        "Use the console, the system tables of the database `rethinkdb`, or `rewinddb status`, `member` and `vault`.",
    )


@click.command(context_settings={"ignore_unknown_options": True}, add_help_option=False)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def repl(arguments: tuple[str, ...]) -> None:
    """Run the Python driver's interpreter, as RethinkDB does."""
    os.execv(sys.executable, [sys.executable, "-m", "rethinkdb", "repl", *arguments])
