"""The node's settings in Redis's words, as CONFIG tells and changes them.

Responsible for those parameters of Redis's that have a meaning here, since clients and tools
choose by them what to do. What an operator decides about a node stands in its flags, so most
parameters can be set to what they are, and to nothing else; but `notify-keyspace-events` and what
is `RuntimeConfig` to anything. What tunes how Redis keeps and replicates its values is taken and
told again, so that programs that set it go on, and changes nothing. For whom and for how long a
change holds is `config_command`'s business.
"""

from typing import Final

import attrs

from leto.kv import DATABASE_COUNT, errors
from leto.kv.events import ALL_EVENT_CLASSES, SPECIAL_EVENT_CLASSES, parse_event_classes
from leto.kv.generic.glob import filter_by_glob
from leto.resp import ErrorReply, MapReply, Reply, Request, parse_integer
from leto.server.admin.status import ServerStatus
from leto.server.world import KeepAlive

_KEYSPACE_EVENTS: Final = b"notify-keyspace-events"
_MAXMEMORY: Final = b"maxmemory"
_AUTO: Final = b"auto"  # the nodes derive the limit from their memory
_MIN_REPLICAS: Final = b"min-replicas-to-write"
_REPLICATION_SIZE_PARAMETERS: Final = frozenset({b"repl-backlog-size"})
_YES_OR_NO: Final = frozenset({b"yes", b"no"})
_ALWAYS_DURABLE_REASON: Final = "each write is on the disks of a majority before it is answered"
_IMMUTABLE_REASONS: Final = {
    b"appendfsync": _ALWAYS_DURABLE_REASON,
    b"appendonly": _ALWAYS_DURABLE_REASON,
    b"maxmemory-policy": "nothing is evicted here: at maxmemory writes are refused",
    b"replicaof": "nodes follow their leader: RAFT TRANSFER chooses another one",
    b"save": f"{_ALWAYS_DURABLE_REASON}, and snapshots are taken as the log grows",
    b"slaveof": "nodes follow their leader: RAFT TRANSFER chooses another one",
}
"""Why some cannot be changed."""

_INVALID_EVENT_CLASS: Final = (
    f"Invalid event class character. Use 'A{ALL_EVENT_CLASSES}{SPECIAL_EVENT_CLASSES}'."
)
_NOT_AN_INTEGER: Final = "argument couldn't be parsed into an integer"
_HIDDEN: Final = b"(hidden)"  # only its hash is known


@attrs.frozen
class _NumericParameter:
    """An adjustable parameter: the field of `RuntimeConfig`, and the range that Redis has."""

    field: str
    minimum: int
    maximum: int
    is_size: bool = False  # 100mb may be said


_SIZE_UNITS: Final = {
    b"": 1,
    b"b": 1,
    **{letter + b"b": 1 << 10 * power for power, letter in enumerate((b"k", b"m", b"g"), 1)},
    **{letter: 1000**power for power, letter in enumerate((b"k", b"m", b"g"), 1)},
}
_NUMERIC_PARAMETERS: Final = {
    b"latency-monitor-threshold": _NumericParameter("latency_ms", 0, (1 << 63) - 1),
    b"maxclients": _NumericParameter("clients_max", 1, (1 << 32) - 1),
    b"maxmemory": _NumericParameter("memory_max_bytes", 0, (1 << 64) - 1, is_size=True),
    b"maxmemory-clients": _NumericParameter(
        "client_memory_max_bytes", 0, (1 << 63) - 1, is_size=True
    ),
    b"slowlog-log-slower-than": _NumericParameter("slow_us", -1, (1 << 63) - 1),
    b"slowlog-max-len": _NumericParameter("slow_commands_max", 0, (1 << 63) - 1),
    b"tcp-keepalive": _NumericParameter("keepalive_s", 0, (1 << 31) - 1),
    b"timeout": _NumericParameter("idle_client_s", 0, (1 << 31) - 1),
    b"tracking-table-max-keys": _NumericParameter("tracked_keys_max", 0, (1 << 63) - 1),
}

# With Redis 7.2's defaults.
TUNING_DEFAULTS: Final = {
    b"active-expire-effort": b"1",
    b"busy-reply-threshold": b"5000",
    b"hash-max-listpack-entries": b"128",
    b"hash-max-listpack-value": b"64",
    b"hll-sparse-max-bytes": b"3000",
    b"hz": b"10",
    b"maxmemory-samples": b"5",
    # Leto has no such replicas: each write is on a majority before it is answered.
    b"min-replicas-max-lag": b"10",
    b"min-replicas-to-write": b"0",
    b"repl-backlog-size": b"1048576",
    b"repl-backlog-ttl": b"3600",
    b"repl-disable-tcp-nodelay": b"no",
    b"repl-diskless-sync": b"yes",
    b"repl-diskless-sync-delay": b"5",
    b"repl-ping-replica-period": b"10",
    b"repl-timeout": b"60",
    b"list-compress-depth": b"0",
    b"list-max-listpack-size": b"-2",
    b"set-max-intset-entries": b"512",
    b"set-max-listpack-entries": b"128",
    b"set-max-listpack-value": b"64",
    b"stream-node-max-bytes": b"4096",
    b"stream-node-max-entries": b"100",
    b"zset-max-listpack-entries": b"128",
    b"zset-max-listpack-value": b"64",
}


@attrs.frozen(kw_only=True)
class ConfigChanges:
    """The valid changes of one CONFIG SET."""

    keyspace_events: str | None = None  # classes of keyspace events
    numeric_values: dict[str, int] = attrs.field(
        factory=dict[str, int]
    )  # by the fields of `RuntimeConfig`
    derives_memory_max: bool = False  # the limit is to follow from the machine's memory
    tuning: dict[bytes, bytes] = attrs.field(factory=dict[bytes, bytes])
    cluster_wide: dict[bytes, bytes] = attrs.field(
        factory=dict[bytes, bytes]
    )  # those for all nodes

    @property
    def must_persist(self) -> bool:
        """Whether the log has to keep the changes. Parameters that only tune Redis need not survive a restart."""
        return not {_KEYSPACE_EVENTS, _MAXMEMORY}.isdisjoint(self.cluster_wide)

    def apply(self, status: ServerStatus) -> None:
        """Use the new values at this node."""
        runtime_config = status.runtime_config
        if self.keyspace_events is not None:
            runtime_config.keyspace_events = self.keyspace_events
        if (
            self.numeric_values.get("keepalive_s", runtime_config.keepalive_s)
            != runtime_config.keepalive_s
        ):
            status.turn.emit(KeepAlive(self.numeric_values["keepalive_s"]))
        if "memory_max_bytes" in self.numeric_values:
            runtime_config.derives_memory_max = self.derives_memory_max
        for field, number in self.numeric_values.items():
            setattr(runtime_config, field, number)
        runtime_config.tuning.update(self.tuning)
        status.clients.schedule_idle_check()
        status.on_config_change()


def config_get(status: ServerStatus, patterns: Request) -> Reply:
    """Answer CONFIG GET: each parameter once, with its name as the client has written it."""
    parameters, names = _current_parameters(status), dict[bytes, bytes]()
    for pattern in patterns:
        for name in filter_by_glob(pattern.lower(), parameters):
            names.setdefault(name, pattern if pattern.lower() == name else name)
    return MapReply.of({shown: parameters[name] for name, shown in names.items()})


def parse_config_changes(status: ServerStatus, words: Request) -> ConfigChanges | ErrorReply:
    """Check the parameters and values of CONFIG SET; return the changes, or why one value is not possible."""
    if len(words) % 2:
        return errors.SYNTAX
    parameters, changes, seen = _current_parameters(status), ConfigChanges(), dict[bytes, None]()
    for parameter, value in zip(words[::2], words[1::2], strict=True):
        name, shown = parameter.lower(), parameter.decode("utf-8", "surrogateescape")
        if name not in parameters:
            return ErrorReply(
                f"ERR Unknown option or number of arguments for CONFIG SET - '{shown}'"
            )
        if name in seen:
            return _config_set_error(shown, "duplicate parameter")
        seen[name] = None
        newer = _canonical_name(name)
        if name == _KEYSPACE_EVENTS:
            events = parse_event_classes(value.decode("latin-1"))
            if events is None:
                return _config_set_error(shown, _INVALID_EVENT_CLASS)
            changes = attrs.evolve(changes, keyspace_events=events)
        elif name == _MAXMEMORY and value.lower() == _AUTO:
            changes = attrs.evolve(changes, derives_memory_max=True)
            changes.numeric_values["memory_max_bytes"] = (
                0  # until `memory_room` measures, within a second
            )
        elif name in _NUMERIC_PARAMETERS:
            number = _parse_numeric_value(name, value, status.settings.limits.clients_possible)
            if isinstance(number, str):
                return _config_set_error(shown, number)
            changes.numeric_values[_NUMERIC_PARAMETERS[name].field] = number
        elif newer in TUNING_DEFAULTS:
            if rejection := _check_tuning_value(status, newer, value):
                return _config_set_error(shown, rejection)
            changes.tuning[newer] = value
        elif value.lower() != parameters[name]:
            return _config_set_error(
                shown,
                _IMMUTABLE_REASONS.get(name, "can't set immutable config: the node's flags decide"),
            )
        if name in {_KEYSPACE_EVENTS, _MAXMEMORY} or newer in TUNING_DEFAULTS:
            changes.cluster_wide[newer] = value
    return changes


def _check_tuning_value(status: ServerStatus, name: bytes, value: bytes) -> str:
    """Why a parameter that only tunes Redis cannot have this value; empty if it can."""
    if TUNING_DEFAULTS[name] in _YES_OR_NO:
        return "" if value.lower() in _YES_OR_NO else "argument must be 'yes' or 'no'"
    number = (
        parse_integer(value.lower().rstrip(b"kmgb"))
        if name in _REPLICATION_SIZE_PARAMETERS
        else parse_integer(value)
    )
    if number is None:
        return _NOT_AN_INTEGER
    if name == _MIN_REPLICAS:
        raft = status.raft
        has = len(raft.configuration.voters) // 2 if raft is not None else 0
        if number > has:
            return f"each write is on a majority, so on {has} other nodes, and waits for no more"
    return ""


def _parse_numeric_value(name: bytes, value: bytes, clients_possible: int) -> int | str:
    """The value of an adjustable parameter, or why the value is not possible."""
    kind, unit = _NUMERIC_PARAMETERS[name], 1
    if kind.is_size:
        digits = value.rstrip(b"bBkKmMgG")
        unit, value = _SIZE_UNITS.get(value[len(digits) :].lower(), 0), digits
    number = parse_integer(value)
    if number is None or not unit:
        if kind.is_size:
            return "argument must be a memory value"
        return _NOT_AN_INTEGER
    number *= unit
    if not kind.minimum <= number <= kind.maximum:
        return f"argument must be between {kind.minimum} and {kind.maximum} inclusive"
    if name == b"maxclients" and number > clients_possible:
        return (
            "The operating system is not able to handle the specified number of clients,"
            f" try with {clients_possible}"
        )
    return number


def _canonical_name(name: bytes) -> bytes:
    """Today's name of a parameter in Redis."""
    if name == b"lua-time-limit":
        return b"busy-reply-threshold"
    return name.replace(b"ziplist", b"listpack").replace(b"slave", b"replica")


def _config_set_error(parameter: str, reason: str) -> ErrorReply:
    return ErrorReply(
        f"ERR CONFIG SET failed (possibly related to argument '{parameter}') - {reason}"
    )


def _current_parameters(status: ServerStatus) -> dict[bytes, bytes]:
    """All parameters with their values, by name."""
    settings, runtime_config, consensus = (
        status.settings,
        status.runtime_config,
        status.cluster_view,
    )
    follows = consensus is not None and not consensus.is_master
    leader = (status.leader_address or "") if follows else ""
    has_password = not status.access_control.default_user.needs_no_password
    tuning = {**TUNING_DEFAULTS, **runtime_config.tuning}
    parameters = {
        b"appendfsync": b"always",
        b"appendonly": b"yes",
        b"bind": settings.listen_address.host.encode() or b"*",
        b"cluster-enabled": b"yes",
        b"daemonize": b"no",
        b"databases": b"%d" % DATABASE_COUNT,
        b"io-threads": b"1",
        b"maxmemory-policy": b"noeviction",
        _KEYSPACE_EVENTS: runtime_config.keyspace_events.encode(),
        b"port": b"%d" % settings.listen_address.port,
        b"protected-mode": b"yes" if settings.protected_mode else b"no",
        b"proto-max-bulk-len": b"%d" % settings.limits.bulk_bytes_max,
        b"replica-priority": b"100",
        b"replica-read-only": b"yes",
        b"replicaof": " ".join(leader.rsplit(":", 1)).encode(),  # as Redis says it: host and port
        b"requirepass": _HIDDEN if has_password else b"",  # which `acl_command` sets
        b"save": b"",  # snapshots are taken as the log grows, not as time passes
        **{
            name: b"%d" % attrs.asdict(runtime_config)[number.field]
            for name, number in _NUMERIC_PARAMETERS.items()
        },
        **tuning,
    }
    # Redis still knows the older names.
    for name, value in list(parameters.items()):
        older = name.replace(b"listpack", b"ziplist").replace(b"replica", b"slave")
        parameters.setdefault(older, value)
    parameters[b"lua-time-limit"] = tuning[b"busy-reply-threshold"]
    return parameters
