"""The settings of a node, and the places where an operator can write them.

Responsible for the table of flags and for finding the value of each: on the command line, else in
a variable `LETO_...`, else in the file that `-config` names, else the default. `option_values`
knows what the values mean.

The file is TOML with the names of the flags. People save such files with a byte order mark, in
UTF-16 or with Windows' line ends, and write `leader_wait` or `Leader-Wait`: Leto accepts all of that.
"""

import codecs
import difflib
import json
import re
import tomllib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, TypeVar

import attrs

from leto.server import Settings
from leto_adapters.certificates import TlsFiles
from leto_adapters.option_values import WrongOption, settings_from, tls_files_from

VARIABLE_PREFIX: Final = "LETO_"
SOURCE_FLAG: Final = "flag"
SOURCE_DEFAULT: Final = "default"

# Kubernetes sets these variables in every pod, for each service whose name begins with "leto".
_KUBERNETES_VARIABLE_PATTERN: Final = re.compile(
    r"\w+_(SERVICE_HOST=|SERVICE_PORT\w*=|PORT_\d+_\w+=|PORT=(tcp|udp|sctp)://)"
)

ParsedT = TypeVar("ParsedT")


@attrs.frozen
class Flag:
    """An option: what it means, and what it is when not given."""

    name: str
    description: str
    default: str = ""
    is_secret: bool = False  # never shown

    @property
    def variable(self) -> str:
        """The environment's name for it."""
        return VARIABLE_PREFIX + self.name.upper().replace("-", "_")


FLAGS: Final = (
    Flag("advertise", "address at which other nodes reach this node"),
    Flag("announce", "address at which clients reach this node, if it differs from -advertise"),
    Flag("config", "file with settings (TOML); flags and LETO_* variables override it"),
    Flag("diskreserve", "disk space that writes must leave free, such as 512mb", "64mb"),
    Flag("http", "address of a web page about the node, and of /metrics for Prometheus"),
    Flag("id", "node id"),
    Flag("join", "join to already exist cluster"),
    Flag("leader-wait", "how long a write waits while there is no leader, at most 4s", "3s"),
    Flag("listen", "server listen address", ":5379"),
    Flag("log-format", "format of log lines: text or json", "text"),
    Flag("log-level", "least important lines to log: debug, info, warning or error", "info"),
    Flag("master-name", "name of the leader for clients of Sentinel", "mymaster"),
    Flag("maxclients", "how many clients may be connected", "10000"),
    Flag(
        "maxmemory",
        "refuse writes when keys and values reach this size; auto: a share of the memory; 0: no limit",
        "auto",
    ),
    Flag(
        "maxmemory-clients",
        "memory for requests and unread replies of all clients: a size, or a share of the memory",
        "25%",
    ),
    Flag("pass-over", "numbers of log entries to skip, because no node can apply them"),
    Flag("protected-mode", "yes: refuse clients of other machines without a password", "no"),
    Flag("raftbind", "raft bus transport bind address", ":15379"),
    Flag("raftdir", "raft data directory", "./"),
    Flag(
        "reads",
        "how reads are answered: linearizable, lease (see RAFT HELP), or local (may be old)",
        "linearizable",
    ),
    Flag(
        "requirepass",
        "password of a new cluster; file:/path reads it from a file, so that ps does not show it",
        is_secret=True,
    ),
    Flag(
        "secret",
        "secret by which the nodes of a cluster recognise each other, or file:/path",
        is_secret=True,
    ),
    Flag("secret-optional", "yes: accept nodes without the secret, while you introduce it", "no"),
    Flag("timeout", "close connections that are idle for this long, such as 5min; 0: never", "0"),
    Flag("tls-auth-clients", "whether clients need a certificate: yes, no or optional", "no"),
    Flag("tls-ca", "certificate of the CA that signs all certificates (PEM)"),
    Flag("tls-cert", "certificate of this node; with -tls-key and -tls-ca, both ports use TLS"),
    Flag("tls-key", "private key of this node"),
    Flag("tls-optional", "yes: accept connections without TLS, while you introduce it", "no"),
    Flag(
        "watchdog",
        "end the process if its event loop has not run for this long; 0: never",
        "2min",
    ),
    Flag(
        "writes", "what a follower does with a write: refuse, moved, readonly or forward", "refuse"
    ),
)

SWITCHES: Final = {
    "show-settings": "print all settings and where each comes from, as a file for -config, and exit",
    "version": "print the version and exit",
}
"""Flags without a value."""

HELP: Final = frozenset({"h", "help"})


# --- where a value comes from --------------------------------------------------------------


@attrs.frozen
class Options:
    """Every flag's value, and where it was said: a variable, the file, `flag` or `default`."""

    values: Mapping[str, str]
    sources: Mapping[str, str]

    def settings(self) -> Settings:
        """What they mean.

        Raises:
            WrongOption: a value makes no sense; the message names the place, unless it is a flag.
        """
        return self._parse_with(settings_from)

    def tls_files(self) -> TlsFiles | None:
        """The files for TLS, if it is on.

        Raises:
            WrongOption: as for `settings`.
        """
        return self._parse_with(tls_files_from)

    def _parse_with(self, meaning: Callable[[Mapping[str, str]], ParsedT]) -> ParsedT:
        try:
            return meaning(self.values)
        except WrongOption as error:
            complaint = str(error)
            source = self.sources.get(complaint.partition(" ")[0].removeprefix("-"), SOURCE_FLAG)
            if source in {SOURCE_FLAG, SOURCE_DEFAULT}:
                raise
            raise WrongOption(f"{source}: {complaint}") from error

    def format_as_toml(self) -> str:
        """All settings as `-config` reads them; what is secret is left out."""
        lines = []
        for flag in FLAGS:
            if flag.name == "config":
                continue
            value = self.values[flag.name]
            source = self.sources[flag.name]
            if flag.is_secret and value:
                lines.append(f"# {flag.name} is set and not shown ({source})")
            else:
                lines.append(f"{f'{flag.name} = {json.dumps(value)}':<32} # {source}")
        return "\n".join(lines)


def read_options(arguments: Sequence[str], environment: Mapping[str, str]) -> Options:
    """Find every flag's value.

    Raises:
        WrongOption: a flag or the file makes no sense.
    """
    given = _parse_arguments(arguments)
    variables = {
        flag.name: environment[flag.variable] for flag in FLAGS if environment.get(flag.variable)
    }
    path = given.get("config") or variables.get("config")
    in_file = read_file(Path(path)) if path else {}
    return Options(
        values={flag.name: flag.default for flag in FLAGS} | in_file | variables | given,
        sources={flag.name: SOURCE_DEFAULT for flag in FLAGS}
        | dict.fromkeys(in_file, str(path))
        | {flag.name: flag.variable for flag in FLAGS if flag.name in variables}
        | dict.fromkeys(given, SOURCE_FLAG),
    )


def unknown_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """The variables `LETO_...` that are not settings, each with a hint for the operator."""
    known = {flag.variable for flag in FLAGS}
    variables = {_normalize_name(flag.name): flag.variable for flag in FLAGS}
    return {
        name: _suggest_name(name[len(VARIABLE_PREFIX) :], variables)
        for name, value in sorted(environment.items())
        if name.upper().startswith(VARIABLE_PREFIX)
        and name not in known
        and not _KUBERNETES_VARIABLE_PATTERN.match(f"{name}={value}")
    }


def parse_flags(arguments: Sequence[str]) -> Mapping[str, str]:
    """Read flags as Go does: `-id x`, `-id=x`, `--id x`, `--id=x`; the last one counts.

    `-h`, `-help` and `-version` come back alone, with an empty value.

    Raises:
        WrongOption: a flag that does not exist, one without its value, or something else.
    """
    return {flag.name: flag.default for flag in FLAGS} | _parse_arguments(arguments)


def _parse_arguments(arguments: Sequence[str]) -> dict[str, str]:
    known = {flag.name for flag in FLAGS}
    given: dict[str, str] = {}
    rest = iter(arguments)
    for argument in rest:
        name, equals, value = argument.removeprefix("-").removeprefix("-").partition("=")
        if not argument.startswith("-") or not name:
            raise WrongOption(
                f"unexpected argument {argument!r}: every flag is written -flag value"
            )
        if name in HELP or name == "version":
            return {name: ""}  # whatever else is wrong
        if name in SWITCHES:
            given[name] = ""
            continue
        if name not in known:
            raise WrongOption(f"there is no flag -{name}: see leto -h")
        following = value if equals else next(rest, None)
        if following is None:
            raise WrongOption(f"flag -{name} needs a value: see leto -h")
        given[name] = following
    return given


def usage() -> str:
    """The part of `leto -h` about flags: the seed's text, with our flags added."""
    lines = ["Usage of leto:"]
    for flag in FLAGS:
        default = f' (default "{flag.default}")' if flag.default else ""
        lines += [f"  -{flag.name} string", f"        {flag.description}{default}"]
    for name, meaning in SWITCHES.items():
        lines += [f"  -{name}", f"        {meaning}"]
    return "\n".join(lines)


# --- the file ------------------------------------------------------------------------------

_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)


def read_file(path: Path) -> dict[str, str]:
    """The flags' values in a file.

    Raises:
        WrongOption: it cannot be read, is not TOML, or names what is not a flag.
    """
    try:
        data = path.read_bytes()
        encoding = next(
            (name for mark, name in _BYTE_ORDER_MARKS if data.startswith(mark)), "utf-8"
        )
        text = data.decode(encoding).replace("\r\n", "\n").replace("\r", "\n")
    except OSError as error:
        raise WrongOption(f"-config {path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise WrongOption(
            f"-config {path}: byte {error.start} is not UTF-8: save the file as UTF-8"
        ) from error
    try:
        return _flag_values_from_toml(tomllib.loads(text), path)
    except tomllib.TOMLDecodeError as error:
        raise WrongOption(f'-config {path}: {error}; a line is written name = "value"') from error
    except ValueError:  # Python reads 4,300 digits
        long = re.search(r"\d{4301}", text)
        line = text.count("\n", 0, long.start() if long else 0) + 1
        raise WrongOption(
            f"-config {path}: a number has too many digits (at line {line})"
        ) from None
    except RecursionError:
        raise WrongOption(f"-config {path}: its values are nested too deeply") from None


def _flag_values_from_toml(entries: Mapping[str, object], path: Path) -> dict[str, str]:
    values: dict[str, str] = {}
    for key, value in entries.items():
        name = _resolve_flag_name(key, path)
        if name in values:
            raise WrongOption(f"-config {path}: {name} is there twice")
        values[name] = _to_flag_value(value, f"-config {path}: {key}")
    return values


def _resolve_flag_name(key: str, path: Path) -> str:
    names = {_normalize_name(flag.name): flag.name for flag in FLAGS if flag.name != "config"}
    name = names.get(_normalize_name(key))
    if name is None:
        raise WrongOption(
            f"-config {path}: there is no setting {key!r}: {_suggest_name(key, names)}"
        )
    return name


def _suggest_name(wrong: str, names: Mapping[str, str]) -> str:
    """Suggest the name that is closest to a wrong one; the keys of `names` are their `_normalize_name`."""
    near = difflib.get_close_matches(_normalize_name(wrong), names, n=1)
    return f"did you mean {names[near[0]]}?" if near else "leto -h names all"


def _normalize_name(name: str) -> str:
    return name.lower().replace("-", "").replace("_", "")


def _to_flag_value(value: object, where: str) -> str:
    """What would stand behind the flag."""
    match value:
        case bool():
            return "yes" if value else "no"
        case str() | int() | float():
            return str(value)
        case list():
            return ",".join(_to_flag_value(each, where) for each in value)
        case dict():
            raise WrongOption(f"{where} is a section, and the file has none: leave out its [line]")
        case _:
            raise WrongOption(f'{where} is not a text: write the value in "quotes"')
