"""The command levels of options that were added to a command after the command itself.

One declaration serves both purposes: the leader derives from it the level that a request needs, and
the command's parser rejects the option in a log that has not reached that level.
"""

from collections.abc import Callable, Iterable, Mapping

import attrs

from leto.levels import CONTROL_COMMANDS_LEVEL
from leto.resp import Request


@attrs.frozen
class OptionLevels:
    """The newer options of a command.

    Attributes:
        levels: The level that introduced each option, by the option's upper-case name.
        find: Returns the upper-case names of a request's options. It may include other arguments.
    """

    levels: Mapping[bytes, int]
    find: Callable[[Request], Iterable[bytes]]

    def required_level(self, request: Request) -> int:
        """Return the highest command level that any option of this request needs.

        `find` lists the request's option names. An option that is not in `levels` needs level 1.
        """
        level = 1
        for option in self.find(request):
            level = max(level, self.levels.get(option, 1))
        return level

    def allows(self, option: bytes, command_level: int) -> bool:
        """Return whether a log of this level accepts the option.

        If not, the parser must reject it as older nodes do, because the log may contain such
        requests. Options of level 2 are always accepted, since they are older than this rule.
        """
        return self.levels.get(option, 1) <= max(command_level, CONTROL_COMMANDS_LEVEL)
