"""The error replies of commands, worded as in Redis, and the exception that returns one."""

from collections.abc import Callable
from typing import Final

from leto.resp import ErrorReply
from leto.steps import EarlyResult


class CommandError(EarlyResult):
    """An exception that ends a command with an error reply, from any call depth.

    Raise it before the command changes anything. A command's function may also simply return the
    error reply. `KeyValueMachine` catches the exception where it calls that function, and
    `Incremental` catches it in the steps of a long command.
    """

    def __init__(self, reply: ErrorReply) -> None:
        super().__init__(reply)
        self.reply = reply


def call_or_error_reply[**Arguments, Result](
    function: Callable[Arguments, Result], *arguments: Arguments.args, **options: Arguments.kwargs
) -> Result | ErrorReply:
    """Call a function and return its result, or the reply of the `CommandError` that it raises."""
    try:
        return function(*arguments, **options)
    except CommandError as error:
        return error.reply


def required[Value](value: Value | None, otherwise: ErrorReply) -> Value:
    """Return `value`, or raise `CommandError` with the error `otherwise` if it is None."""
    if value is None:
        raise CommandError(otherwise)
    return value


WRONG_TYPE: Final = ErrorReply("WRONGTYPE Operation against a key holding the wrong kind of value")
SYNTAX: Final = ErrorReply("ERR syntax error")
NOT_AN_INTEGER: Final = ErrorReply("ERR value is not an integer or out of range")
INT32_OUT_OF_RANGE: Final = ErrorReply(
    "ERR value is out of range, value must between -2147483648 and 2147483647"
)
NOT_A_FLOAT: Final = ErrorReply("ERR value is not a valid float")
INFINITE: Final = ErrorReply("ERR value is NaN or Infinity")
INFINITE_SUM: Final = ErrorReply("ERR increment would produce NaN or Infinity")
FIELD_NOT_AN_INTEGER: Final = ErrorReply("ERR hash value is not an integer")
FIELD_NOT_A_FLOAT: Final = ErrorReply("ERR hash value is not a float")
OUT_OF_RANGE: Final = ErrorReply("ERR value is out of range")
OVERFLOW: Final = ErrorReply("ERR increment or decrement would overflow")
DECREMENT_OVERFLOW: Final = ErrorReply("ERR decrement would overflow")
NO_SUCH_KEY: Final = ErrorReply("ERR no such key")
SAME_OBJECT: Final = ErrorReply("ERR source and destination objects are the same")
NO_SUCH_DATABASE: Final = ErrorReply("ERR DB index is out of range")
INVALID_FIRST_DATABASE: Final = ErrorReply("ERR invalid first DB index")
INVALID_SECOND_DATABASE: Final = ErrorReply("ERR invalid second DB index")
NEGATIVE_KEY_COUNT: Final = ErrorReply("ERR Number of keys can't be negative")
INVALID_CURSOR: Final = ErrorReply("ERR invalid cursor")
NOVALUES_ONLY_IN_HSCAN: Final = ErrorReply("ERR NOVALUES option can only be used in HSCAN")
STRING_TOO_BIG: Final = ErrorReply("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
TOO_MANY_KEYS: Final = ErrorReply("ERR Number of keys can't be greater than number of args")
NEGATIVE_LIMIT: Final = ErrorReply("ERR LIMIT can't be negative")
OFFSET_OUT_OF_RANGE: Final = ErrorReply("ERR offset is out of range")
INDEX_OUT_OF_RANGE: Final = ErrorReply("ERR index out of range")
NOT_POSITIVE: Final = ErrorReply("ERR value is out of range, must be positive")
KEY_COUNT_NOT_POSITIVE: Final = ErrorReply("ERR numkeys should be greater than 0")
TIMEOUT_NOT_A_FLOAT: Final = ErrorReply("ERR timeout is not a float or out of range")
TIMEOUT_TOO_LONG: Final = ErrorReply("ERR timeout is out of range")
TIMEOUT_NEGATIVE: Final = ErrorReply("ERR timeout is negative")
POP_COUNT_NOT_POSITIVE: Final = ErrorReply("ERR count should be greater than 0")
NEGATIVE_COUNT: Final = ErrorReply("ERR COUNT can't be negative")
NEGATIVE_MAXLEN: Final = ErrorReply("ERR MAXLEN can't be negative")
RANK_ZERO: Final = ErrorReply(
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second"
    " ... or use negative to start from the end of the list"
)
NOT_NEGATABLE: Final = ErrorReply(
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807"
)
NOT_STRINGS: Final = ErrorReply("ERR The specified keys must contain string values")
LEN_WITH_IDX: Final = ErrorReply(
    "ERR If you want both the length and indexes, please just use IDX."
)
LCS_TOO_LARGE: Final = ErrorReply(
    "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"
)
BIT_OFFSET: Final = ErrorReply("ERR bit offset is not an integer or out of range")
NOT_A_BIT: Final = ErrorReply("ERR bit is not an integer or out of range")
NEITHER_0_NOR_1: Final = ErrorReply("ERR The bit argument must be 1 or 0.")
BITOP_NOT: Final = ErrorReply("ERR BITOP NOT must be called with a single source key.")
BITFIELD_RO: Final = ErrorReply("ERR BITFIELD_RO only supports the GET subcommand")
BITFIELD_TYPE: Final = ErrorReply(
    "ERR Invalid bitfield type. Use something like i16 u8."
    " Note that u64 is not supported but i64 is."
)
OVERFLOW_TYPE: Final = ErrorReply("ERR Invalid OVERFLOW type specified")
BUSY_KEY: Final = ErrorReply("BUSYKEY Target key name already exists.")
PATTERN_TOO_LONG: Final = ErrorReply("ERR a pattern has at most 4096 bytes")
PATTERNS_TOO_LONG: Final = ErrorReply(
    "ERR the patterns of one command have at most 512 KB in total"
)
TYPE_NOT_DUMPABLE: Final = ErrorReply("ERR values of this type cannot be dumped")
NOT_A_DUMP: Final = ErrorReply("ERR DUMP payload version or checksum are wrong")
BAD_DUMP: Final = ErrorReply("ERR Bad data format")
DUMP_TOO_BIG: Final = ErrorReply("ERR the value of this dump needs more than 512 MB of memory")
DUMP_TOO_BIG_FOR_SCRIPT: Final = ErrorReply(
    "ERR the value of this dump needs more than 32 MB of memory, too much for a script"
)
NEGATIVE_TTL: Final = ErrorReply("ERR Invalid TTL value, must be >= 0")
NEGATIVE_IDLE_TIME: Final = ErrorReply("ERR Invalid IDLETIME value, must be >= 0")
INVALID_FREQUENCY: Final = ErrorReply("ERR Invalid FREQ value, must be >= 0 and <= 255")
IDLE_TIME_NOT_TRACKED: Final = ErrorReply("ERR idle times are not tracked")
IDLE_TIME_NOT_TRACKED_WITH_LFU: Final = ErrorReply(
    "ERR An LFU maxmemory policy is selected, idle time not tracked."
    " Please note that when switching between policies at runtime LRU and LFU data will take some time"
    " to adjust."
)
FREQUENCY_NOT_TRACKED: Final = ErrorReply(
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked."
    " Please note that when switching between policies at runtime LRU and LFU data will take some time"
    " to adjust."
)
NOT_DOUBLES: Final = ErrorReply("ERR One or more scores can't be converted into double")
NOT_A_HYPERLOGLOG: Final = ErrorReply("WRONGTYPE Key is not a valid HyperLogLog string value.")
CORRUPT_HYPERLOGLOG: Final = ErrorReply("INVALIDOBJ Corrupted HLL object detected")
NX_WITH_OTHERS: Final = ErrorReply(
    "ERR NX and XX, GT or LT options at the same time are not compatible"
)
GT_WITH_LT: Final = ErrorReply("ERR GT and LT options at the same time are not compatible")
XX_WITH_NX: Final = ErrorReply("ERR XX and NX options at the same time are not compatible")
GT_LT_OR_NX: Final = ErrorReply("ERR GT, LT, and/or NX options at the same time are not compatible")
INCR_WITH_SEVERAL_PAIRS: Final = ErrorReply(
    "ERR INCR option supports a single increment-element pair"
)
NOT_A_NUMBER: Final = ErrorReply("ERR resulting score is not a number (NaN)")
INVALID_SCORE_RANGE: Final = ErrorReply("ERR min or max is not a float")
INVALID_LEX_RANGE: Final = ErrorReply("ERR min or max not valid string range item")
LIMIT_WITHOUT_BYSCORE_OR_BYLEX: Final = ErrorReply(
    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
)
WITHSCORES_WITH_BYLEX: Final = ErrorReply(
    "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
)
WEIGHT_NOT_A_FLOAT: Final = ErrorReply("ERR weight value is not a float")
INVALID_VERTEX_COUNT: Final = ErrorReply("ERR invalid number of vertices")
TOO_FEW_VERTICES: Final = ErrorReply("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices")
NO_SUCH_UNIT: Final = ErrorReply("ERR unsupported unit provided. please use M, KM, FT, MI")
NO_SUCH_GEO_MEMBER: Final = ErrorReply("ERR could not decode requested zset member")
COUNT_NOT_POSITIVE: Final = ErrorReply("ERR COUNT must be > 0")
ANY_WITHOUT_COUNT: Final = ErrorReply("ERR the ANY argument requires COUNT argument")

NOT_A_DIGEST: Final = ErrorReply("ERR must be exactly 16 hexadecimal characters")
NO_SUCH_CONDITION: Final = ErrorReply("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
CONDITION_ON_NON_STRING: Final = ErrorReply(
    "ERR Key should be of string type if conditions are specified"
)
INVALID_KEY_COUNT: Final = ErrorReply("ERR invalid numkeys value")
WRONG_PAIR_COUNT: Final = ErrorReply("ERR wrong number of key-value pairs")
INFINITE_INCREMENT: Final = ErrorReply("ERR BYFLOAT increment cannot be Infinity")
APPLIED_OVERFLOW: Final = ErrorReply("ERR applied increment would overflow")
LBOUND_ABOVE_UBOUND: Final = ErrorReply("ERR LBOUND can't be greater than UBOUND")
ENX_WITHOUT_EXPIRY: Final = ErrorReply("ERR ENX flag requires an expiration")
NUMFIELDS_NOT_POSITIVE: Final = ErrorReply("ERR Parameter `numFields` should be greater than 0")
INVALID_FIELD_COUNT: Final = ErrorReply("ERR invalid number of fields")
FIELD_COUNT_NOT_POSITIVE: Final = ErrorReply("ERR Number of fields must be a positive integer")
WRONG_FIELD_COUNT: Final = ErrorReply(
    "ERR The `numfields` parameter must match the number of arguments"
)
WRONG_ARGUMENT_COUNT: Final = ErrorReply("ERR wrong number of arguments")
MISSING_FIELDS: Final = ErrorReply("ERR missing FIELDS argument")
MISPLACED_FIELDS: Final = ErrorReply(
    "ERR Mandatory argument FIELDS is missing or not at the right position"
)
TOO_FEW_FIELDS: Final = ErrorReply("ERR FIELDS requires at least numfields and one field argument")
FIELDS_TWICE: Final = ErrorReply("ERR FIELDS keyword specified multiple times")
TWO_CONDITIONS: Final = ErrorReply("ERR Multiple condition flags specified")
FNX_WITH_FXX: Final = ErrorReply("ERR Only one of FXX or FNX arguments can be specified")
MISSING_EXPIRE_TIME: Final = ErrorReply("ERR missing expire time")
NEGATIVE_EXPIRE_TIME: Final = ErrorReply("ERR invalid expire time, must be >= 0")

INVALID_STREAM_ID: Final = ErrorReply("ERR Invalid stream ID specified as stream command argument")
ID_COUNT_NOT_POSITIVE: Final = ErrorReply("ERR Number of IDs must be a positive integer")
WRONG_ID_COUNT: Final = ErrorReply("ERR The `numids` parameter must match the number of arguments")
MIN_IDLE_TIME_NOT_AN_INTEGER: Final = ErrorReply(
    "ERR min-idle-time is not an integer or out of range"
)
NEGATIVE_MIN_IDLE_TIME: Final = ErrorReply("ERR min-idle-time must be a positive integer")
INVALID_START_ID: Final = ErrorReply("ERR invalid start ID for the interval")
INVALID_END_ID: Final = ErrorReply("ERR invalid end ID for the interval")
STREAM_ID_ZERO: Final = ErrorReply("ERR The ID specified in XADD must be greater than 0-0")
STREAM_ID_TOO_SMALL: Final = ErrorReply(
    "ERR The ID specified in XADD is equal or smaller than the target stream top item"
)
STREAM_EXHAUSTED: Final = ErrorReply(
    "ERR The stream has exhausted the last possible ID, unable to add more items"
)
MAXLEN_WITH_MINID: Final = ErrorReply(
    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
)
NEGATIVE_TRIM_LENGTH: Final = ErrorReply("ERR The MAXLEN argument must be >= 0.")
NEGATIVE_TRIM_LIMIT: Final = ErrorReply("ERR The LIMIT argument must be >= 0.")
LIMIT_WITHOUT_TRIMMING: Final = ErrorReply(
    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
)
LIMIT_WITHOUT_APPROXIMATE: Final = ErrorReply(
    "ERR syntax error, LIMIT cannot be used without the special ~ option"
)
TWO_PRODUCERS: Final = ErrorReply("ERR syntax error, IDMP/IDMPAUTO specified multiple times")
PRODUCER_WITH_ID: Final = ErrorReply(
    "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"
)
NO_PARAMETER: Final = ErrorReply("ERR At least one parameter must be specified")
NO_TRIMMING: Final = ErrorReply("ERR syntax error, XTRIM must be called with a trimming strategy")
NEGATIVE_ENTRIES_ADDED: Final = ErrorReply("ERR entries_added must be positive")
SETID_BELOW_GIVEN_DELETED: Final = ErrorReply(
    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id"
)
SETID_BELOW_DELETED: Final = ErrorReply(
    "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"
)
SETID_BELOW_TOP: Final = ErrorReply(
    "ERR The ID specified in XSETID is smaller than the target stream top item"
)
ENTRIES_ADDED_BELOW_LENGTH: Final = ErrorReply(
    "ERR The entries_added specified in XSETID is smaller than the target stream length"
)
GREATER_WITHOUT_GROUP: Final = ErrorReply(
    "ERR The > ID can be specified only when calling XREADGROUP"
    " using the GROUP <group> <consumer> option."
)
DOLLAR_WITH_GROUP: Final = ErrorReply(
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this"
    " consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just"
    " return an empty result set."
)
PLUS_WITH_GROUP: Final = ErrorReply(DOLLAR_WITH_GROUP.message.replace("$", "+"))
XGROUP_WITHOUT_KEY: Final = ErrorReply(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use"
    " the MKSTREAM option to create an empty stream automatically."
)
GROUP_EXISTS: Final = ErrorReply("BUSYGROUP Consumer Group name already exists")
NEGATIVE_ENTRIES_READ: Final = ErrorReply("ERR value for ENTRIESREAD must be positive or -1")
CLAIM_COUNT_NOT_POSITIVE: Final = ErrorReply("ERR COUNT must be > 0")
INVALID_XNACK_MODE: Final = ErrorReply("ERR mode must be SILENT, FAIL, or FATAL")
XNACK_ID_COUNT_NOT_POSITIVE: Final = ErrorReply("ERR numids must be a positive integer")
XNACK_WRONG_ID_COUNT: Final = ErrorReply("ERR number of IDs doesn't match numids")
XNACK_MISSING_IDS: Final = ErrorReply("ERR syntax error, expected IDS keyword")
NEGATIVE_RETRY_COUNT: Final = ErrorReply("ERR Invalid RETRYCOUNT value, must be >= 0")
MISSING_GROUP: Final = ErrorReply("ERR Missing GROUP option for XREADGROUP")
TIMEOUT_NOT_AN_INTEGER: Final = ErrorReply("ERR timeout is not an integer or out of range")
NEGATIVE_TIMEOUT: Final = ErrorReply("ERR timeout is negative")

INVALID_SESSION_NUMBERS: Final = ErrorReply(
    "ERR numbers of a session count from 1, and waiting-from is none that comes later"
)

_QUOTED_BYTES_MAX: Final = 128


def _error_template(text: str) -> Callable[[bytes | str | int], ErrorReply]:
    """Return a function that builds an error reply by inserting a value at the `{}` in `text`."""

    def error(value: bytes | str | int) -> ErrorReply:
        formatted = _format_arg(value, len(value)) if isinstance(value, bytes) else value
        return ErrorReply(text.format(formatted))

    return error


script_limit_exceeded: Final = _error_template("ERR the script needs {}, and has changed nothing")
wrong_arity: Final = _error_template("ERR wrong number of arguments for '{}' command")
bitop_needs_two_keys: Final = _error_template(
    "ERR BITOP {} must be called with at least two source keys."
)
no_input_key: Final = _error_template("ERR at least 1 input key is needed for '{}' command")
not_numeric: Final = _error_template("ERR need numeric {}")
negative_value: Final = _error_template("ERR {} cannot be negative")
store_with_details: Final = _error_template(
    "ERR {} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
)
invalid_expire_time: Final = _error_template("ERR invalid expire time in '{}' command")
only_one_expiry: Final = _error_template(
    "ERR Only one of EX, PX, EXAT, PXAT or {} arguments can be specified"
)
unknown_argument: Final = _error_template("ERR unknown argument: {}")
only_for_xreadgroup: Final = _error_template(
    "ERR The {} option is only supported by XREADGROUP. You called XREAD instead."
)
specified_twice: Final = _error_template("ERR {} specified multiple times")
unsupported_option: Final = _error_template("ERR Unsupported option {}")
not_a_log_command: Final = _error_template("ERR '{}' is not a command for the log")
not_a_session_write: Final = _error_template(
    "ERR '{}' is not a write, and only writes belong in a session"
)
no_session: Final = _error_template(
    "NOSESSION {} is not a session, or no longer: not performed now,"
    " but perhaps when it came before"
)
reply_forgotten: Final = _error_template(
    "FORGOTTEN the reply to number {}, which the session has given up waiting for:"
    " not performed now, but perhaps when it came before"
)
too_many_unanswered: Final = _error_template(
    "BUSY session {} has too many unanswered commands, not applied: raise waiting-from"
)


def too_many_arguments(command: str, arguments_max: int) -> ErrorReply:
    """Return the error for too many arguments to a command that cannot be split into chunks."""
    return ErrorReply(f"ERR '{command}' takes at most {arguments_max} arguments at once")


def invalid_position(longitude: float, latitude: float) -> ErrorReply:
    """Return the error for coordinates outside the range that the geo commands support."""
    return ErrorReply(f"ERR invalid longitude,latitude pair {longitude:.6f},{latitude:.6f}")


def not_exactly_one(option_names: str, command: bytes) -> ErrorReply:
    """Return the error for a geo search that needs exactly one of the listed options."""
    command_text = _format_arg(command, _QUOTED_BYTES_MAX)
    return ErrorReply(f"ERR exactly one of {option_names} can be specified for {command_text}")


def unbalanced_streams(*, is_group: bool, is_quoted: bool) -> ErrorReply:
    """Return the error for an XREAD or XREADGROUP that does not have one ID for each key."""
    command, special_id = ("XREADGROUP", ">") if is_group else ("XREAD", "$")
    name = f"'{command.lower()}'" if is_quoted else command
    return ErrorReply(
        f"ERR Unbalanced {name} list of streams:"
        f" for each stream key an ID or '{special_id}' must be specified."
    )


def no_group(key: bytes, group: bytes, suffix: str = "") -> ErrorReply:
    """Return the error for a missing stream or consumer group, with `suffix` appended."""
    names = f"'{_format_arg(key, len(key))}' or consumer group '{_format_arg(group, len(group))}'"
    return ErrorReply(f"NOGROUP No such key {names}{suffix}")


def no_group_of_key(key: bytes, group: bytes) -> ErrorReply:
    """Return the error for a consumer group that an existing stream does not have."""
    names = f"'{_format_arg(group, len(group))}' for key name '{_format_arg(key, len(key))}'"
    return ErrorReply(f"NOGROUP No such consumer group {names}")


def invalid_claim_argument(argument: str, command: str) -> ErrorReply:
    """Return the error for an invalid numeric argument of XCLAIM or XAUTOCLAIM."""
    return ErrorReply(f"ERR Invalid {argument} argument for {command}")


def empty_producer(option: str, id_kind: str) -> ErrorReply:
    """Return the error for an empty ID in an idempotency option of XADD."""
    return ErrorReply(f"ERR syntax error, {option} requires a non-empty {id_kind} ID")


def not_between(option: str, maximum: int, unit: str) -> ErrorReply:
    """Return the error for an XCFGSET option whose value is out of range."""
    return ErrorReply(f"ERR {option} must be between 1 and {maximum} {unit}")


def unknown_option(command: str, option: bytes) -> ErrorReply:
    """Return the error for an XCLAIM or XNACK option that is unknown or lacks its value."""
    return ErrorReply(f"ERR Unrecognized {command} option '{_format_arg(option, len(option))}'")


def wrong_subcommand(command: str, subcommand: bytes) -> ErrorReply:
    """Return the error for a subcommand with invalid arguments."""
    subcommand_text = _format_arg(subcommand, _QUOTED_BYTES_MAX)
    return ErrorReply(
        f"ERR unknown subcommand or wrong number of arguments for '{subcommand_text}'."
        f" Try {command.upper()} HELP."
    )


def unknown_subcommand(command: str, subcommand: bytes) -> ErrorReply:
    """Return the error for a subcommand that does not exist."""
    subcommand_text = _format_arg(subcommand, _QUOTED_BYTES_MAX)
    return ErrorReply(f"ERR unknown subcommand '{subcommand_text}'. Try {command.upper()} HELP.")


def unknown_command(arguments: tuple[bytes, ...]) -> ErrorReply:
    """Return the error for an unknown command, which quotes the start of its arguments."""
    quoted_args = ""
    for argument in arguments[1:]:
        if len(quoted_args) >= _QUOTED_BYTES_MAX:
            break
        quoted_args += f"'{_format_arg(argument, _QUOTED_BYTES_MAX - len(quoted_args))}' "
    name = _format_arg(arguments[0], _QUOTED_BYTES_MAX)
    return ErrorReply(f"ERR unknown command '{name}', with args beginning with: {quoted_args}")


def _format_arg(text: bytes, bytes_max: int) -> str:
    """Decode an argument for an error message, up to a NUL or `bytes_max`, like C's `%.*s`.

    Bytes that are not valid UTF-8 become surrogate escapes, and are sent back unchanged.
    """
    return text.partition(b"\0")[0][:bytes_max].decode("utf-8", "surrogateescape")
