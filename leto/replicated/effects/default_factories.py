"""The check for a `defaultdict` whose factory would change when it is stored.

A factory is code, so it is not stored. A decoded `defaultdict` gets the type of its values instead.
"""

from collections import defaultdict
from functools import cache
from typing import Any

from leto.replicated.codec import NotPlain, Type, origin_of
from leto.replicated.stored.structure import inner_classes
from leto.replicated.values import parts_of


@cache
def has_defaultdict(annotation: Type) -> bool:
    """Return whether a type, or a field of one of its records or their subclasses, is one."""
    return defaultdict in (origin_of(annotation), *inner_classes(annotation))


def check_factories(value: Any, stored: Any) -> None:  # noqa: ANN401 - any value
    """Raise `NotPlain` if a missing key would get another value in `stored` than in `value`."""
    if isinstance(value, defaultdict) and isinstance(stored, defaultdict):
        own, other = value.default_factory, stored.default_factory
        if own is not other and (own is None or other is None or repr(own()) != repr(other())):
            raise NotPlain(
                f"the factory of {value!r:.100} cannot be stored: use a dict, and pass the default"
                " to get or setdefault"
            )
    for part, stored_part in zip(parts_of(value), parts_of(stored), strict=False):
        check_factories(part, stored_part)
