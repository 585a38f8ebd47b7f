"""Operations, and the interface of the sequential models against which they are checked.

Terminology: an operation *found* the state just before it took effect, and *left* the state just
after.
"""

from collections.abc import Callable, Collection, Hashable, Sequence
from enum import Enum
from typing import Final, Generic, Protocol, Self, TypeAlias, TypeVar, cast

import attrs

CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")


@attrs.frozen(kw_only=True)
class Operation(Generic[CommandT, ResultT]):
    """One call by a client: its command, its result, and when it started and ended.

    Times are positions in one total order of the history. Operations that touch at the same
    position count as concurrent.

    Attributes:
        key: The object that the operation acts on. Each key is checked separately.
        command: The request, in the model's own type.
        invoked: The time of the invocation.
        returned: The time of the response. None if the client never got one: the operation may then
            take effect at any later time, or never.
        result: The response, in the model's own type.
        client: The client's name, for display only.
    """

    key: Hashable
    command: CommandT
    invoked: int
    returned: int | None = None
    result: ResultT | None = None
    client: str = ""


class Impossible(Enum):
    """The type of `IMPOSSIBLE`, which a model returns if an operation cannot occur in a state."""

    HERE = "impossible here"


IMPOSSIBLE: Final = Impossible.HERE

States: TypeAlias = Sequence[Hashable]
"""The candidate states that an operation's result implies; empty if any state is possible."""

Step: TypeAlias = Callable[[Hashable], Hashable | Impossible]
"""A function from the state before an operation to the state after it."""


class Uncertain(Enum):
    """The type of `UNCERTAIN`, which `left` may return for an unknown state if `Found` is used."""

    STATE = "some state"


UNCERTAIN: Final = Uncertain.STATE


class Verdict(Enum):
    """The outcome of a linearizability check. `UNKNOWN` means that the step budget ran out."""

    LINEARIZABLE = "linearizable"
    ILLEGAL = "not linearizable"
    UNKNOWN = "unknown: the search was given up"


class Model(Protocol[CommandT, ResultT]):
    """The sequential specification of the operations on one key. States must be hashable.

    A custom model needs only `initial` and `step`. The other methods are optional hints: they make
    the search much faster, and witnesses much smaller.
    """

    def __call__(self) -> Self:
        """Return the model itself, so that `dialect.model()` and `dialect.model` both work."""
        return self

    def initial(self) -> Hashable:
        """Return the state of a key before any operation."""

    def step(
        self, state: Hashable, operation: Operation[CommandT, ResultT]
    ) -> Hashable | Impossible:
        """Apply one operation to a state.

        Args:
            state: The state before the operation.
            operation: The operation. If it never returned, any result is acceptable.

        Returns:
            The next state, or `IMPOSSIBLE` if the operation's result contradicts `state`.
        """

    def prepare(self, operation: Operation[CommandT, ResultT]) -> Step:
        """Return `step` bound to one operation. The search calls that function many times."""
        return lambda state: self.step(state, operation)

    def decide(self, operations: Sequence[Operation[CommandT, ResultT]]) -> Verdict | None:
        """Return a verdict if the model has a faster way than the search, else None."""
        del operations
        return None

    def may_change(self, operation: Operation[CommandT, ResultT]) -> bool:
        """Return whether the operation can change the state. True is always safe."""
        del operation
        return True

    def found(self, operation: Operation[CommandT, ResultT]) -> States:
        """Return the states that can have preceded this completed operation; empty if any can."""
        del operation
        return ()

    def may_be_initial(self, states: States) -> bool:
        """Return whether one of `states` can be the initial state."""
        return self.initial() in states

    def found_before(self, operation: Operation[CommandT, ResultT], left: States) -> States:
        """Return the states that can precede the operation, given that it left one of `left`."""
        del operation, left
        return ()

    def left(self, operation: Operation[CommandT, ResultT]) -> States:
        """Return the states that the operation can leave if it takes effect; empty if unknown."""
        del operation
        return ()

    def may_leave(self, operation: Operation[CommandT, ResultT], states: States) -> bool:
        """Return whether the operation can leave one of `states`. Must agree with `left`."""
        left = self.left(operation)
        return not left or any(state in states for state in left)

    def relevant(
        self, operations: Sequence[Operation[CommandT, ResultT]]
    ) -> Sequence[Operation[CommandT, ResultT]]:
        """Drop the operations that cannot affect the verdict, but would slow the search down.

        By default these are the unanswered operations that cannot change the state.
        """
        return [
            operation
            for operation in operations
            if operation.returned is not None or self.may_change(operation)
        ]


class Found(Protocol[CommandT, ResultT]):
    """A hashable description of the state that an operation observed.

    Use it when the candidate states cannot be listed: `Model.found` may return a `Found`, or None,
    instead of `States`. `Model.left` is then never called.
    """

    def may_be_left_by(self, earlier: Operation[CommandT, ResultT] | None) -> bool:
        """Return whether `earlier` can have produced this state; None means the initial state."""

    def states(self) -> Collection[Hashable] | None:
        """Return all candidate states, or None if they cannot be listed."""
        return None

    def before(self, writer: Operation[CommandT, ResultT]) -> "Found[CommandT, ResultT] | None":
        """Return what `writer` observed, given that it produced this state; None if unknown."""
        del writer
        return None


def with_states(
    model: Model[CommandT, ResultT], operations: Sequence[Operation[CommandT, ResultT]]
) -> Model[CommandT, ResultT]:
    """Adapt a model whose `found` returns `Found` to return `States`; keep others unchanged."""
    completed = next(
        (operation for operation in operations if operation.returned is not None), None
    )
    if completed is None or isinstance(model.found(completed), Sequence):
        return model
    return cast("Model[CommandT, ResultT]", _WithFound(model))


@attrs.frozen
class _WithFound(Generic[CommandT, ResultT]):
    """An adapter that presents a model's `Found` object as a one-element `States`."""

    _model: Model[CommandT, ResultT]

    def __getattr__(self, name: str) -> object:
        return getattr(self._model, name)

    def left(self, _: Operation[CommandT, ResultT]) -> States:
        return ()

    def found(self, operation: Operation[CommandT, ResultT]) -> States:
        return _as_states(cast("Found[CommandT, ResultT] | None", self._model.found(operation)))

    def found_before(self, operation: Operation[CommandT, ResultT], left: States) -> States:
        return _as_states(self._found_in(left).before(operation))

    def may_be_initial(self, states: States) -> bool:
        return self._found_in(states).may_be_left_by(None)

    def may_leave(self, operation: Operation[CommandT, ResultT], states: States) -> bool:
        return self._found_in(states).may_be_left_by(operation)

    def _found_in(self, states: States) -> Found[CommandT, ResultT]:
        """Unwrap the `Found` object that `_as_states` has wrapped."""
        return cast("Found[CommandT, ResultT]", states[0])


def _as_states(found: Found[CommandT, ResultT] | None) -> States:
    return () if found is None else (cast("Hashable", found),)
