"""A function's bytecode as simple steps, and the search for the steps that use a value."""

import dis
from bisect import bisect_left
from collections.abc import Iterator
from functools import cached_property, lru_cache
from types import CodeType
from typing import Any, Final, NamedTuple

_PAIRS: Final = {
    "LOAD_FAST_LOAD_FAST": (1, 1),
    "LOAD_FAST_BORROW_LOAD_FAST_BORROW": (1, 1),
    "STORE_FAST_LOAD_FAST": (-1, 1),
    "STORE_FAST_STORE_FAST": (-1, -1),
}  # instructions that load or store two variables
_SYNONYMS: Final = {
    "LOAD_FAST_BORROW": "LOAD_FAST",
    "LOAD_FAST_CHECK": "LOAD_FAST",
    "LOAD_FROM_DICT_OR_DEREF": "LOAD_DEREF",  # in the body of a class
}
_VARIABLE_LOADS: Final = ("LOAD_GLOBAL", "LOAD_FAST", "LOAD_DEREF")
CONSTANT_LOADS: Final = ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT")
_WITHOUT_INPUT: Final = (
    *_VARIABLE_LOADS,
    *CONSTANT_LOADS,
    "PUSH_NULL",
    "JUMP_",
    "NOP",
    "NOT_TAKEN",
)
_WITHOUT_RESULT: Final = ("POP_", "STORE_", "DELETE_")
_WITHOUT_NEXT: Final = ("JUMP_", "RETURN_VALUE", "RAISE_VARARGS", "RERAISE")

READING_OPERATIONS: Final = frozenset(
    [(name, 0) for name in ("method", "TO_BOOL", "GET_ITER", "CONTAINS_OP")]
    + [(name, 1) for name in ("[]", "STORE_SUBSCR", "DELETE_SUBSCR")]
    + [(name, 2) for name in ("BINARY_SLICE", "STORE_SLICE")]
)
"""The steps that call a method of a collection, each with the number of values above that."""

UPDATING_OPERATIONS: Final = frozenset((name, 1) for name in ("+=", "-=", "|=", "&=", "^="))
"""The steps that change a collection in place, and whose result is that collection."""


class Step(NamedTuple):
    """An instruction. Its `name` is the symbol of an operator, or `method` if it loads one."""

    name: str
    argument: Any  # a name, a constant or a number
    growth: int  # of the stack
    offset: int
    jump_offset: int | None = None
    is_jump_target: bool = False

    @property
    def input_count(self) -> int:
        """The number of values at the top of the stack that it uses."""
        if self.name.startswith(_WITHOUT_INPUT):
            return 0
        if self.name.startswith(_WITHOUT_RESULT):
            return -self.growth
        return max(1 - self.growth, not self.name.startswith("BUILD_"))


class Callee(NamedTuple):
    """A function that is written as a variable and its attributes, such as `heapq.heappush`.

    `variable` may also be `super()`. It is None if the attributes are those of another expression.
    """

    variable: str | None
    is_global: bool
    attributes: tuple[str, ...]

    @property
    def name(self) -> str | None:
        """The last part of the name."""
        return self.attributes[-1] if self.attributes else self.variable


class Bytecode:
    """The steps of one function, without those of its inner functions."""

    def __init__(self, code: CodeType) -> None:
        self.steps = list(_decode(code))
        self._offsets = [step.offset for step in self.steps]

    def position_of(self, offset: int) -> int:
        """Return the position of the step at an offset, such as a frame's `f_lasti`."""
        return bisect_left(self._offsets, offset)

    def uses_of(self, at: int, later_results: int = 0) -> Iterator[tuple[int, int]]:
        """Yield each step that uses a result of one, with the number of values above that."""
        pending = [(at + 1, later_results)]
        for position, above in pending:  # grows meanwhile
            step = self.steps[position]
            if step.name == "SWAP":
                places = [{0: step.argument - 1, step.argument - 1: 0}.get(above, above)]
            elif step.name == "COPY":
                places = [above + 1, 0] if above == step.argument - 1 else [above + 1]
            elif above >= step.input_count:
                places = [above + step.growth]
            else:
                yield position, above
                continue
            following = [(later, place) for later in self._successors(position) for place in places]
            pending += [each for each in following if each not in pending]

    def _successors(self, position: int) -> Iterator[int]:
        step = self.steps[position]
        if not step.name.startswith(_WITHOUT_NEXT):
            yield position + 1
        if step.jump_offset is not None:
            yield self.position_of(step.jump_offset)

    @cached_property
    def callees(self) -> dict[int, Callee]:
        """The function of each call, by the position of the call."""
        # Between a function and its arguments, the stack has either `self` or a null.
        return {
            position: self._callee_before(at)
            for at, step in enumerate(self.steps)
            if step.name in ("method", "special method", "super method", "PUSH_NULL")
            for position, _ in self.uses_of(at)
        }

    def _callee_before(self, end: int) -> Callee:
        attributes: tuple[str, ...] = ()
        for step in reversed(self.steps[: end + 1]):
            if step.name in _VARIABLE_LOADS:
                return Callee(step.argument, step.name == "LOAD_GLOBAL", attributes)
            if step.name == "super method":
                return Callee("super()", is_global=False, attributes=(step.argument,))
            if step.name in ("method", "special method", "LOAD_ATTR"):
                attributes = (step.argument, *attributes)
            elif step.name != "PUSH_NULL":
                break
            if step.is_jump_target:  # as in `(first if condition else second)()`
                break
        return Callee(None, is_global=False, attributes=attributes)


@lru_cache(maxsize=1_000)
def bytecode_of(code: CodeType) -> Bytecode:
    """Return the steps of a function."""
    return Bytecode(code)


def _decode(code: CodeType) -> Iterator[Step]:
    is_target = False
    for each in dis.get_instructions(code):
        is_target = is_target or each.is_jump_target
        if each.opname != "EXTENDED_ARG":
            for name, argument, growth in _split(each):
                yield Step(name, argument, growth, each.offset, each.jump_target, is_target)
                is_target = False


def _split(instruction: dis.Instruction) -> list[tuple[str, Any, int]]:
    """Return the name, argument and growth of each step that an instruction consists of."""
    name, argument = instruction.opname, instruction.argval
    growth = dis.stack_effect(instruction.opcode, instruction.arg)
    if name in _PAIRS:
        pair = zip(argument, _PAIRS[name], strict=True)
        return [("LOAD_FAST" if each > 0 else "STORE_FAST", named, each) for named, each in pair]
    if (name, growth) == ("LOAD_GLOBAL", 2):
        return [(name, argument, 1), ("PUSH_NULL", None, 1)]
    if (name, growth) == ("LOAD_ATTR", 1):
        name = "special method" if argument.startswith("__") else "method"
    elif name == "LOAD_SUPER_ATTR" and (instruction.arg or 0) & 0b11 == 1:  # `super().name(...)`
        name = "super method"
    elif name == "BINARY_OP":
        name = instruction.argrepr
    return [(_SYNONYMS.get(name, name), argument, growth)]
