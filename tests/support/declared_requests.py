"""Requests that cover each command's declared syntax systematically.

They are lists of words, in which `KEY`, `CHANNEL` and `NAME` are placeholders. A `NAME` is any
argument whose text a client may choose freely.
"""

from itertools import chain, permutations, product

KEY, CHANNEL, NAME = "<key>", "<channel>", "<name>"

# By the names of arguments. The times are short, so that no command waits for long.
_VALUES = {"timeout": "0.001", "script": "return 1", "id": "0", "numkeys": "1", "count": "1"}


def _spellings(command, argument):
    """Return the ways to write an argument, each with the least number of words."""
    token = [argument.token] if argument.token else []
    if argument.kind == "pure-token":
        return [token]
    if argument.kind == "oneof":
        return [token + words for part in argument.parts for words in _spellings(command, part)]
    if argument.kind == "block":
        parts = [_spellings(command, part)[0] for part in argument.parts if not part.is_optional]
        return [[*token, *chain(*parts)]]
    if argument.kind == "key":
        return [[*token, KEY]]
    if "channel" in argument.name or command.name == "psubscribe":
        return [[*token, CHANNEL]]
    return [[*token, _VALUES.get(argument.name, NAME if argument.kind == "string" else "1")]]


def _required(command):
    return [_spellings(command, each)[0] for each in command.arguments if not each.is_optional]


def _options(command):
    optional = [argument for argument in command.arguments if argument.is_optional]
    return [words for argument in optional for words in _spellings(command, argument)]


def _with_name(command, parts):
    return [*command.name.upper().split("|"), *chain(*parts)]


def _without_repetitions(command, requests):
    distinct = dict.fromkeys(map(tuple, requests))
    return [list(words) for words in distinct if command.accepts_arg_count(len(words))]


def keywords_of(command):
    """Return the keywords of a command's syntax, in their order."""
    spellings = chain(*[_spellings(command, argument) for argument in command.arguments])
    return list(dict.fromkeys(word for word in chain(*spellings) if word.isupper()))


def usual_requests(command):
    """Return the command without options, and with each option in its declared place."""
    requests = []
    for chosen in (None, *command.arguments):
        given = [each for each in command.arguments if each is chosen or not each.is_optional]
        choices = [_spellings(command, each)[: None if each is chosen else 1] for each in given]
        requests += [_with_name(command, parts) for parts in product(*choices)]
    return _without_repetitions(command, requests)


def unusual_requests(command):
    """Return the command with up to two more parts, in any order and in any place.

    Such a part is an option, or a repetition of a required part that starts with a keyword. Each
    `NAME` is also replaced with each keyword.
    """
    required = _required(command)
    extras = _options(command) + [words for words in required if words[0].isupper()]
    keywords, requests = keywords_of(command), []
    for extra in [(), *permutations(extras, 1), *permutations(extras, 2)]:
        for place in range(len(required) + 1):
            words = _with_name(command, [*required[:place], *extra, *required[place:]])
            requests.append(words)
            for index in [index for index, word in enumerate(words) if word == NAME]:
                requests += [[*words[:index], each, *words[index + 1 :]] for each in keywords]
    return _without_repetitions(command, requests)


def repeated_options(command, count):
    """Return the command with each option `count` times, in each place among the required parts."""
    required = _required(command)
    return [
        _with_name(command, [*required[:place], option * count, *required[place:]])
        for option in _options(command)
        for place in range(len(required) + 1)
    ]


def fill_in(words, keys):
    """Return the request, with the next of `keys` in place of each key and each channel."""
    keys = iter(keys)
    words = [next(keys) if word in {KEY, CHANNEL} else word for word in words]
    return tuple([b"1" if word == NAME else word.encode() for word in words])
