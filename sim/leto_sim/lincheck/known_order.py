"""A model that accepts commands only in one given order, such as that of the committed log.

The search for any order is exponential in the number of concurrent operations, and an operation
without an answer is concurrent with everything after it. When the order of the commands is known,
only the reads are left to be placed, and the search never backtracks. An order that it finds is
also an order for the plain model. If it finds none, another order may still exist.
"""

from collections.abc import Callable, Hashable, Sequence
from typing import cast

from leto_sim.lincheck.model import IMPOSSIBLE, Impossible, Model, Operation


class InKnownOrder[CommandT, ResultT](Model[CommandT, ResultT]):
    """A model whose state is the number of commands applied so far, and the state of `model`.

    Args:
        model: The sequential specification of the operations.
        commands: All operations on one key that took effect, except reads, in their order.
        is_read: Returns whether an operation is a read, which may come between any two commands.
    """

    def __init__(
        self,
        model: Model[CommandT, ResultT],
        commands: Sequence[Operation[CommandT, ResultT]],
        is_read: Callable[[Operation[CommandT, ResultT]], bool],
    ) -> None:
        self._model = model
        self._commands = commands
        self._is_read = is_read

    def initial(self) -> Hashable:
        return 0, self._model.initial()

    def step(
        self, state: Hashable, operation: Operation[CommandT, ResultT]
    ) -> Hashable | Impossible:
        """Accept a read that matches the state, or the next command of the known order.

        Return the next state, which is (number of commands applied, state of the wrapped model), or
        `IMPOSSIBLE`. `prepare` gives the wrapped model's state transition for an operation.
        """
        applied_count, state_before = cast("tuple[int, Hashable]", state)
        if self._is_read(operation):
            # A read that changes the model's state is left to the unconstrained search.
            return (
                state
                if self._model.prepare(operation)(state_before) == state_before
                else IMPOSSIBLE
            )
        if applied_count == len(self._commands) or self._commands[applied_count] is not operation:
            return IMPOSSIBLE
        state_after = self._model.prepare(operation)(state_before)
        if state_after is IMPOSSIBLE and operation.returned is None:
            state_after = state_before  # an unanswered command may have had no effect
        return IMPOSSIBLE if state_after is IMPOSSIBLE else (applied_count + 1, state_after)

    def may_change(self, operation: Operation[CommandT, ResultT]) -> bool:
        return not self._is_read(operation)
