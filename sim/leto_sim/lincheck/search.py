"""Whether a history of operations is linearizable: Wing and Gong's search with Lowe's memory.

It looks for an order of the operations, each taking effect at one moment between its invocation and
its return, in which every one returned what the model says. Each key is searched for itself, since
a history is linearizable exactly if each key's is (Herlihy and Wing's locality), and in turns, so
that one hopeless key does not hide an easy violation. Three rules leave out what need not be tried:

    1. an operation that changes no state and fits this one comes at once: in whatever
       order there is, it could be moved to the front;
    2. an operation that never returned and would change nothing now does not come now;
    3. the state is not changed while an operation has yet to find it that could find it at no
       other time (`find_required_successors`). Where writes can be told from each other, little is left to try.
"""

from bisect import bisect_left
from collections.abc import Callable, Generator, Hashable, Iterable, Sequence
from functools import cache
from itertools import pairwise
from math import inf
from typing import Final, Generic

import attrs

from leto_sim.lincheck.model import (
    IMPOSSIBLE,
    CommandT,
    Model,
    Operation,
    ResultT,
    States,
    Verdict,
    with_states,
)

STEPS_PER_TURN = 2_000
INITIAL_STATE_INDEX: Final = -1  # in place of an operation's number
DEFAULT_STEP_BUDGET = 2_000_000  # about a second, and 400 MB at worst


@attrs.frozen
class Finding(Generic[CommandT, ResultT]):
    """The verdict, and unless it is good, the key and its operations."""

    verdict: Verdict
    key: Hashable = None
    operations: tuple[Operation[CommandT, ResultT], ...] = ()
    steps: int = 0  # that the models made


def check_history(
    history: Iterable[Operation[CommandT, ResultT]],
    model: Model[CommandT, ResultT],
    step_budget: int = DEFAULT_STEP_BUDGET,
) -> Finding[CommandT, ResultT]:
    """Judges a history: illegal as soon as one key is, unknown if the budget is spent."""
    partitions: dict[Hashable, list[Operation[CommandT, ResultT]]] = {}
    for operation in history:
        partitions.setdefault(operation.key, []).append(operation)
    searches = {key: Search(model, operations) for key, operations in partitions.items()}
    steps = 0
    while searches:
        for key, search in tuple(searches.items()):
            steps -= search.steps
            verdict = next(search.turns)
            steps += search.steps
            if verdict is Verdict.LINEARIZABLE:
                del searches[key]
            elif verdict is Verdict.ILLEGAL:
                return Finding(verdict, key, tuple(partitions[key]), steps)
        if searches and steps >= step_budget:
            key = next(iter(searches))
            return Finding(Verdict.UNKNOWN, key, tuple(partitions[key]), steps)
    return Finding(Verdict.LINEARIZABLE, steps=steps)


class Search(Generic[CommandT, ResultT]):
    """The search for an order of one key's operations; without `Model.decide`, if so wished."""

    def __init__(
        self,
        model: Model[CommandT, ResultT],
        history: Sequence[Operation[CommandT, ResultT]],
        *,
        may_decide: bool = True,
    ) -> None:
        self.steps = 0
        self.operations = model.relevant(history)
        self._model = with_states(model, history)
        self._decided = model.decide(self.operations) if may_decide else None
        # The order that explained the most returns, so far.
        self.longest_order: Sequence[Operation[CommandT, ResultT]] = []
        self.turns = self._search()

    def run(self, step_budget: int) -> Verdict:
        verdict = Verdict.UNKNOWN
        while verdict is Verdict.UNKNOWN and self.steps < step_budget:
            verdict = next(self.turns)
        return verdict

    def _search(self) -> Generator[Verdict, None, None]:
        """Yields `UNKNOWN` after each turn, and at last the verdict, for ever.

        Most histories need no more than a turn. The others are worth some thought first.
        """
        verdict = self._decided or (
            yield from self._try_orders([0] * (len(self.operations) + 1), turns_max=1)
        )
        if verdict is Verdict.UNKNOWN:
            next_after = find_required_successors(self._model, self.operations)
            if next_after is None:
                verdict = Verdict.ILLEGAL
            else:
                verdict = yield from self._try_orders(next_after)
        while True:
            yield verdict

    def _try_orders(  # noqa: PLR0915 - calls are what is slow here
        self, next_after: Sequence[int], turns_max: float = inf
    ) -> Generator[Verdict, None, Verdict]:
        """Yields `UNKNOWN` after each turn; returns the verdict. `next_after`: see `find_required_successors`.

        A *frame* is a point where one of several operations had to be chosen: the choices that
        are left, and what it takes to come back there.
        """
        timeline, operations = Timeline(self.operations), self.operations
        following, is_return = timeline.following, timeline.is_return
        operation_at, take_out = timeline.operation_at, timeline.unlink
        steps_of = [self._model.prepare(operation) for operation in operations]
        may_change = [self._model.may_change(operation) for operation in operations]
        has_returned = [operation.returned is not None for operation in operations]
        to_place = fewest = sum(has_returned)
        state = self._model.initial()
        placed = 0  # bit n: operation n has taken effect
        latest = INITIAL_STATE_INDEX  # the last one that may have changed the state
        order: list[int] = []  # the positions of those, as they took effect
        tried: set[tuple[int, Hashable]] = set()
        frames: list[tuple[list[tuple[int, Hashable]], int, int, int]] = []
        turn_ends = self.steps + STEPS_PER_TURN
        while True:
            choices: list[tuple[int, Hashable]] = []
            position = following[0]
            while position and not is_return[position]:
                number = operation_at[position]
                after = steps_of[number](state)
                self.steps += 1
                if after is IMPOSSIBLE:
                    pass
                elif may_change[number]:
                    if has_returned[number] or after != state:  # else rule 2
                        choices.append((position, after))
                else:  # rule 1
                    take_out(position)
                    order.append(position)
                    placed |= 1 << number
                    to_place -= 1
                position = following[position]
            if not to_place:
                self.longest_order = [operations[operation_at[position]] for position in order]
                return Verdict.LINEARIZABLE
            if waiting := next_after[latest] & ~placed:  # rule 3
                choices = [one for one in choices if waiting == 1 << operation_at[one[0]]]
            here = (placed, state)
            if here in tried:
                choices.clear()
            tried.add(here)
            frames.append((choices, len(order), placed, to_place))
            if self.steps >= turn_ends:
                turns_max -= 1
                if not turns_max:
                    return Verdict.UNKNOWN
                turn_ends = self.steps + STEPS_PER_TURN
                yield Verdict.UNKNOWN
            if not choices and to_place < fewest:
                fewest = to_place
                self.longest_order = [operations[operation_at[position]] for position in order]
            while frames and not frames[-1][0]:
                frames.pop()
            if not frames:
                return Verdict.ILLEGAL
            choices, depth, placed, to_place = frames[-1]
            while len(order) > depth:
                timeline.relink(order.pop())
            position, state = choices.pop()
            latest = operation_at[position]
            take_out(position)
            order.append(position)
            placed |= 1 << latest
            to_place -= has_returned[latest]


def find_required_successors(
    model: Model[CommandT, ResultT], operations: Sequence[Operation[CommandT, ResultT]]
) -> Sequence[int] | None:
    """For each operation, and the beginning, those that must find the state that it left.

    They found what only that one can have left. If this tells what that one has found itself,
    it is a successor in turn. Bit n stands for operation n. None if no order is possible.
    """
    next_after = [0] * (len(operations) + 1)
    returns = [inf if one.returned is None else one.returned for one in operations]
    # What an operation left is there from the first of these moments to the second, at least.
    since = [*returns, -inf]
    # No floats are made of them: nanoseconds since 1970 would be rounded, and seem to overlap.
    until: list[float] = [*(one.invoked for one in operations), -inf]
    writers_of = _find_writers(model, operations)
    for number, operation in enumerate(operations):
        reader, found = number, () if operation.returned is None else model.found(operation)
        while found:
            writers = [
                one
                for one in writers_of(found)
                if one == INITIAL_STATE_INDEX
                or (one != reader and operations[one].invoked <= returns[reader])
            ]
            if len(writers) != 1 or next_after[writers[0]] >> reader & 1:
                break
            (writer,) = writers
            next_after[writer] |= 1 << reader
            since[writer] = min(since[writer], returns[reader])
            until[writer] = max(until[writer], operations[reader].invoked)
            if writer == INITIAL_STATE_INDEX:
                break
            reader, found = writer, model.found_before(operations[writer], found)
    lasting = sorted(span for span in zip(since, until, strict=True) if span[0] < span[1])
    if any(begins < ended for (_, ended), (begins, _) in pairwise(lasting)):
        return None  # two states at once
    for number, operation in enumerate(operations):
        place = bisect_left(lasting, (operation.invoked, -inf))
        is_within = place > 0 and returns[number] < lasting[place - 1][1]
        if is_within and model.may_change(operation):
            return None
    return next_after


def _find_writers(
    model: Model[CommandT, ResultT], operations: Sequence[Operation[CommandT, ResultT]]
) -> Callable[[States], Sequence[int]]:
    """Tells which operations may have left one of some states."""
    leaving: dict[Hashable, list[int]] = {}
    uncertain: list[int] = []
    for number, operation in enumerate(operations):
        if model.may_change(operation):
            left = model.left(operation)
            for state in left:
                leaving.setdefault(state, []).append(number)
            if not left:
                uncertain.append(number)

    @cache
    def writers_of(found: States) -> Sequence[int]:
        writers = [INITIAL_STATE_INDEX] if model.may_be_initial(found) else []
        writers += [number for state in found for number in leaving.get(state, ())]
        return writers + [one for one in uncertain if model.may_leave(operations[one], found)]

    return writers_of


class Timeline(Generic[CommandT, ResultT]):
    """The invocations and returns still to be placed, as a doubly linked list.

    Position 0 is the head; a return that never came has no position.
    """

    def __init__(self, operations: Sequence[Operation[CommandT, ResultT]]) -> None:
        moments: list[tuple[int, bool, int]] = []  # at equal positions invocations come first
        for number, operation in enumerate(operations):
            moments.append((operation.invoked, False, number))
            if operation.returned is not None:
                moments.append((operation.returned, True, number))
        moments.sort()
        self.operation_at = [-1] + [number for _, _, number in moments]
        self.is_return = [False] + [is_return for _, is_return, _ in moments]
        self.return_of = [0] * len(operations)
        for position in range(1, len(self.operation_at)):
            if self.is_return[position]:
                self.return_of[self.operation_at[position]] = position
        self.following = [*range(1, len(self.operation_at)), 0]  # 0 again: the end
        self.previous = [0, *range(len(self.operation_at) - 1)]

    def unlink(self, position: int) -> None:
        """Unlinks an invocation and its return. What follows the invocation is right still."""
        previous, following = self.previous, self.following
        if returned := self.return_of[self.operation_at[position]]:
            before, after = previous[returned], following[returned]
            following[before] = after
            previous[after] = before
        before, after = previous[position], following[position]
        following[before] = after
        previous[after] = before

    def relink(self, position: int) -> None:
        """Undoes the latest `unlink`, which must have been of that position."""
        previous, following = self.previous, self.following
        following[previous[position]] = position
        previous[following[position]] = position
        if returned := self.return_of[self.operation_at[position]]:
            following[previous[returned]] = returned
            previous[following[returned]] = returned
