"""The commands on the entries of a stream: XADD, XLEN, XRANGE, XDEL, XTRIM, XSETID, XCFGSET.

Responsible for what each does and answers. Ids that the server gives come from `stamp_ms`, the log's time.
"""

from collections.abc import Callable
from itertools import chain, islice, zip_longest
from typing import Final

import attrs

from leto.kv import errors
from leto.kv.commands.options import at_least_parser, read_at_least, read_integer, read_options
from leto.kv.commands.table import NEWEST_OPTIONS_LEVEL, CommandGroup
from leto.kv.digests import HAS_XXHASH, XXHASH_MISSING
from leto.kv.errors import CommandError, required
from leto.kv.storage.keyspace import Keyspace
from leto.kv.types.streams.producers import COUNT_MAX, DURATION_S_MAX, auto_idempotent_id
from leto.kv.types.streams.records import (
    AFTER_LAST_ID,
    FIRST_ID,
    LAST_ID,
    NUMBER_MAX,
    StreamId,
    format_id,
    make_id,
    next_id,
    parse_id,
    read_id,
)
from leto.kv.types.streams.references import ACKED, DELREF, POLICIES, trim_by_policy
from leto.kv.types.streams.value import Stream, decode_entry_fields
from leto.resp import NULL_ARRAY, OK, Reply, Request
from leto.steps import ELEMENTS_AT_ONCE, Incremental, Steps, iter_chunks, run_or_defer

command = CommandGroup("stream")

_APPROXIMATE_TRIM_ENTRIES: Final = 100  # entries: `~` trims by so many
_APPROXIMATE_TRIM_LIMIT: Final = 100 * _APPROXIMATE_TRIM_ENTRIES
# The options of XADD that say which client has made the entry, with how many words are behind each.
_PRODUCER_OPTION_ARG_COUNTS: Final = {b"IDMP": 2, b"IDMPAUTO": 1}


@command(
    "XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer-id | IDMP producer-id idempotent-id] [(MAXLEN | MINID) [= | ~] threshold [LIMIT count]] (* | id) (field value) ...",
    "write denyoom fast; update; 5.0.0",
    "Append an entry to a stream",
)
def xadd(keyspace: Keyspace, arguments: Request, stamp_ms: int) -> Reply:
    options = _Options(keyspace.command_level, least_id=make_id(stamp_ms, 0))
    options.read(arguments, is_adding=True)
    key, strings = arguments[1], arguments[options.next_arg_index + 1 :]
    if not strings or len(strings) % 2:
        return errors.wrong_arity("xadd")
    if options.greatest_id == FIRST_ID:
        return errors.STREAM_ID_ZERO
    if options.producer and not options.idempotent_id and not HAS_XXHASH:
        return XXHASH_MISSING
    stream = keyspace.get_for_update(key, Stream)
    if not options.creates_stream and keyspace.get(key) is None:
        return None
    if options.producer:
        options.idempotent_id = options.idempotent_id or auto_idempotent_id(strings)
        known_id = stream.find_duplicate(options.producer, options.idempotent_id, stamp_ms)
        if known_id is not None:
            return format_id(known_id)
    if stream.last_id == LAST_ID:
        return errors.STREAM_EXHAUSTED
    new_id = max(options.least_id, next_id(stream.last_id))
    if new_id > options.greatest_id:
        return errors.STREAM_ID_TOO_SMALL
    stream.append(new_id, strings)
    stream.expire_idempotent_ids(stamp_ms)
    if options.producer:
        stream.add_idempotent_id(options.producer, options.idempotent_id, new_id)
    options.trim(keyspace, stream)
    keyspace.save_collection(key, stream)
    return format_id(new_id)


@command(
    "XTRIM key (MAXLEN | MINID) [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
    "write; delete; 5.0.0",
    "Delete the oldest entries of a stream",
)
def xtrim(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    options = _Options(keyspace.command_level)
    options.read(arguments, is_adding=False)
    key = arguments[1]
    stream = keyspace.get_for_update(key, Stream)
    trimmed = options.trim(keyspace, stream)
    if trimmed:
        keyspace.save_collection(key, stream)
    return trimmed


@attrs.define
class _Options:
    """What stands behind the key of XADD and XTRIM, as far as it has been read."""

    command_level: int
    least_id: StreamId = FIRST_ID  # of the new entry; for `*` the time
    greatest_id: StreamId = LAST_ID
    creates_stream: bool = True
    length_max: int | None = None  # MAXLEN
    min_id: StreamId | None = None  # MINID
    is_approximate: bool = False  # ~
    limit: int | None = None
    policy: bytes = b""  # KEEPREF, which is usual, DELREF or ACKED
    producer: bytes = b""  # IDMP, IDMPAUTO: which client has made the entry,
    idempotent_id: bytes = b""  # and IDMP: by which id the client knows the entry
    has_id: bool = False  # it is not `*`
    next_arg_index: int = 2  # the place of the first argument that is not an option

    def read(self, arguments: Request, *, is_adding: bool) -> None:
        """Read the options, and behind those of XADD the id."""
        while self.next_arg_index < len(arguments):
            word = arguments[self.next_arg_index].upper()
            has_argument = self.next_arg_index + 1 < len(arguments)
            if word in {b"MAXLEN", b"MINID"} and has_argument:
                self._read_threshold(word, arguments)
            elif word == b"LIMIT" and has_argument:
                self.next_arg_index += 1
                self.limit = read_at_least(
                    arguments[self.next_arg_index], 0, errors.NEGATIVE_TRIM_LIMIT
                )
            elif self._is_policy_option(word):
                self.policy = word
            elif is_adding and word == b"NOMKSTREAM":
                self.creates_stream = False
            elif is_adding and self._is_producer_option(word, arguments):
                self._read_producer(word, arguments)
            elif is_adding:
                self._read_id(word)
                break
            else:
                raise CommandError(errors.SYNTAX)
            self.next_arg_index += 1
        self._validate(is_adding=is_adding)

    def _is_policy_option(self, word: bytes) -> bool:
        is_known = self.command_level >= NEWEST_OPTIONS_LEVEL
        return is_known and not self.policy and word in POLICIES

    def _is_producer_option(self, word: bytes, arguments: Request) -> bool:
        is_known = (
            self.command_level >= NEWEST_OPTIONS_LEVEL and word in _PRODUCER_OPTION_ARG_COUNTS
        )
        return is_known and self.next_arg_index + _PRODUCER_OPTION_ARG_COUNTS[word] < len(arguments)

    def _read_producer(self, word: bytes, arguments: Request) -> None:
        if self.producer:
            raise CommandError(errors.TWO_PRODUCERS)
        count = _PRODUCER_OPTION_ARG_COUNTS[word]
        said = arguments[self.next_arg_index + 1 : self.next_arg_index + 1 + count]
        self.next_arg_index += count
        if not all(said):
            missing = "idempotent" if said[0] else "producer"
            raise CommandError(errors.empty_producer(word.decode(), missing))
        self.producer, self.idempotent_id = said[0], said[-1] if word == b"IDMP" else b""

    def _read_threshold(self, word: bytes, arguments: Request) -> None:
        if self.length_max is not None or self.min_id is not None:
            raise CommandError(errors.MAXLEN_WITH_MINID)
        self.next_arg_index += 1
        if arguments[self.next_arg_index] in {b"~", b"="} and self.next_arg_index + 1 < len(
            arguments
        ):
            self.is_approximate = arguments[self.next_arg_index] == b"~"
            self.next_arg_index += 1
        threshold = arguments[self.next_arg_index]
        if word == b"MINID":
            self.min_id = read_id(threshold)
            return
        self.length_max = read_at_least(threshold, 0, errors.NEGATIVE_TRIM_LENGTH)

    def _read_id(self, text: bytes) -> None:
        if text == b"*":
            return
        self.has_id = True
        least = greatest = text
        if text.endswith(b"-*"):  # only the time is said
            least, greatest = text[:-1] + b"0", text[:-1] + b"%d" % NUMBER_MAX
        self.least_id = read_id(least)
        self.greatest_id = read_id(greatest)

    def _validate(self, *, is_adding: bool) -> None:
        if self.producer and self.has_id:
            raise CommandError(errors.PRODUCER_WITH_ID)
        trims = self.length_max is not None or self.min_id is not None
        if self.limit and not trims:
            raise CommandError(errors.LIMIT_WITHOUT_TRIMMING)
        if not trims and not is_adding:
            raise CommandError(errors.NO_TRIMMING)
        if self.limit is not None and not self.is_approximate:
            raise CommandError(errors.LIMIT_WITHOUT_APPROXIMATE)

    def trim(self, keyspace: Keyspace, stream: Stream) -> int:
        """Take away what is too much; return how many entries."""
        count = 0
        if self.length_max is not None:
            count = max(len(stream) - self.length_max, 0)
        elif self.min_id is not None:
            count = stream.entries.count_before(self.min_id)
        if self.policy in {DELREF, ACKED}:  # each entry is looked at, so `~` means only its limit
            if self.limit and self.limit < min(len(stream), _APPROXIMATE_TRIM_ENTRIES):
                return 0
            if self.is_approximate:
                count = min(
                    count, (_APPROXIMATE_TRIM_LIMIT if self.limit is None else self.limit) or count
                )
            return trim_by_policy(stream, self.policy, count, self.min_id or AFTER_LAST_ID)
        if self.is_approximate:
            # Not by the blocks in which the entries are: a restored node may have others.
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
    texts: Request,
) -> Steps[Reply]:
    """Change a stream for each id, all of which must be right; answer for how many that did something."""
    ids: list[StreamId] = []
    for some in iter_chunks(texts):
        ids += [read_id(text) for text in some]
        yield
    count = 0
    for found in iter_chunks(ids):
        count += sum(map(change, found))
        yield
    if count:
        keyspace.save_collection(key, stream)
    return count


@command(
    "XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
    "write denyoom fast; update; 5.0.0",
    "Set the last id of a stream",
)
def xsetid(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    last_id = read_id(arguments[2])
    options = read_options(
        arguments, ENTRIESADDED=at_least_parser(0, errors.NEGATIVE_ENTRIES_ADDED)
    )
    deleted = read_id(options.get_bytes("MAXDELETEDID", b"0"))
    if deleted > last_id:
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
    if deleted != FIRST_ID:
        stream.max_deleted_id = deleted
    keyspace.save_collection(key, stream)
    return OK


@command(
    "XCFGSET key [IDMP-DURATION idmp-duration] [IDMP-MAXSIZE idmp-maxsize]",
    "write fast; update; 8.6.0",
    "Set for how long, and for how many entries, a stream recognizes what XADD IDMP sends again",
    level=4,
)
def xcfgset(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply:
    _, key, *words = arguments
    if keyspace.get(key) is None:
        return errors.NO_SUCH_KEY
    stream = keyspace.get_for_update(key, Stream)
    if not words:
        return errors.NO_PARAMETER
    settings: dict[bytes, int] = {}
    for word, text in zip_longest(words[::2], words[1::2]):
        option = word.upper()
        if option not in _PRODUCER_LIMITS or text is None:
            return errors.SYNTAX
        if option in settings:
            return errors.specified_twice(option.decode())
        number = read_integer(text)
        greatest, unit = _PRODUCER_LIMITS[option]
        if not 1 <= number <= greatest:
            return errors.not_between(option.decode(), greatest, unit)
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
    "XREVRANGE key end start [COUNT count]", "readonly; 5.0.0", "Return entries, the last first"
)
def xrevrange(keyspace: Keyspace, arguments: Request, _stamp_ms: int) -> Reply | Incremental[Reply]:
    return _xrange(keyspace, arguments, arguments[3], arguments[2], is_reversed=True)


def _xrange(
    keyspace: Keyspace, arguments: Request, first: bytes, last: bytes, *, is_reversed: bool
) -> Reply | Incremental[Reply]:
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
    chosen = islice(records, count)
    some = list(islice(chosen, ELEMENTS_AT_ONCE + 1))
    return keyspace.build_reply(map(entry_reply, chain(some, chosen)), len(some), tuple)


def read_bounds(first: bytes, last: bytes) -> tuple[StreamId, StreamId]:
    """Read a range of ids, perhaps with `-`, `+` and `(`; the second one returned is outside."""
    first_id = read_start(first)
    is_open = last[:1] == b"(" and len(last) > 1
    last_id = required(_read_bound(last, NUMBER_MAX), errors.INVALID_STREAM_ID)
    if is_open:
        if last_id == FIRST_ID:
            raise CommandError(errors.INVALID_END_ID)
        return first_id, last_id
    return first_id, next_id(last_id)


def read_start(text: bytes) -> StreamId:
    """Read where a range of ids begins."""
    first_id = required(_read_bound(text, 0), errors.INVALID_STREAM_ID)
    if text[:1] == b"(" and len(text) > 1:
        if first_id == LAST_ID:
            raise CommandError(errors.INVALID_START_ID)
        return next_id(first_id)
    return first_id


def _read_bound(text: bytes, missing_number: int) -> StreamId | None:
    if text in {b"-", b"+"}:
        return FIRST_ID if text == b"-" else LAST_ID
    return parse_id(text.removeprefix(b"(") if len(text) > 1 else text, missing_number)


def entry_reply(record: bytes) -> tuple[Reply, ...]:
    """Show an entry: its id, and its fields and values."""
    return format_id(record), decode_entry_fields(record)


def has_newest_options(request: Request) -> bool:
    """Whether an XADD or XTRIM has options that came with `NEWEST_OPTIONS_LEVEL`."""
    options = _Options(NEWEST_OPTIONS_LEVEL)
    try:  # noqa: SIM105 - `suppress` would take as long as the rest
        options.read(request, is_adding=request[0].upper() == b"XADD")
    except CommandError:
        pass
    return bool(options.policy or options.producer)
