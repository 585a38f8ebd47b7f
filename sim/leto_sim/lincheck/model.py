"""What an operation is, and what a model of an object has to say about it."""

from collections.abc import Callable, Collection, Hashable, Sequence
from enum import Enum
from typing import Final, Generic, Protocol, Self, TypeAlias, TypeVar, cast

import attrs

CommandT = TypeVar("CommandT")
ResultT = TypeVar("ResultT")


@attrs.frozen(kw_only=True)
class Operation(Generic[CommandT, ResultT]):
    """What a client asked for and was told.

    `invoked` and `returned` are positions in one total order of the history; at
    equal positions the operations overlap. A `returned` of None means that the
    client never learnt the outcome: it may take effect at any time, or never.
    """

    key: Hashable
    command: CommandT
    invoked: int
    returned: int | None = None
    result: ResultT | None = None
    client: str = ""  # for the eyes; no model uses it


class Impossible(Enum):
    """A model's verdict that a command cannot have had that result."""

    HERE = "impossible here"


IMPOSSIBLE: Final = Impossible.HERE

States: TypeAlias = Sequence[Hashable]
"""The states that it may have been, as far as a result tells; empty if it may have been any."""

Step: TypeAlias = Callable[[Hashable], Hashable | Impossible]
"""From the state before an operation to the state after it."""


class Uncertain(Enum):
    """What `left` says of a state that it cannot tell, in a model with `Found`."""

    STATE = "some state"


UNCERTAIN: Final = Uncertain.STATE


class Verdict(Enum):
    LINEARIZABLE = "linearizable"
    ILLEGAL = "not linearizable"
    UNKNOWN = "unknown: the search was given up"


class Model(Protocol[CommandT, ResultT]):
    """What the operations of one key mean, one after the other. States are hashable.

    A model of your own needs `initial` and `step`. If it tells also what operations found
    and left, the search is much faster, and a witness much smaller.
    """

    def __call__(self) -> Self:
        """The model: `dialect.model()` and `dialect.model` are the same."""
        return self

    def initial(self) -> Hashable:
        """The state of a key before any operation."""

    def step(
        self, state: Hashable, operation: Operation[CommandT, ResultT]
    ) -> Hashable | Impossible:
        """The state after the operation, or `IMPOSSIBLE` if its result is not the model's.

        An operation without return may have had any result.
        """

    def prepare(self, operation: Operation[CommandT, ResultT]) -> Step:
        """`step` of that operation: made once, called very often."""
        return lambda state: self.step(state, operation)

    def decide(self, operations: Sequence[Operation[CommandT, ResultT]]) -> Verdict | None:
        """The verdict, if the model knows a quicker way to it than the search."""
        del operations
        return None

    def may_change(self, operation: Operation[CommandT, ResultT]) -> bool:
        """Whether it may leave another state than it found. If in doubt, it may."""
        del operation
        return True

    def found(self, operation: Operation[CommandT, ResultT]) -> States:
        del operation
        return ()

    def may_be_initial(self, states: States) -> bool:
        return self.initial() in states

    def found_before(self, operation: Operation[CommandT, ResultT], left: States) -> States:
        """What the operation found, if it left one of those."""
        del operation, left
        return ()

    def left(self, operation: Operation[CommandT, ResultT]) -> States:
        """What the operation left, if it took effect."""
        del operation
        return ()

    def may_leave(self, operation: Operation[CommandT, ResultT], states: States) -> bool:
        """Whether it may have left one of them. Must agree with `left`, if that tells."""
        left = self.left(operation)
        return not left or any(state in states for state in left)

    def relevant(
        self, operations: Sequence[Operation[CommandT, ResultT]]
    ) -> Sequence[Operation[CommandT, ResultT]]:
        """The operations without those whose absence changes nothing: what blows up the search."""
        return [one for one in operations if one.returned is not None or self.may_change(one)]


class Found(Protocol[CommandT, ResultT]):
    """What an operation found, where the states that it may have been cannot be listed. Hashable.

    `Model.found` may return one, or None, in place of `States`; `left` is not asked then.
    """

    def may_be_left_by(self, earlier: Operation[CommandT, ResultT] | None) -> bool:
        """Whether it may be the state after that operation; None stands for the beginning."""

    def states(self) -> Collection[Hashable] | None:
        """All that it may have been, if they can be listed."""
        return None

    def before(self, writer: Operation[CommandT, ResultT]) -> "Found[CommandT, ResultT] | None":
        """What `writer` found, if it left this."""
        del writer
        return None


def with_states(
    model: Model[CommandT, ResultT], operations: Sequence[Operation[CommandT, ResultT]]
) -> Model[CommandT, ResultT]:
    """The model, whose `found` returns `States` even if it was written to return `Found`."""
    returned = next((one for one in operations if one.returned is not None), None)
    if returned is None or isinstance(model.found(returned), Sequence):
        return model
    return cast("Model[CommandT, ResultT]", _WithFound(model))


@attrs.frozen
class _WithFound(Generic[CommandT, ResultT]):
    """Wraps a model, and makes the state that a read has found the only one of its `States`."""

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
        return cast("Found[CommandT, ResultT]", states[0])


def _as_states(found: Found[CommandT, ResultT] | None) -> States:
    return () if found is None else (cast("Hashable", found),)
