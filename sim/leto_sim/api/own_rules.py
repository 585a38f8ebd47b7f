"""The share of a user's own rules among the steps of a `ClusterStateMachine`: about half.

Hypothesis has no weights for rules, so this module uses its internals:

1. It draws each rule from a list. A rule that is in the list several times is drawn more often.
2. Each example disables a random part of the rules (swarm testing). That suits faults, but a
   caller's mistake needs all of its rules. So the user's rules stay enabled.
3. Most examples are mutations of an earlier one, with one part copied over another. They repeat
   nearly the same faults at the same calls. So each example is drawn afresh.
4. If it finds no arguments for a rule, as with a `filter`, it discards the whole example. With half
   of the steps, such a rule would discard nearly all of them. So only that step is drawn again.

A false `assume` in a rule discards the example too, and the rule may already have had effects. So a
class that calls it keeps Hypothesis's own shares.
"""

from collections.abc import Collection, Sequence
from functools import lru_cache
from inspect import isfunction, unwrap
from typing import Any, Final, NoReturn

import attrs
from hypothesis import currently_in_test_context, reject
from hypothesis.control import current_build_context
from hypothesis.errors import UnsatisfiedAssumption
from hypothesis.stateful import Rule, RuleBasedStateMachine

_OWN_ENTRIES: Final = 8  # about as many as an example enables of the built-in rules
_REDRAWS_MAX: Final = 20


@lru_cache  # each example asks
def makes_assumptions(cls: type) -> bool:
    """Return whether a method of the class names Hypothesis's `assume` or `reject`."""
    attributes = [each for base in cls.__mro__ for each in vars(base).values()]
    methods = filter(isfunction, map(unwrap, filter(isfunction, attributes)))
    return any(
        name == "assume" or method.__globals__.get(name) is reject
        for method in methods
        for name in method.__code__.co_names
    )


def favored_rules(rules: Sequence[Rule], cls: type, base: type) -> list[Rule]:
    """Return the rules that get half of the steps: those that `cls` has added to `base`."""
    if makes_assumptions(cls):
        return []
    return [each for each in rules if each.function.__name__ not in vars(base)]


def with_favored_rules_repeated(rules: Sequence[Rule], cls: type, base: type) -> list[Rule]:
    """Return the list from which Hypothesis should draw. It may be given such a list again."""
    distinct = list({id(each): each for each in rules}.values())
    favored = favored_rules(distinct, cls, base)
    repetitions = round(_OWN_ENTRIES / len(favored)) - 1 if favored else 0
    return distinct + favored * repetitions


@attrs.frozen
class _Flags:
    """Hypothesis's `FeatureFlags` for the rules of one example, with some always enabled."""

    drawn: Any
    always_enabled: Collection[str]

    def is_enabled(self, name: str) -> bool:
        return name in self.always_enabled or bool(self.drawn.is_enabled(name))


def keep_enabled(state: RuleBasedStateMachine, rules: Sequence[Rule]) -> None:
    """Keep Hypothesis from disabling these rules in the example that `state` runs."""
    strategy: Any = vars(state)["_rules_strategy"]
    names = {each.function.__name__ for each in rules}
    strategy.enabled_rules_strategy = strategy.enabled_rules_strategy.map(
        lambda drawn: _Flags(drawn, names)
    )


def redraw_rejected_steps(state: RuleBasedStateMachine) -> None:
    """Let Hypothesis draw another step for `state` if it finds no arguments for a rule."""
    strategy: Any = vars(state)["_rules_strategy"]
    draw_step = strategy.do_draw

    def reject_step(*_arguments: object, **_keywords: object) -> NoReturn:
        raise UnsatisfiedAssumption

    def draw_until_accepted(data: Any) -> object:  # noqa: ANN401 - Hypothesis's private type
        for _ in range(_REDRAWS_MAX):
            bundles = {name: list(values) for name, values in state.bundles.items()}
            data.mark_invalid = reject_step
            try:
                return draw_step(data)
            except UnsatisfiedAssumption:
                state.bundles = bundles  # an earlier argument may have consumed a value
            finally:
                del data.mark_invalid
        return draw_step(data)

    strategy.do_draw = draw_until_accepted


def prevent_mutations() -> None:
    """Keep Hypothesis from deriving further examples from the current one. It can still shrink."""
    if not currently_in_test_context():
        return
    data: Any = current_build_context().data
    freeze = data.freeze

    def freeze_without_parts_to_copy() -> None:
        freeze()
        data.spans.mutator_groups = []

    data.freeze = freeze_without_parts_to_copy
