"""The matching of keys and channels against the patterns of an ACL selector.

A permission check cannot pause for other clients, and a client chooses how many keys a request has
and how long they are. Most patterns are a name or a prefix, and all of those are tested at once.
Any other pattern must be matched on its own, and may have to examine each byte. A `MatchBudget`
limits that work.
"""

from collections.abc import Iterable
from typing import Final

from leto.kv.generic.glob import Glob, compile_glob

# Costs are estimates in nanoseconds, as in `Glob.cost_per_byte`.
_COST_MAX: Final = 250_000_000
_COST_PER_PATTERN: Final = 200
_RENEWAL: Final = 20_000  # enough for a command with keys of the usual length


class MatchBudget:
    """The work that may still be spent on the checks of one request, transaction or script.

    Attributes:
        spent: The cost of the current command so far.
        is_exhausted: Whether a match for the current command was given up.
    """

    def __init__(self) -> None:
        self._left = _COST_MAX
        self.spent = 0
        self.is_exhausted = False

    def begin_command(self) -> None:
        """Grant a little more work, so that any number of ordinary commands fit into the budget."""
        self._left = min(self._left + _RENEWAL, _COST_MAX)
        self.spent, self.is_exhausted = 0, False

    def try_spend(self, cost: int) -> bool:
        """Deduct `cost` if that much is left, and return whether it was."""
        if cost > self._left:
            self.is_exhausted = True
            return False
        self._left -= cost
        self.spent += cost
        return True


class PatternSet:
    """Glob patterns, of which a key or a channel must match any one."""

    def __init__(self, patterns: Iterable[bytes]) -> None:
        names: list[bytes] = []
        prefixes: list[bytes] = []
        # The other patterns, each with the most bytes that it examines, or None if that is all.
        self._globs: list[tuple[Glob, int | None]] = []
        for pattern in patterns:
            glob = compile_glob(pattern)
            if pattern == glob.prefix:
                names.append(pattern)
            elif pattern == glob.prefix + b"*":
                prefixes.append(glob.prefix)
            else:
                has_inner_star = b"*" in pattern.rstrip(b"*")
                self._globs.append((glob, None if has_inner_star else len(pattern)))
        self._names = frozenset(names)
        self._prefixes = tuple(prefixes)

    @property
    def needs_budget(self) -> bool:
        """True if some pattern is neither a name nor a prefix."""
        return bool(self._globs)

    def matches(self, name: bytes, budget: MatchBudget | None) -> bool:
        """Return whether a pattern matches, before the budget, if there is one, is exhausted."""
        if name.startswith(self._prefixes) or name in self._names:
            return True
        for glob, bytes_max in self._globs:
            if budget is not None and not budget.try_spend(_cost_of(glob, bytes_max, name)):
                return False
            if glob.matches(name):
                return True
        return False


def _cost_of(glob: Glob, bytes_max: int | None, name: bytes) -> int:
    if not name.startswith(glob.prefix):
        return _COST_PER_PATTERN
    examined_bytes = len(name) if bytes_max is None else min(len(name), bytes_max)
    return _COST_PER_PATTERN + glob.cost_per_byte * examined_bytes + len(name)  # it may be copied
