"""Random requests, generated from each command's declared syntax.

Most are valid, so that they have an effect. Some have an extra, missing or invalid argument.
"""

from leto.kv import find_command
from leto.kv.types.conditions import digest_of

KEYS = [b"a", b"a", b"b", b"c"]
VALUES = [b"0", b"1", b"5", b"-3", b"10", b"2.5", b"x", b"", b"yes", b"9223372036854775807"]
NUMBERS = [0, 1, 1, 2, 2, 3, -1, 10]
WRONG = [b"", b"x", b"0", b"-1", b"FIELDS", b"NX", b"99999999999999999999", b"01", b"a"]
IDS = [b"%d-%d" % (number // 3 + 1, number % 3) for number in range(1, 60)]
ELEMENTS = [b"f", b"g", b"h", b"1"]
# By the names of arguments.
WORDS = {
    "field": ELEMENTS,
    "member": ELEMENTS,
    "element": ELEMENTS,
    "pivot": ELEMENTS,
    "group": [b"readers", b"readers", b"others"],
    "consumer": [b"one", b"two"],
    "id": IDS,
    "threshold": [b"0", b"1", b"2", b"3", b"5-0"],
    "start": [b"-", b"2-0", b"(4-1", b"0", b"1"],
    "end": [b"+", b"9", b"(4-1", b"-1", b"2"],
    "min-idle-time": [b"0", b"100000"],
    "idmp-duration": [b"0", b"1", b"1000", b"86401"],
    "idmp-maxsize": [b"0", b"1", b"1000", b"10001"],
    "pattern": [b"*", b"f*", b"[ag]"],
    "cursor": [b"0"],
    "digest": [digest_of(b"1"), digest_of(b"x"), b"0123456789abcdef"],
    # Times that are over, or are not for long after the test.
    "seconds": [b"100000000", b"100000", b"200000", b"0"],
    "milliseconds": [b"100000000", b"200000000", b"0"],
    "unix-time-seconds": [b"20000000000", b"30000000000", b"1"],
    "unix-time-milliseconds": [b"20000000000000", b"30000000000000", b"1"],
}
COUNTED = {"numkeys", "numfields", "numids"}


def random_request(rng, name):
    """A request of this command, or of a subcommand such as `XGROUP|CREATE`."""
    if name in {b"XREAD", b"XREADGROUP"}:
        return _reading(rng, name)
    first, _, second = name.partition(b"|")
    command = find_command(first)
    assert command is not None
    request = [first, *([second] if second else [])]
    request += _sequence(rng, command.subcommand_of(tuple(request)).arguments)
    if rng.random() < 0.06:
        at = rng.randrange(len(name.split(b"|")), len(request) + 1)
        request[at : at + rng.randrange(2)] = rng.choice([[], [rng.choice(WRONG)]])
        if b"GET" in request[3:]:  # Redis 8.8 has two replies to SET key value GET IFDEQ wrong
            request = request[:3]
    return tuple(request)


def _reading(rng, name):
    """Entries of streams, as syntax alone does not tell: an id for each key, and no waiting."""
    words = [name]
    if name == b"XREADGROUP":
        words += (b"GROUP", rng.choice(WORDS["group"]), rng.choice(WORDS["consumer"]))
        words += rng.choice([(), (), (b"NOACK",), (b"CLAIM", b"0"), (b"CLAIM", b"100000")])
    words += rng.choice([(), (b"COUNT", rng.choice([b"0", b"1", b"2"]))])
    keys = rng.sample([b"a", b"b", b"c"], rng.choice([1, 1, 2]))
    usual = [b">"] if name == b"XREADGROUP" else [b"$", b"+", b"0"]
    ids = [rng.choice([*usual, *usual, rng.choice(IDS)]) for _ in keys]
    return (*words, b"STREAMS", *keys, *ids)


def _sequence(rng, arguments):
    made = []
    arguments = list(arguments)
    while arguments:
        argument = arguments.pop(0)
        if argument.is_optional and rng.random() < 0.6:
            continue
        if argument.name in COUNTED:
            count = rng.randint(1, 3)
            counted = arguments.pop(0)
            made += [_token(argument)] if argument.token else []
            made += [b"%d" % count]
            for _ in range(count):
                made += _one(rng, counted)
            continue
        for _ in range(rng.choice([1, 1, 2, 3]) if argument.is_multiple else 1):
            made += _one(rng, argument)
    return made


def _token(argument):
    return argument.token.encode()


def _one(rng, argument):
    if argument.kind == "pure-token":
        return [_token(argument)]
    first = [_token(argument)] if argument.token else []
    if argument.kind == "oneof":
        if (
            argument.parts[0].token == "*"
        ):  # an id made of the time is not the same for both servers
            return [rng.choice([b"9-*", b"10-*", *IDS[20:30]])]
        return first + _one(rng, rng.choice(argument.parts))
    if argument.kind == "block":
        return first + _sequence(rng, argument.parts)
    if argument.kind == "key":
        return [*first, rng.choice(KEYS)]
    if argument.name in WORDS:
        return [*first, rng.choice(WORDS[argument.name])]
    if argument.kind in {"integer", "double"}:
        return [*first, b"%d" % rng.choice(NUMBERS)]
    return [*first, rng.choice(VALUES)]
