"""The linearizability search: Wing and Gong's algorithm with Lowe's memoization.

The search looks for an order in which each operation takes effect between its invocation and its
return, and has the result that the model predicts. A history is linearizable exactly if each key's
history is (Herlihy and Wing's locality), so keys are searched separately. They take turns, so that
one hard key cannot hide an easy violation on another.

Four rules prune the search:
    1. An operation that cannot change the state, and matches the current one, is placed
       immediately: any valid order could be rearranged to start with it.
    2. An operation that never returned is not placed while it would change nothing.
    3. The state does not change while an unplaced operation can observe its value at no other time
       (`find_required_successors`). With unique writes, few choices remain.
    4. Operations that never returned and have the same effect are placed in the order of their
       invocations: in any valid order, they could be exchanged to achieve that.
"""

from bisect import bisect_left
from collections.abc import Callable, Generator, Hashable, Iterable, Sequence
from functools import cache
from itertools import pairwise
from math import inf
from typing import Final

import attrs

from leto_sim.lincheck.model import (
    IMPOSSIBLE,
    Model,
    Operation,
    States,
    Verdict,
)

STEPS_PER_TURN = 2_000
_NARROW_TURNS_MAX: Final = 20
INITIAL_STATE_INDEX: Final = -1  # stands for the initial state instead of an operation
DEFAULT_STEP_BUDGET = 2_000_000  # about a second, and at most 400 MB


@attrs.frozen
class Finding[CommandT, ResultT]:
    """The result of `check_history`.

    Attributes:
        verdict: Whether the history is linearizable.
        key: The key that is illegal or undecided; None if the history is linearizable.
        operations: The operations on that key.
        steps: The number of model steps that the search took.
    """

    verdict: Verdict
    key: Hashable = None
    operations: tuple[Operation[CommandT, ResultT], ...] = ()
    steps: int = 0


def check_history[CommandT, ResultT](
    history: Iterable[Operation[CommandT, ResultT]],
    model: Model[CommandT, ResultT],
    step_budget: int = DEFAULT_STEP_BUDGET,
) -> Finding[CommandT, ResultT]:
    """Check whether a history is linearizable.

    Args:
        history: The operations, on any number of keys.
        model: The sequential specification of one key.
        step_budget: The approximate number of model steps after which to give up.

    Returns:
        A finding whose verdict is `ILLEGAL` as soon as one key is, `UNKNOWN` if the budget runs
        out, and `LINEARIZABLE` otherwise.
    """
    operations_by_key: dict[Hashable, list[Operation[CommandT, ResultT]]] = {}
    for operation in history:
        operations_by_key.setdefault(operation.key, []).append(operation)
    searches = {key: Search(model, operations) for key, operations in operations_by_key.items()}
    steps = 0
    while searches:
        for key, search in tuple(searches.items()):
            steps -= search.steps
            verdict = next(search.turns)
            steps += search.steps
            if verdict is Verdict.LINEARIZABLE:
                del searches[key]
            elif verdict is Verdict.ILLEGAL:
                return Finding(verdict, key, tuple(operations_by_key[key]), steps)
        if searches and steps >= step_budget:
            key = next(iter(searches))
            return Finding(Verdict.UNKNOWN, key, tuple(operations_by_key[key]), steps)
    return Finding(Verdict.LINEARIZABLE, steps=steps)


class Search[CommandT, ResultT]:
    """A resumable search for a linearization of one key's operations, in bounded work slices.

    Each `next(turns)` does a bounded amount of work. If `may_decide` is false, the shortcut
    `Model.decide` is not used.
    """

    def __init__(
        self,
        model: Model[CommandT, ResultT],
        history: Sequence[Operation[CommandT, ResultT]],
        *,
        may_decide: bool = True,
    ) -> None:
        """Prepare the search; each `next(self.turns)` then runs one slice of it.

        If `may_decide` is true, first let the model try to give a verdict without a search. `steps`
        counts how often an operation has been tried on a state, which is the measure of work.
        """
        self.steps = 0
        self.operations = model.relevant(history)
        self._model = model
        self._shortcut_verdict = model.decide(self.operations) if may_decide else None
        # The valid partial order that has placed the most completed operations so far.
        self.longest_order: Sequence[Operation[CommandT, ResultT]] = []
        self.turns = self._search()

    def run(self, step_budget: int) -> Verdict:
        """Search until there is a verdict; return `UNKNOWN` if the budget runs out first."""
        verdict = Verdict.UNKNOWN
        while verdict is Verdict.UNKNOWN and self.steps < step_budget:
            verdict = next(self.turns)
        return verdict

    def _search(self) -> Generator[Verdict]:
        """Yield `UNKNOWN` after each turn (a bounded slice of work), and then the verdict forever.

        Most histories are decided within one turn. Only for the others is it worth computing the
        required successors, which prune the search, and starting again.

        An operation's required successors are those that must observe the state that it produces.
        The first attempt passes all-zero bit masks, which means that none is known.
        """
        verdict = self._shortcut_verdict or (
            yield from self._try_orders([0] * (len(self.operations) + 1), turns_max=1)
        )
        if verdict is Verdict.UNKNOWN:
            successors = find_required_successors(self._model, self.operations)
            if successors is None:
                verdict = Verdict.ILLEGAL
            else:
                verdict = yield from self._try_likely_orders_first(successors)
        while True:
            yield verdict

    def _try_likely_orders_first(
        self, successors: Sequence[int]
    ) -> Generator[Verdict, None, Verdict]:
        """Try the orders with few unanswered operations in a row, and only then all orders.

        An outage leaves many such operations, of which few take effect, but each doubles the work.
        """
        unanswered_count = sum(operation.returned is None for operation in self.operations)
        for in_a_row_max in (1, 3):
            if unanswered_count > 2 * in_a_row_max:
                verdict = yield from self._try_orders(successors, _NARROW_TURNS_MAX, in_a_row_max)
                if verdict is Verdict.LINEARIZABLE:
                    return verdict
        return (yield from self._try_orders(successors))

    def _prepare_operations(
        self,
    ) -> tuple[Sequence[Callable[[Hashable], Hashable]], Sequence[bool], Sequence[bool]]:
        """Return each operation's step function, whether it may write, and whether it returned."""
        return (
            [self._model.prepare(operation) for operation in self.operations],
            [self._model.may_change(operation) for operation in self.operations],
            [operation.returned is not None for operation in self.operations],
        )

    def _find_earlier_equivalents(self) -> Sequence[int]:
        """Return for each operation a bit mask of the one that rule 4 places before it, or 0."""
        masks = [0] * len(self.operations)
        latest_masks: dict[Hashable, int] = {}
        for index, operation in sorted(
            enumerate(self.operations), key=lambda pair: pair[1].invoked
        ):
            key = self._model.effect_key(operation) if operation.returned is None else None
            if key is not None:
                masks[index], latest_masks[key] = latest_masks.get(key, 0), 1 << index
        return masks

    def _record_order(self, order: Sequence[int], operation_at: Sequence[int]) -> None:
        """Store a sequence of operations as `longest_order`, the best valid order found so far.

        `order` lists positions in the `EventList`, and `operation_at` maps each to an operation's
        index.
        """
        self.longest_order = [self.operations[operation_at[position]] for position in order]

    def _try_orders(  # noqa: PLR0915 - inlined, because function calls dominate the run time
        self, successors: Sequence[int], turns_max: float = inf, in_a_row_max: int = 0
    ) -> Generator[Verdict, None, Verdict]:
        """Run the backtracking search; return the verdict, and yield after each turn (work slice).

        To place an operation is to choose it as the next one to take effect. The candidates are
        those invoked before the first return that is still unplaced. Each frame on the stack is a
        branch point: the untried choices, and the values needed to backtrack to it.

        Args:
            successors: For each operation, a bit mask of those that must observe the state that it
                produces (see `find_required_successors`).
            turns_max: The number of turns after which to give up and return `UNKNOWN`.
            in_a_row_max: If not 0, the most unanswered operations to place in a row. The verdict
                `ILLEGAL` then proves nothing.
        """
        timeline = EventList(self.operations)
        following, is_return = timeline.following, timeline.is_return
        operation_at, unlink = timeline.operation_at, timeline.unlink
        step_functions, may_change, has_returned = self._prepare_operations()
        earlier_equivalent = self._find_earlier_equivalents()
        unplaced_count = fewest_unplaced = sum(has_returned)
        state = self._model.initial()
        placed = 0  # bit n is set once operation n has taken effect
        last_writer = INITIAL_STATE_INDEX  # the last operation that may have changed the state
        order: list[int] = []  # timeline positions of the placed operations
        tried: set[tuple[int, Hashable]] = set()
        frames: list[tuple[list[tuple[int, Hashable]], int, int, int]] = []
        turn_end_step = self.steps + STEPS_PER_TURN
        while True:
            choices: list[tuple[int, Hashable]] = []
            position = 0 if (placed, state) in tried else following[0]
            while position and not is_return[position]:
                index = operation_at[position]
                next_state = step_functions[index](state)
                self.steps += 1
                if next_state is IMPOSSIBLE:
                    pass
                elif may_change[index]:
                    if has_returned[index] or (  # rules 2 and 4
                        next_state != state and not earlier_equivalent[index] & ~placed
                    ):
                        choices.append((position, next_state))
                else:  # rule 1: place a matching read at once
                    unlink(position)
                    order.append(position)
                    placed |= 1 << index
                    unplaced_count -= 1
                position = following[position]
            if not unplaced_count:
                self._record_order(order, operation_at)
                return Verdict.LINEARIZABLE
            # Rule 3: keep the state until all operations that must observe it are placed.
            if required := successors[last_writer] & ~placed:
                choices = [choice for choice in choices if required == 1 << operation_at[choice[0]]]
            if 0 < in_a_row_max <= len(frames) and frames[-in_a_row_max][3] == unplaced_count:
                choices = [choice for choice in choices if has_returned[operation_at[choice[0]]]]
            memo_key = (placed, state)
            if memo_key in tried:
                choices.clear()
            tried.add(memo_key)
            frames.append((choices, len(order), placed, unplaced_count))
            if self.steps >= turn_end_step:
                turns_max -= 1
                if not turns_max:
                    return Verdict.UNKNOWN
                turn_end_step = self.steps + STEPS_PER_TURN
                yield Verdict.UNKNOWN
            if not choices and unplaced_count < fewest_unplaced:
                fewest_unplaced = unplaced_count
                self._record_order(order, operation_at)
            while frames and not frames[-1][0]:
                frames.pop()
            if not frames:
                return Verdict.ILLEGAL
            choices, depth, placed, unplaced_count = frames[-1]
            while len(order) > depth:
                timeline.relink(order.pop())
            position, state = choices.pop()
            last_writer = operation_at[position]
            unlink(position)
            order.append(position)
            placed |= 1 << last_writer
            unplaced_count -= has_returned[last_writer]


def find_required_successors[CommandT, ResultT](
    model: Model[CommandT, ResultT], operations: Sequence[Operation[CommandT, ResultT]]
) -> Sequence[int] | None:
    """Return, for each operation, a bit mask of those that must observe the state it produces.

    A reader is a required successor of a writer if no other operation can have produced what it
    observed. If that reveals what the writer itself observed, the chain is followed backwards. The
    extra last element is for the initial state. Return None if this already proves the history
    illegal.
    """
    successors = [0] * (len(operations) + 1)
    returns = [
        inf if candidate.returned is None else candidate.returned for candidate in operations
    ]
    # The state that operation n produces must persist at least from `persists_from[n]` to
    # `persists_until[n]`.
    persists_from = [*returns, -inf]
    # Times stay integers: as floats, nanosecond timestamps would be rounded and seem to overlap.
    persists_until: list[float] = [*(candidate.invoked for candidate in operations), -inf]
    writers_of = _find_writers(model, operations)
    for index, operation in enumerate(operations):
        reader, observed = index, () if operation.returned is None else model.found(operation)
        while observed:
            writers = [
                candidate
                for candidate in writers_of(observed)
                if candidate == INITIAL_STATE_INDEX
                or (candidate != reader and operations[candidate].invoked <= returns[reader])
            ]
            if len(writers) != 1 or successors[writers[0]] >> reader & 1:
                break
            (writer,) = writers
            successors[writer] |= 1 << reader
            persists_from[writer] = min(persists_from[writer], returns[reader])
            persists_until[writer] = max(persists_until[writer], operations[reader].invoked)
            if writer == INITIAL_STATE_INDEX:
                break
            reader, observed = writer, model.found_before(operations[writer], observed)
    spans = sorted(
        span for span in zip(persists_from, persists_until, strict=True) if span[0] < span[1]
    )
    return successors if _can_states_persist(spans, model, operations) else None


def _can_states_persist[CommandT, ResultT](
    spans: Sequence[tuple[float, float]],
    model: Model[CommandT, ResultT],
    operations: Sequence[Operation[CommandT, ResultT]],
) -> bool:
    """Return whether the state can stay unchanged during each of the sorted time spans.

    A span is (start, end). The answer is no if two spans overlap, or if an operation that may
    change the state lies entirely within one.
    """
    if any(begins < ended for (_, ended), (begins, _) in pairwise(spans)):
        return False  # two different states would have to hold at once
    for operation in operations:
        returned = inf if operation.returned is None else operation.returned
        span_index = bisect_left(spans, (operation.invoked, -inf))
        is_within = span_index > 0 and returned < spans[span_index - 1][1]
        if is_within and model.may_change(operation):
            return False
    return True


def _find_writers[CommandT, ResultT](
    model: Model[CommandT, ResultT], operations: Sequence[Operation[CommandT, ResultT]]
) -> Callable[[States], Sequence[int]]:
    """Return a function that lists the operations that can have produced any of given states.

    The function returns indexes into `operations`, with `INITIAL_STATE_INDEX` for the initial
    state. `model.left` gives the states that an operation can produce, or none if they are unknown;
    in that case `model.may_leave` is consulted for each query.
    """
    writers_by_state: dict[Hashable, list[int]] = {}
    writers_of_unknown_states: list[int] = []
    for index, operation in enumerate(operations):
        if model.may_change(operation):
            post_states = model.left(operation)
            for state in post_states:
                writers_by_state.setdefault(state, []).append(index)
            if not post_states:
                writers_of_unknown_states.append(index)

    @cache
    def writers_of(states: States) -> Sequence[int]:
        """Return the indexes of the operations that can have produced one of `states`."""
        writers = [INITIAL_STATE_INDEX] if model.may_be_initial(states) else []
        writers += [index for state in states for index in writers_by_state.get(state, ())]
        return writers + [
            candidate
            for candidate in writers_of_unknown_states
            if model.may_leave(operations[candidate], states)
        ]

    return writers_of


class EventList[CommandT, ResultT]:
    """The unplaced invocations and returns in time order, as a doubly linked list in arrays.

    Position 0 is the head. An operation that never returned has only its invocation.
    """

    def __init__(self, operations: Sequence[Operation[CommandT, ResultT]]) -> None:
        """Sort the invocations and returns by time, and link them. Position 0 is the head."""
        events: list[tuple[int, bool, int]] = []  # at equal times, invocations sort first
        for index, operation in enumerate(operations):
            events.append((operation.invoked, False, index))
            if operation.returned is not None:
                events.append((operation.returned, True, index))
        events.sort()
        self.operation_at = [-1] + [index for _, _, index in events]
        self.is_return = [False] + [is_return for _, is_return, _ in events]
        self.return_of = [0] * len(operations)
        for position in range(1, len(self.operation_at)):
            if self.is_return[position]:
                self.return_of[self.operation_at[position]] = position
        self.following = [*range(1, len(self.operation_at)), 0]  # 0 also marks the end
        self.previous = [0, *range(len(self.operation_at) - 1)]

    def unlink(self, position: int) -> None:
        """Remove an invocation and its return. `following[position]` stays valid."""
        previous, following = self.previous, self.following
        if return_position := self.return_of[self.operation_at[position]]:
            before, after = previous[return_position], following[return_position]
            following[before] = after
            previous[after] = before
        before, after = previous[position], following[position]
        following[before] = after
        previous[after] = before

    def relink(self, position: int) -> None:
        """Undo the most recent `unlink`, which must have been of this position."""
        previous, following = self.previous, self.following
        following[previous[position]] = position
        previous[following[position]] = position
        if return_position := self.return_of[self.operation_at[position]]:
            following[previous[return_position]] = return_position
            previous[following[return_position]] = return_position
