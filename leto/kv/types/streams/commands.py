"""Commands on the entries of a stream: XADD, XLEN, XRANGE, XDEL, XTRIM, XSETID and others.

Generated ids are based on `stamp_ms`, the log entry's timestamp, so they are the same on all nodes.
"""

from collections.abc import Callable
from itertools import chain, islice, zip_longest
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.option_levels import OptionLevels
from leto.kv.commands.options import at_least_parser, read_at_least, read_integer, read_options
from leto.kv.commands.stepwise import build_reply
from leto.kv.commands.table import CommandGroup
from leto.kv.digests import HAS_XXHASH, XXHASH_MISSING
from leto.kv.errors import CommandError, required
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.producers import (
    COUNT_MAX,
    DURATION_S_MAX,
    auto_idempotent_id,
    legacy_auto_idempotent_id,
)
from leto.kv.types.streams.records import (
    AFTER_LAST_ID,
    FIRST_ID,
    ID_PART_MAX,
    LAST_ID,
    StreamId,
    format_id,
    make_id,
    next_id,
    parse_id,
    read_id,
)
from leto.kv.types.streams.references import ACKED, DELREF, POLICIES, trim_by_policy
from leto.kv.types.streams.value import Stream, decode_entry_fields
from leto.levels import COMMAND_LEVEL, PORTABLE_PRODUCERS_LEVEL, REDIS_8_LEVEL
from leto.resp import NULL_ARRAY, OK, ErrorReply, Reply, Request
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps, iter_chunks, run_or_defer, start_steps

command = CommandGroup("stream")

_ENTRY_REPLY_BYTES: Final = 300  # the tuples and string objects of one entry in a reply
_WORK_PER_ENTRY: Final = 100
_APPROXIMATE_TRIM_ENTRIES: Final = 100  # `~` trims in multiples of this many entries
_APPROXIMATE_TRIM_LIMIT: Final = 100 * _APPROXIMATE_TRIM_ENTRIES
# The idempotency options of XADD, and the number of arguments that each takes.
_PRODUCER_OPTION_ARG_COUNTS: Final = {b"IDMP": 2, b"IDMPAUTO": 1}


def _find_options(request: Request) -> Request:
    """Return the options of an XADD or XTRIM request that older nodes may not support.

    These are the deletion policy (KEEPREF, DELREF or ACKED; empty if absent) and IDMP or IDMPAUTO.
    A parse error is ignored here, because executing the command reports it.
    """
    options = _Options(COMMAND_LEVEL)
    try:  # noqa: SIM105 - `suppress` would double the time of this function
        options.read(request, is_adding=request[0].upper() == b"XADD")
    except CommandError:
        pass
    if not options.producer:
        return (options.policy,)
    return options.policy, b"IDMP" if options.idempotent_id else b"IDMPAUTO"


_OPTION_LEVELS: Final = OptionLevels(
    dict.fromkeys([*POLICIES, *_PRODUCER_OPTION_ARG_COUNTS], REDIS_8_LEVEL), _find_options
)


@command(
    "XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer-id | IDMP producer-id idempotent-id] [(MAXLEN | MINID) [= | ~] threshold [LIMIT count]] (* | id) (field value) ...",
    "write denyoom fast; update; 5.0.0",
    "Append an entry to a stream",
    option_levels=_OPTION_LEVELS,
)
def xadd(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply | Incremental[Reply]:
    """Append an entry, trim the stream, and return the entry's id.

    The request's id allows a range from `lowest_new_id` to `highest_new_id`, and the entry gets the
    first unused id in it. With IDMP or IDMPAUTO, a producer's retry of an entry adds nothing, and
    returns the earlier id. IDMPAUTO recognizes a retry by a hash of the entry.
    """
    options = _Options(keyspace.command_level, lowest_new_id=make_id(stamp_ms, 0))
    options.read(arguments, is_adding=True)
    key, fields_and_values = arguments[1], arguments[options.next_arg_index + 1 :]
    if not fields_and_values or len(fields_and_values) % 2:
        return errors.wrong_arity("xadd")
    if options.highest_new_id == FIRST_ID:
        return errors.STREAM_ID_ZERO
    if options.producer and not options.idempotent_id and not HAS_XXHASH:
        return XXHASH_MISSING
    stream = keyspace.get_for_update(key, Stream)
    if not options.creates_stream and keyspace.get(key) is None:
        return None
    if options.producer:
        idempotent_ids = options.idempotent_ids_of(fields_and_values)
        options.idempotent_id = idempotent_ids[0]
        for idempotent_id in idempotent_ids:
            duplicate_id = stream.find_duplicate(options.producer, idempotent_id, stamp_ms)
            if duplicate_id is not None:
                return format_id(duplicate_id)
    if stream.last_id == LAST_ID:
        return errors.STREAM_EXHAUSTED
    new_id = max(options.lowest_new_id, next_id(stream.last_id))
    if new_id > options.highest_new_id:
        return errors.STREAM_ID_TOO_SMALL
    stream.append(new_id, fields_and_values)
    stream.expire_idempotent_ids(stamp_ms)
    if options.producer:
        stream.add_idempotent_id(options.producer, options.idempotent_id, new_id)
    if options.examines_entries:
        return start_steps(_finish_xadd_in_steps(keyspace, key, stream, options))
    options.trim(keyspace, stream)
    keyspace.save_collection(key, stream)
    return format_id(new_id)


def _finish_xadd_in_steps(
    keyspace: Keyspace, key: bytes, stream: Stream, options: _Options
) -> Steps[Reply]:
    """Trim a stream by DELREF or ACKED, save it, and return the id of the entry just added."""
    yield from options.trim_in_steps(keyspace, stream)
    keyspace.save_collection(key, stream)
    return format_id(stream.last_id)


def split_off_producer(request: Request) -> tuple[Request, Request]:
    """Split an XADD from Redis's replication stream into requests that clients may send.

    Redis replicates IDMP and IDMPAUTO together with the id that it has generated, a combination
    that XADD rejects.

    Returns:
        The XADD without these options, and the XIDMPRECORD that replaces them. The second is empty
        if the request has neither option or is invalid. Both are empty for a retry that Redis has
        recognized, which it replicates with the id `*`.
    """
    options = _Options(COMMAND_LEVEL)
    try:
        options.parse(request, is_adding=True)
    except CommandError:
        return request, ()
    fields_and_values = request[options.next_arg_index + 1 :]
    if not options.producer or not fields_and_values or len(fields_and_values) % 2:
        return request, ()
    if not options.has_explicit_id:
        return (), ()
    option_start = options.producer_arg_index
    option_end = option_start + 1 + _PRODUCER_OPTION_ARG_COUNTS[request[option_start].upper()]
    idempotent_id = options.idempotent_id or auto_idempotent_id(fields_and_values)
    entry_id = request[options.next_arg_index]
    record_request = (b"XIDMPRECORD", request[1], options.producer, idempotent_id, entry_id)
    return request[:option_start] + request[option_end:], record_request


@command(
    "XIDMPRECORD key producer-id idempotent-id id",
    "write denyoom fast; update; 8.6.2",
    "Record the idempotent id of an entry; `leto import` uses this command",
    differs="Succeeds even if the stream entry has been deleted. If the idempotent id is already recorded, the new record replaces the old one.",
    level=PORTABLE_PRODUCERS_LEVEL,
)
def xidmprecord(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    _, key, producer, idempotent_id, id_text = arguments
    stream_id = read_id(id_text)
    if not producer:
        return ErrorReply("ERR producer ID must be non-empty")
    if not idempotent_id:
        return ErrorReply("ERR idempotent ID must be non-empty")
    if keyspace.get(key) is None:
        return errors.NO_SUCH_KEY
    stream = keyspace.get_for_update(key, Stream)
    stream.expire_idempotent_ids(stamp_ms)
    stream.add_idempotent_id(producer, idempotent_id, stream_id)
    keyspace.save_collection(key, stream)
    return OK


@command(
    "XTRIM key (MAXLEN | MINID) [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
    "write; delete; 5.0.0",
    "Delete the oldest entries of a stream",
    option_levels=_OPTION_LEVELS,
)
def xtrim(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    options = _Options(keyspace.command_level)
    options.read(arguments, is_adding=False)
    key = arguments[1]
    stream = keyspace.get_for_update(key, Stream)

    def trim_and_save() -> Steps[Reply]:
        if options.examines_entries:
            trimmed_count = yield from options.trim_in_steps(keyspace, stream)
        else:
            trimmed_count = options.trim(keyspace, stream)
        if trimmed_count:
            keyspace.save_collection(key, stream)
        return trimmed_count

    return start_steps(trim_and_save())


@attrs.define
class _Options:
    """The parsed options of XADD or XTRIM, and the trimming that they request."""

    command_level: int
    # The lowest id allowed for the new entry; for `*`, the current time.
    lowest_new_id: StreamId = FIRST_ID
    highest_new_id: StreamId = LAST_ID
    creates_stream: bool = True
    length_max: int | None = None  # MAXLEN
    min_id: StreamId | None = None  # MINID
    is_approximate: bool = False  # ~
    limit: int | None = None
    policy: bytes = b""  # KEEPREF (the default), DELREF or ACKED
    producer: bytes = b""  # the producer id of IDMP or IDMPAUTO
    idempotent_id: bytes = b""  # IDMP: the producer's own id for the entry
    producer_arg_index: int = 0  # the position of IDMP or IDMPAUTO in the request
    has_explicit_id: bool = False  # the request gives an id other than `*`
    next_arg_index: int = 2  # the parser's position; after parsing XADD, the index of the id

    def read(self, arguments: Request, *, is_adding: bool) -> None:
        """Parse the options as `parse` does, and check that they do not conflict."""
        self.parse(arguments, is_adding=is_adding)
        self._validate(is_adding=is_adding)

    def parse(self, arguments: Request, *, is_adding: bool) -> None:
        """Parse the options. For XADD (`is_adding`), also parse the entry's id."""
        while self.next_arg_index < len(arguments):
            option = arguments[self.next_arg_index].upper()
            has_argument = self.next_arg_index + 1 < len(arguments)
            if option in {b"MAXLEN", b"MINID"} and has_argument:
                self._read_threshold(option, arguments)
            elif option == b"LIMIT" and has_argument:
                self.next_arg_index += 1
                self.limit = read_at_least(
                    arguments[self.next_arg_index], 0, errors.NEGATIVE_TRIM_LIMIT
                )
            elif self._is_policy_option(option):
                self.policy = option
            elif is_adding and option == b"NOMKSTREAM":
                self.creates_stream = False
            elif is_adding and self._is_producer_option(option, arguments):
                self._read_producer(option, arguments)
            elif is_adding:
                self._read_id(option)
                break
            else:
                raise CommandError(errors.SYNTAX)
            self.next_arg_index += 1

    def _is_policy_option(self, option: bytes) -> bool:
        """Return whether `option` is KEEPREF, DELREF or ACKED, and is acceptable here.

        It is not if another of these was given before, or if the command level is too low.
        """
        is_policy = not self.policy and option in POLICIES
        return is_policy and _OPTION_LEVELS.allows(option, self.command_level)

    def _is_producer_option(self, option: bytes, arguments: Request) -> bool:
        """Return whether `option` is a supported IDMP or IDMPAUTO with enough arguments."""
        return (
            option in _PRODUCER_OPTION_ARG_COUNTS
            and _OPTION_LEVELS.allows(option, self.command_level)
            and self.next_arg_index + _PRODUCER_OPTION_ARG_COUNTS[option] < len(arguments)
        )

    def _read_producer(self, option: bytes, arguments: Request) -> None:
        """Parse the producer id of IDMP or IDMPAUTO, and the idempotent id of IDMP."""
        if self.producer:
            raise CommandError(errors.TWO_PRODUCERS)
        count, self.producer_arg_index = _PRODUCER_OPTION_ARG_COUNTS[option], self.next_arg_index
        ids = arguments[self.next_arg_index + 1 : self.next_arg_index + 1 + count]
        self.next_arg_index += count
        if not all(ids):
            missing = "idempotent" if ids[0] else "producer"
            raise CommandError(errors.empty_producer(option.decode(), missing))
        self.producer, self.idempotent_id = ids[0], ids[-1] if option == b"IDMP" else b""

    def _read_threshold(self, option: bytes, arguments: Request) -> None:
        """Parse `MAXLEN | MINID [= | ~] threshold`, and advance to its last argument."""
        if self.length_max is not None or self.min_id is not None:
            raise CommandError(errors.MAXLEN_WITH_MINID)
        self.next_arg_index += 1
        if arguments[self.next_arg_index] in {b"~", b"="} and self.next_arg_index + 1 < len(
            arguments
        ):
            self.is_approximate = arguments[self.next_arg_index] == b"~"
            self.next_arg_index += 1
        threshold = arguments[self.next_arg_index]
        if option == b"MINID":
            self.min_id = read_id(threshold)
            return
        self.length_max = read_at_least(threshold, 0, errors.NEGATIVE_TRIM_LENGTH)

    def _read_id(self, text: bytes) -> None:
        """Parse XADD's id (`*`, `ms-*` or explicit) into the range of allowed ids."""
        if text == b"*":
            return
        self.has_explicit_id = True
        lowest = highest = text
        if text.endswith(b"-*"):  # only the milliseconds are given
            lowest, highest = text[:-1] + b"0", text[:-1] + b"%d" % ID_PART_MAX
        self.lowest_new_id = read_id(lowest)
        self.highest_new_id = read_id(highest)

    def _validate(self, *, is_adding: bool) -> None:
        """Raise `CommandError` if the parsed options conflict, or if XTRIM has no threshold."""
        if self.producer and self.has_explicit_id:
            raise CommandError(errors.PRODUCER_WITH_ID)
        trims = self.length_max is not None or self.min_id is not None
        if self.limit and not trims:
            raise CommandError(errors.LIMIT_WITHOUT_TRIMMING)
        if not trims and not is_adding:
            raise CommandError(errors.NO_TRIMMING)
        if self.limit is not None and not self.is_approximate:
            raise CommandError(errors.LIMIT_WITHOUT_APPROXIMATE)

    def idempotent_ids_of(self, fields_and_values: Request) -> list[bytes]:
        """Return the idempotent ids that may identify an entry. A new entry gets the first.

        IDMPAUTO also looks for the legacy id, so that a retry across an upgrade is recognized.
        """
        if self.idempotent_id:
            return [self.idempotent_id]
        legacy_id = legacy_auto_idempotent_id(fields_and_values)
        if self.command_level < PORTABLE_PRODUCERS_LEVEL:
            return [legacy_id]
        return [auto_idempotent_id(fields_and_values), legacy_id]

    @property
    def examines_entries(self) -> bool:
        """True if the policy must look at each entry, which needs `trim_in_steps`, not `trim`."""
        return self.policy in {DELREF, ACKED}

    def _count_excess_entries(self, stream: Stream) -> int:
        """Count the entries that are beyond MAXLEN or before MINID."""
        if self.length_max is not None:
            return max(len(stream) - self.length_max, 0)
        return 0 if self.min_id is None else stream.entries.count_before(self.min_id)

    def trim_in_steps(self, keyspace: Keyspace, stream: Stream) -> Steps[int]:
        """Trim the stream with DELREF or ACKED, and return the number of entries removed.

        DELREF also removes the entries from the groups' pending lists, and ACKED removes only
        entries that every group has acknowledged. Here `~` only applies the limit.
        """
        if self.limit and self.limit < min(len(stream), _APPROXIMATE_TRIM_ENTRIES):
            return 0
        count, end_id = self._count_excess_entries(stream), self.min_id or AFTER_LAST_ID
        if self.is_approximate:
            limit = (_APPROXIMATE_TRIM_LIMIT if self.limit is None else self.limit) or count
            count = min(count, limit)
        return (yield from trim_by_policy(keyspace, stream, self.policy, count, end_id))

    def trim(self, keyspace: Keyspace, stream: Stream) -> int:
        """Trim the stream by MAXLEN or MINID, and return the number of entries removed.

        Approximate trimming (`~`) removes at most `limit` entries (None means the default, and 0 no
        limit), normally in multiples of `_APPROXIMATE_TRIM_ENTRIES`.
        """
        count = self._count_excess_entries(stream)
        if self.is_approximate:
            # Round by entry count, not by storage blocks, which may differ on a restored node.
            limit = (_APPROXIMATE_TRIM_LIMIT if self.limit is None else self.limit) or count
            if count < len(stream) or count > limit:
                count = min(count, limit) // _APPROXIMATE_TRIM_ENTRIES * _APPROXIMATE_TRIM_ENTRIES
        if count:
            keyspace.discard(stream.pop_first(count))
        return count


@command("XLEN key", "readonly fast; RO; 5.0.0", "Count the entries of a stream")
def xlen(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    return len(keyspace.get_collection(arguments[1], Stream) or ())


@command("XDEL key id ...", "write fast; delete; 5.0.0", "Delete entries")
def xdel(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    key = arguments[1]
    if keyspace.get(key) is None:
        return 0
    stream = keyspace.get_for_update(key, Stream)
    return run_or_defer(
        apply_to_ids(keyspace, key, stream, stream.remove, arguments[2:]), len(arguments)
    )


def apply_to_ids(
    keyspace: Keyspace,
    key: bytes,
    stream: Stream,
    change: Callable[[StreamId], bool],
    id_texts: Request,
) -> Steps[Reply]:
    """Apply `change` to each id in `id_texts`, and return how many calls changed the stream.

    All ids are parsed first, so an invalid id leaves the stream unchanged.
    """
    ids: list[StreamId] = []
    for text_chunk in iter_chunks(id_texts):
        ids += [read_id(text) for text in text_chunk]
        yield
    changed_count = 0
    for id_chunk in iter_chunks(ids):
        changed_count += sum(map(change, id_chunk))
        yield
    if changed_count:
        keyspace.save_collection(key, stream)
    return changed_count


@command(
    "XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
    "write denyoom fast; update; 5.0.0",
    "Set the last id of a stream",
)
def xsetid(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    """Set a stream's last id and, optionally, its counters, unless they contradict its entries."""
    last_id = read_id(arguments[2])
    options = read_options(
        arguments, ENTRIESADDED=at_least_parser(0, errors.NEGATIVE_ENTRIES_ADDED)
    )
    max_deleted_id = read_id(options.get_bytes("MAXDELETEDID", b"0"))
    if max_deleted_id > last_id:
        return errors.SETID_BELOW_GIVEN_DELETED
    key = arguments[1]
    if keyspace.get(key) is None:
        return errors.NO_SUCH_KEY
    stream = keyspace.get_for_update(key, Stream)
    if last_id < stream.max_deleted_id:
        return errors.SETID_BELOW_DELETED
    if last_id < stream.entries.last_id:
        return errors.SETID_BELOW_TOP
    added_count = options.get_int("ENTRIESADDED", stream.added_count)
    if "ENTRIESADDED" in options and added_count < len(stream):
        return errors.ENTRIES_ADDED_BELOW_LENGTH
    stream.last_id, stream.added_count = last_id, added_count
    if max_deleted_id != FIRST_ID:
        stream.max_deleted_id = max_deleted_id
    keyspace.save_collection(key, stream)
    return OK


@command(
    "XCFGSET key [IDMP-DURATION idmp-duration] [IDMP-MAXSIZE idmp-maxsize]",
    "write fast; update; 8.6.0",
    "Set how many idempotent ids of XADD IDMP a stream keeps, and for how long",
    level=4,
)
def xcfgset(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, *args = arguments
    if keyspace.get(key) is None:
        return errors.NO_SUCH_KEY
    stream = keyspace.get_for_update(key, Stream)
    if not args:
        return errors.NO_PARAMETER
    settings: dict[bytes, int] = {}
    for arg, text in zip_longest(args[::2], args[1::2]):
        option = arg.upper()
        if option not in _PRODUCER_LIMITS or text is None:
            return errors.SYNTAX
        if option in settings:
            return errors.specified_twice(option.decode())
        number = read_integer(text)
        maximum, unit = _PRODUCER_LIMITS[option]
        if not 1 <= number <= maximum:
            return errors.not_between(option.decode(), maximum, unit)
        settings[option] = number
    stream.configure_idempotency(settings.get(b"IDMP-DURATION"), settings.get(b"IDMP-MAXSIZE"))
    keyspace.save_collection(key, stream)
    return OK


_PRODUCER_LIMITS: Final = {
    b"IDMP-DURATION": (DURATION_S_MAX, "seconds"),
    b"IDMP-MAXSIZE": (COUNT_MAX, "entries"),
}


@command("XRANGE key start end [COUNT count]", "readonly; 5.0.0", "Return a range of entries")
def xrange(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _xrange(keyspace, arguments, arguments[2], arguments[3], is_reversed=False)


@command(
    "XREVRANGE key end start [COUNT count]",
    "readonly; 5.0.0",
    "Return a range of entries in reverse order",
)
def xrevrange(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _xrange(keyspace, arguments, arguments[3], arguments[2], is_reversed=True)


def _xrange(
    keyspace: Keyspace, arguments: Request, first: bytes, last: bytes, *, is_reversed: bool
) -> Reply | Incremental[Reply]:
    """Execute XRANGE or XREVRANGE for the entries between the bounds `first` and `last`.

    Only a prefix of the range is read at first, to decide whether the reply must be built
    incrementally.
    """
    bounds = read_bounds(first, last)
    options = read_options(arguments)
    count = options.get_int("COUNT", 0) if "COUNT" in options else None
    stream = keyspace.get_collection(arguments[1], Stream)
    if stream is None:
        return ()
    if count is not None and count <= 0:
        return NULL_ARRAY
    entries = stream.entries
    records = entries.between_reversed(*bounds) if is_reversed else entries.between(*bounds)
    selected = islice(records, count)
    first_records = list(islice(selected, ELEMENTS_AT_ONCE + 1))
    keyspace.meter.reserve_temporary(sum(map(len, first_records)))
    return build_reply(
        keyspace, map(entry_reply, chain(first_records, selected)), len(first_records), tuple
    )


def reserve_entries_reply(keyspace: Keyspace, stream: Stream, count: int | None) -> None:
    """Reserve memory for a reply with `count` entries of the stream, or with all if None.

    `charge_work` also adds the estimated processor time of building it to the command's total.
    """
    count = len(stream) if count is None else min(count, len(stream))
    keyspace.meter.reserve_temporary(entries_reply_bytes(stream, count))
    keyspace.charge_work(_WORK_PER_ENTRY * count)


def entries_reply_bytes(stream: Stream, count: int) -> int:
    """Estimate the memory of a reply with `count` entries, which are copies of the stored ones."""
    return count * (_ENTRY_REPLY_BYTES + stream.size_bytes // max(len(stream), 1))


def read_bounds(first: bytes, last: bytes) -> tuple[StreamId, StreamId]:
    """Parse two range bounds into a half-open range of ids.

    A bound may be `-`, `+`, or an id, which the prefix `(` makes exclusive.
    """
    first_id = read_start(first)
    is_exclusive = last[:1] == b"(" and len(last) > 1
    last_id = required(_read_bound(last, ID_PART_MAX), errors.INVALID_STREAM_ID)
    if is_exclusive:
        if last_id == FIRST_ID:
            raise CommandError(errors.INVALID_END_ID)
        return first_id, last_id
    return first_id, next_id(last_id)


def read_start(text: bytes) -> StreamId:
    """Parse the start of a range, and return the first id that it includes."""
    first_id = required(_read_bound(text, 0), errors.INVALID_STREAM_ID)
    if text[:1] == b"(" and len(text) > 1:
        if first_id == LAST_ID:
            raise CommandError(errors.INVALID_START_ID)
        return next_id(first_id)
    return first_id


def _read_bound(text: bytes, default_sequence: int) -> StreamId | None:
    """Parse `-`, `+` or an id, ignoring a `(` prefix; return None if the text is invalid.

    An id without a sequence number gets `default_sequence`.
    """
    if text in {b"-", b"+"}:
        return FIRST_ID if text == b"-" else LAST_ID
    return parse_id(text.removeprefix(b"(") if len(text) > 1 else text, default_sequence)


def entry_reply(record: bytes) -> tuple[Reply, ...]:
    """Format an entry record for a reply: its id, and its fields and values."""
    return format_id(record), decode_entry_fields(record)
