"""The ACL and the router find a request's keys with another parser than the command itself.

So each command gets requests from its declared syntax here, and the two results are compared.
"""

from itertools import count

import pytest

from leto.control_commands import level_command
from leto.kv import KeyValueMachine, Kind
from leto.kv.commands.request_keys import keys_with_access
from leto.kv.commands.table import all_commands
from leto.kv.requests.normalize import normalize
from leto.kv.storage.keyspace import Keyspace
from leto.levels import COMMAND_LEVEL
from leto.resp import ErrorReply
from tests.support.declared_requests import fill_in, keywords_of, unusual_requests, usual_requests

pytestmark = [pytest.mark.extended, pytest.mark.plain]

# The keys of a script are checked in each command that it calls.
COMMANDS = [each for each in all_commands() if each.runs_in_machine and each.group != "scripting"]
READERS = ("get", "get_string", "get_stored_string", "get_short_string", "get_collection")
WRITERS = ("get_for_update", "save_collection", "put", "replace", "expire_at", "remove", "pop")
FILL = {
    "string": ["SET {} 1"],
    "bitmap": ["SET {} 1"],
    "hyperloglog": ["PFADD {} 1"],
    "list": ["RPUSH {} 1 2"],
    "generic": ["RPUSH {} 1 2"],
    "set": ["SADD {} 1 2"],
    "hash": ["HSET {} 1 1"],
    "sorted-set": ["ZADD {} 1 1 2 2"],
    "geo": ["GEOADD {} 1 1 1"],
    "stream": ["XADD {} 1-1 1 1", "XGROUP CREATE {} 1 0"],
}
# `str.upper` turns these characters into ASCII, and `bytes.upper` does not.
LOOKALIKES = {"ST": "\ufb06", "SS": "\u00df", "FL": "\ufb02", "S": "\u017f", "I": "\u0131"}


def to_request(words):
    return fill_in(words, (f"key{number}" for number in count()))


def machine_with_keys_for(command):
    machine = KeyValueMachine()
    machine.apply(level_command(COMMAND_LEVEL), 1)
    for line in FILL.get(command.group, ()):
        for number in range(4):
            machine.apply(to_request(line.format(f"key{number}").split()), 1)
    return machine


def misspelled_requests(command):
    """Yield the usual requests with a lookalike in one keyword, and with `?` in its place."""
    keywords = keywords_of(command)
    for words in usual_requests(command):
        for index in [index for index, word in enumerate(words) if index and word in keywords]:
            before, keyword, after = words[:index], words[index], words[index + 1 :]
            for letters, lookalike in LOOKALIKES.items():
                if letters in keyword:
                    yield [[*before, keyword.replace(letters, x), *after] for x in (lookalike, "?")]


@pytest.fixture
def touched(monkeypatch):
    """The keys that any keyspace is asked for from now on."""
    keys = set()

    def recording(method):
        def record(keyspace, key, *rest):
            keys.add(key)
            return method(keyspace, key, *rest)

        return record

    for name in (*READERS, *WRITERS):
        monkeypatch.setattr(Keyspace, name, recording(getattr(Keyspace, name)))
    return keys


def test_a_request_touches_only_the_keys_that_are_checked_and_a_read_changes_nothing(touched):
    unchecked, changing_reads, touching = {}, {}, set()
    commands = [command for command in COMMANDS if command.key_specs]
    for command in commands:
        machine = machine_with_keys_for(command)
        misspelled = [words for words, _ in misspelled_requests(command)]
        for words in unusual_requests(command) + misspelled:
            request, fork, changed = normalize(to_request(words)), machine.fork(), {}
            fork.track_dirty_keys(changed)
            touched.clear()

            fork.apply(request, 1)

            checked = {key for key, _ in keys_with_access(command, request) or ()}
            if (touched | changed.keys()) - checked:
                unchecked.setdefault(command.name, request)
            if changed and command.kind_of(request) is Kind.READ:
                changing_reads.setdefault(command.name, request)
            if touched:
                touching.add(command.name)

    assert ({}, {}) == (unchecked, changing_reads)
    assert len(touching) > 0.9 * len(commands)  # the others have no valid request here


def test_a_keyword_with_a_lookalike_letter_is_not_a_keyword():
    accepted = []
    for command in COMMANDS:
        machine = machine_with_keys_for(command)
        for pair in misspelled_requests(command):
            replies = [machine.fork().apply(normalize(to_request(words)), 1) for words in pair]

            if isinstance(replies[0], ErrorReply) != isinstance(replies[1], ErrorReply):
                accepted.append(pair[0])

    assert [] == accepted
