"""The ACL categories of commands, which ACL rules and COMMAND LIST use."""

from functools import cache
from typing import Final

from leto.kv.commands.table import Command, all_commands

# Command groups whose category has a different name. Pub/Sub commands get their category from a
# flag instead.
_CATEGORY_BY_GROUP: Final = {
    "pubsub": "",
    "generic": "keyspace",
    "sorted-set": "sortedset",
    "transactions": "transaction",
}
_CATEGORY_NAMES: Final = (  # in Redis's order
    "keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin"
    " fast slow blocking dangerous connection transaction scripting"
)
CATEGORIES: Final = tuple(_CATEGORY_NAMES.split())


@cache
def categories_of(command: Command) -> tuple[str, ...]:
    """Return the ACL categories of a command or subcommand, from its flags and its group.

    A container command that cannot be called without a subcommand is only in `slow`.

    An arity of -1 means that the name alone is a valid request. The command's group gives a
    category only if no category other than `admin`, `dangerous` or `write` was declared explicitly.
    """
    if command.subcommands and command.arity != -1:
        return ("slow",)
    categories = {*command.categories, "fast" if "fast" in command.flags else "slow"}
    if {"admin", "dangerous", "write"}.issuperset(command.categories):
        categories.add(_CATEGORY_BY_GROUP.get(command.group, command.group))
    if "admin" in command.flags:
        categories |= {"admin", "dangerous"}
    if command.group not in {"scripting", "pubsub"}:
        category_by_flag = {"write": "write", "readonly": "read"}
        categories |= {category_by_flag[flag] for flag in command.flags if flag in category_by_flag}
    categories |= {"pubsub", "blocking"}.intersection(command.flags)
    return tuple([category for category in CATEGORIES if category in categories])


def commands_in_category(category: str) -> list[str]:
    """Return the names of the commands and subcommands in an ACL category."""
    return [command.name for command in all_commands() if category in categories_of(command)]
