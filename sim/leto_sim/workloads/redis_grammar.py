"""A grammar-based generator of random Redis requests, whose arguments are mostly valid.

`requests.txt` has one line of syntax for each command. Its terms are literals, placeholders such as
`key`, and choices such as `( a | b )`.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from hashlib import sha1
from importlib.resources import files
from random import Random
from typing import Final, TypeAlias

import attrs

from leto.kv.types.conditions import digest_of
from leto.resp import Request

KEY_TYPES: Final = (
    *("string", "number", "counter", "hash", "list", "set", "scores", "stream", "places"),
)
_VALUES: Final = (*b"a b c 1 2 30 2.5".split(), b"", b"w\xff\x00\r\n", b"long" * 15)
_JUNK: Final = (b"", b"-1", b"x", b"1e400", b"9223372036854775808", b"\xff", b"nan")
_WRONG_TYPE_SHARE: Final = 0.1  # probability of reusing a recent key, which may have another type
_RECENT_KEYS_MAX: Final = 8
_RECENT_KEY_SHARE: Final = 0.9  # probability of reusing a recent key where any type is valid
_MALFORMED_SHARE: Final = 0.05  # probability of corrupting an argument
_REPEATED_MAX: Final = 3

_SET_SCRIPT: Final = b"return redis.call('SET', KEYS[1], ARGV[1])"
_GET_SCRIPT: Final = b"return redis.call('GET', KEYS[1])"
_SCRIPTS: Final = (
    _SET_SCRIPT,
    b"redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('LRANGE', KEYS[1], 0, -1)",
    b"return {redis.pcall('INCR', KEYS[1]), math.random(100), redis.call('TIME')[1], {1.5, 'x'}}",
    b"return {pcall(cjson.decode, ARGV[1]), string.format('%.17g', math.exp(-0.052)), #ARGV}",
    b"return redis.error_reply('READONLY by a script')",
    b"redis.call('DEL', KEYS[1]) return redis.call('HSET', KEYS[1], 'f', tostring({}))",
)
# This script's result reveals how much memory it may use.
_MEMORY_HOG_SCRIPT: Final = (
    b"local kept, n = {}, 0 while pcall(function() kept[n] = string.rep('x', 2^20 + n) end)"
    b" do n = n + 1 end redis.call('SET', KEYS[1], n) return n"
)
LIBRARY: Final = b"""#!lua name=shelf
redis.register_function('put', function(keys, words) return redis.call('SET', keys[1], words[1]) end)
redis.register_function('call', function(keys, words) return redis.call(unpack(words)) end)
redis.register_function{function_name='look', flags={'no-writes'},
    callback=function(keys) return redis.call('GET', keys[1]) end}
"""
_MEMORY_HOG_PROBABILITY: Final = 0.02


@attrs.frozen
class _Alternatives:
    """A choice in a command's syntax: `( a | b )`, or `( a | b )+` if it may repeat."""

    options: tuple[_Terms, ...]
    is_repeated: bool


_Terms: TypeAlias = tuple["str | _Alternatives", ...]


@attrs.frozen(kw_only=True)
class CommandSyntax:
    """The syntax of one command, parsed from a line of `requests.txt`."""

    name: str  # as in Leto's command table
    terms: _Terms = attrs.field(repr=False)
    is_always_rejected: bool  # the expected reply is an error
    disturbs_others: bool  # it may affect other clients or their data
    is_admin: bool  # only sent by administrative clients


@cache
def load_syntaxes() -> Sequence[CommandSyntax]:
    """Parse `requests.txt`, and return the syntax of each command."""
    lines = files(__package__).joinpath("requests.txt").read_text(encoding="utf-8").splitlines()
    return [parse_syntax(line) for line in lines if not line.startswith("#")]


def parse_syntax(line: str) -> CommandSyntax:
    """Parse one command's syntax, with an optional leading marker for its flags."""
    symbols = line.split()
    marker = symbols.pop(0) if symbols[0] in {"-", "!", "$"} else ""
    name = symbols[0].lower()
    return CommandSyntax(
        name=name,
        terms=_parse_terms(iter(symbols)),
        is_always_rejected=marker == "-",
        disturbs_others=marker == "!",
        is_admin=marker == "$",
    )


def _parse_terms(symbols: Iterator[str]) -> _Terms:
    """Parse symbols into literals, placeholders and bracketed choices."""
    return tuple(_parse_alternatives(symbols) if symbol == "(" else symbol for symbol in symbols)


def _parse_alternatives(symbols: Iterator[str]) -> _Alternatives:
    """Parse the `|`-separated options that follow a `(`, consuming the matching bracket."""
    depth, options, symbol = 1, [list[str]()], ""
    for symbol in symbols:
        depth += (symbol == "(") - symbol.startswith(")")
        if not depth:
            break
        if symbol == "|" and depth == 1:
            options.append([])
        else:
            options[-1].append(symbol)
    return _Alternatives(tuple(_parse_terms(iter(option)) for option in options), symbol == ")+")


class RequestGenerator:
    """A generator of random requests for one client.

    `values_from_replies` has values taken from earlier replies: a `session` ID, a `client` ID and a
    `dump` payload. `parameters` has the names of the CONFIG parameters. `omitted_share` is the
    probability that an optional part of a command is left out; even at 0, that is one of the random
    choices.
    """

    def __init__(self, rng: Random, now_ms: Callable[[], int], prefixes: Sequence[bytes]) -> None:
        """Set up the functions that draw each placeholder's values. Keys start with `prefixes`."""
        self.values_from_replies = {
            "session": b"999999",
            "client": b"0",
            "dump": b"\x00\x01x\x0b\x00",
        }
        self.parameters: Sequence[bytes] = [b"maxmemory"]
        self.omitted_share = 0.0
        self.keys_per_type = 2
        self._rng = rng
        self._prefixes = prefixes
        self.recent_keys = deque[bytes](maxlen=_RECENT_KEYS_MAX)
        any_of = rng.choice

        def between(low: int, high: int) -> Callable[[], bytes]:
            """Return a function that draws an integer from `low` to `high`, as an argument."""
            return lambda: b"%d" % rng.randint(low, high)

        def one_of(text: str) -> Callable[[], bytes]:
            """Return a function that draws one of the space-separated words in `text`."""
            choices = text.encode().split()
            return lambda: any_of(choices)

        def degrees(high: int, special: str) -> Callable[[], bytes]:
            """Return a function that draws a coordinate within ±`high`, or a `special` value."""
            special_values = special.encode().split()
            return lambda: any_of((any_of(special_values), b"%d.5" % rng.randint(-high, high - 1)))

        def timestamp(unit_ms: int) -> Callable[[], bytes]:
            """Return a function that draws a Unix time near the present, in units of `unit_ms`."""
            return lambda: b"%d" % ((now_ms() + rng.randint(-1_000, 9_000)) // unit_ms)

        self._generators: Mapping[str, Callable[[], bytes]] = {
            **{name: self._key_generator(name) for name in KEY_TYPES},
            "key": self._key_generator(None),
            "value": lambda: any_of(_VALUES),
            "integer": one_of("1 1 2 -3 100 9223372036854775807"),
            "float": one_of("0.1 -2 3e3 inf"),
            "count": between(0, 5),
            "index": between(-4, 4),
            "offset": between(0, 20),
            "bit": between(0, 1),
            "cursor": one_of("0 0 0 7"),
            "database": one_of("0 0 0 1 2 16"),
            "seconds": one_of("1 2 0"),
            "ms": between(1, 50),
            "second": timestamp(1000),
            "instant": timestamp(1),
            "second-*": lambda: timestamp(1)() + b"-*",
            "timeout": one_of("0.01 0.1 0.2 -1"),
            "width": one_of("u1 u8 i5 i8 u63 i64"),
            "digest": lambda: digest_of(any_of(_VALUES)),
            "field": one_of("f g h n"),
            "lookup": lambda: any_of(prefixes) + any_of((b"string*", b"hash*->f")),
            "pattern": one_of("* s* *1 [a-m]* ?"),
            "score": one_of("1 2 2 -1.5 3e2 inf 0 -inf"),
            "bound": one_of("-inf +inf 1 (1 2 (2 (3e2"),
            "lex": one_of("- + [a (a [b (b [c"),
            "longitude": degrees(180, "2.35 13.4 0 -180 181"),
            "latitude": degrees(85, "48.8 52.5 0 85 -90"),
            "distance": between(500, 9_000),
            "id": one_of("1-1 1-1 2-1 2-1 3-1 1-2 0-3 0-0"),
            "limit": one_of("1 2 (1-1 (2-1 (3"),
            "group": one_of("g1 g1 g1 g2"),
            "member": one_of("ann ann eve eve zoe"),
            "user": one_of("ann eve"),
            "rule": one_of("on off nopass >pw ~a* allkeys resetkeys +@read -get +@all %R~s* &c*"),
            "channel": one_of("c1 c2"),
            "events": one_of("KEA KEA Kx Eg$ KElsz"),
            "node": one_of("id1 id2 id3 id4 10.0.0.2:5379"),
            "parameter": lambda: any_of(self.parameters),
            "setting": one_of("0 1 10 200 -1 1kb 20kb 1mb auto yes no KEA"),
            "none": lambda: b"0",
            "ticket": one_of("1.2.3 x"),
            "script": lambda: (
                _MEMORY_HOG_SCRIPT if rng.random() < _MEMORY_HOG_PROBABILITY else any_of(_SCRIPTS)
            ),
            "script_ro": lambda: _GET_SCRIPT,
            "sha": lambda: sha1(any_of(_SCRIPTS)).hexdigest().encode(),  # noqa: S324 - Redis uses SHA-1
            "sha_ro": lambda: sha1(_GET_SCRIPT).hexdigest().encode(),  # noqa: S324 - as above
            "library": lambda: LIBRARY,
            **{
                name: lambda name=name: self.values_from_replies[name]
                for name in self.values_from_replies
            },
        }

    def draw_request(self, syntax: CommandSyntax) -> Request:
        """Return a random request for the command, occasionally with a corrupted argument."""
        request = [arg for term in syntax.terms for arg in self._expand(term)]
        must_be_valid = syntax.name.endswith("subscribe")  # these get one reply per channel
        if len(request) > 1 and not must_be_valid and self._rng.random() < _MALFORMED_SHARE:
            index = self._rng.randrange(1, len(request))
            request[index : index + 1] = self._rng.choice(
                ([], [self._rng.choice(_JUNK)], [b"x", b"y"])
            )
        return tuple(request)

    def _expand(self, term: str | _Alternatives) -> Sequence[bytes]:
        """Expand a term into arguments: a placeholder's random value, a literal, or a choice."""
        if isinstance(term, str):
            generator = self._generators.get(term)
            return [term.encode() if generator is None else generator()]
        if self.omitted_share and () in term.options and self._rng.random() < self.omitted_share:
            return ()
        times = self._rng.randint(1, _REPEATED_MAX) if term.is_repeated else 1
        chosen = [self._rng.choice(term.options) for _ in range(times)]
        return [arg for option in chosen for subterm in option for arg in self._expand(subterm)]

    def _key_generator(self, data_type: str | None) -> Callable[[], bytes]:
        """Return a function that draws keys which usually hold a value of `data_type`.

        If that is None, any type will do. Recent keys are sometimes reused, whatever their type.
        """

        def draw() -> bytes:
            """Return a recently used key, or else a random key named after its data type."""
            rng = self._rng
            if self.recent_keys and rng.random() < (
                _WRONG_TYPE_SHARE if data_type else _RECENT_KEY_SHARE
            ):
                return rng.choice(self.recent_keys)
            prefix, key_type = rng.choice(self._prefixes), data_type or rng.choice(KEY_TYPES)
            key = b"%b%b%d" % (prefix, key_type.encode(), rng.randint(1, self.keys_per_type))
            self.recent_keys.append(key)
            return key

        return draw
