"""A cache for the analysis of a machine's class, so that further instances need not repeat it.

The results refer to their class, which a weak dictionary would then keep alive. So they are stored
in the class itself, and are freed with it.
"""

from collections.abc import Hashable, Mapping
from typing import Any, Final

from leto.replicated.codec import Type

_ATTRIBUTE: Final = "__leto_analysis__"


class _Cache:
    """The results for one class. A class that is copied or pickled by value starts without them."""

    def __init__(self, owner: type | None = None) -> None:
        self.owner = owner
        self.results: dict[Hashable, dict[Hashable, Any]] = {}

    def __reduce__(self) -> tuple[type, tuple[()]]:
        return _Cache, ()


def cache_of(cls: type, type_variables: Mapping[Any, Type]) -> dict[Hashable, Any]:
    """Return the dictionary for the results about a class with these types for its variables."""
    cache = getattr(cls, _ATTRIBUTE, None)
    if cache is None or cache.owner is not cls:
        cache = _Cache(cls)
        type.__setattr__(cls, _ATTRIBUTE, cache)
    # `A | B` equals `B | A`, but only the same order gives the same encoding.
    key = (*type_variables.items(), repr(type_variables)) if type_variables else ()
    try:
        return cache.results.setdefault(key, {})
    except TypeError:  # the metadata of `Annotated` may be unhashable; then nothing is cached
        return {}
