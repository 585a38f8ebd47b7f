"""Names that a package exports without importing their modules until somebody uses them."""

from collections.abc import Callable
from importlib import import_module


def lazy_attributes(namespace: dict[str, object], /, **locations: str) -> Callable[[str], object]:
    """Return a `__getattr__` function for a module (PEP 562).

    Args:
        namespace: The module's globals, in which each attribute is cached.
        **locations: Where each attribute is defined, as `module:name`.
    """

    def load_attribute(name: str) -> object:
        if name not in locations:
            raise AttributeError(f"module {namespace['__name__']!r} has no attribute {name!r}")
        module, _, defined_name = locations[name].partition(":")
        namespace[name] = getattr(import_module(module), defined_name)
        return namespace[name]

    return load_attribute
