"""The categories of commands, by which ACL rules and COMMAND LIST choose them."""

from functools import cache
from typing import Final

from leto.kv.commands.table import Command, all_commands

# Of groups that are called otherwise; what is told of channels has a flag that says so.
_CATEGORY_BY_GROUP: Final = {
    "pubsub": "",
    "generic": "keyspace",
    "sorted-set": "sortedset",
    "transactions": "transaction",
}
_CATEGORY_NAMES: Final = (  # as Redis does
    "keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin"
    " fast slow blocking dangerous connection transaction scripting"
)
CATEGORIES: Final = tuple(_CATEGORY_NAMES.split())


@cache
def categories_of(command: Command) -> tuple[str, ...]:
    """Those of a command or subcommand. A container is nothing without a subcommand, but slow."""
    if command.subcommands and command.arity != -1:
        return ("slow",)
    found = {*command.categories, "fast" if "fast" in command.flags else "slow"}
    if {"admin", "dangerous", "write"}.issuperset(command.categories):
        found.add(_CATEGORY_BY_GROUP.get(command.group, command.group))
    if "admin" in command.flags:
        found |= {"admin", "dangerous"}
    if command.group not in {"scripting", "pubsub"}:
        words = {"write": "write", "readonly": "read"}
        found |= {words[flag] for flag in command.flags if flag in words}
    found |= {"pubsub", "blocking"}.intersection(command.flags)
    return tuple([one for one in CATEGORIES if one in found])


def commands_in_category(category: str) -> list[str]:
    """The names of its commands and subcommands."""
    return [one.name for one in all_commands() if category in categories_of(one)]
