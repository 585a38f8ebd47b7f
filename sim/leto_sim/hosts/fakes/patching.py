"""Replacement of a function everywhere that loaded code refers to it.

References are found through the garbage collector: in modules, default arguments, class attributes,
closures and objects, as in `TTLCache(timer=time.monotonic)`. Methods of C types are replaced in the
type's dictionary, and `__init__` and `__hash__` also in its slots.
"""

import ctypes
import gc
import sys
from collections import Counter
from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from types import BuiltinMethodType, CellType, FunctionType
from typing import Any, Final, Protocol

import attrs

_SLOT_METHODS: Final = ("__hash__", "__init__")  # Python calls these without the type's dictionary
_IMMUTABLE_TYPE: Final = 1 << 8
_FLAGS_OFFSET: Final = object.__basicsize__ + 19 * ctypes.sizeof(ctypes.c_void_p)  # of `tp_flags`


class Replacement(Protocol):
    """A callable that replaces the function `real`."""

    @property
    def real(self) -> Callable[..., Any]: ...


@attrs.frozen(eq=False)
class _Binding:
    """A reference to a function: an attribute of an object, or an item of a dict or list."""

    owner: Any
    key: Any
    real: object
    replacement: object

    def swap(self, value: object, expected: object) -> None:
        """Set the reference to `value`, provided that it still holds `expected`."""
        is_item = isinstance(self.owner, (dict, list))  # a union would be built in each call
        try:
            current = self.owner[self.key] if is_item else getattr(self.owner, self.key)
        except AttributeError, LookupError:
            return
        if current is not expected:
            return  # other code has rebound it
        if is_item:
            self.owner[self.key] = value
        else:
            setattr(self.owner, self.key, value)


class _BindingCache:
    """The bindings found by the last search, which is slow and only repeated after an import."""

    replacements: Mapping[int, Replacement] = {}
    bindings: Sequence[_Binding] = ()
    containers: Sequence[object] = ()  # those that referred to a real function, each once
    # The length and last item of `sys.modules` at the search.
    modules: tuple[int, object] = (0, None)


@contextmanager
def patch_everywhere(find_replacements: Callable[[], Sequence[Replacement]]) -> Generator[None]:
    """Install the replacements from `find_replacements` in all loaded code, within the block.

    The slow search for references is repeated only if modules were imported since the last one.
    """
    modules_fingerprint = len(sys.modules), next(reversed(sys.modules.values()))
    if _BindingCache.modules != modules_fingerprint:
        gc.unfreeze()  # objects frozen by a Leto node in this process would be invisible
        # The references that the old bindings hold would look like new ones.
        _BindingCache.bindings, _BindingCache.modules = (), (0, None)
        _BindingCache.replacements = {
            id(replacement.real): replacement for replacement in find_replacements()
        }
        _BindingCache.bindings = list(_find_bindings(_BindingCache.replacements))
        _BindingCache.modules = modules_fingerprint
    replacements = _BindingCache.replacements
    bindings = _BindingCache.bindings
    loaded_before = set(sys.modules)
    for binding in bindings:
        binding.swap(binding.replacement, binding.real)
    try:
        yield
    finally:
        for binding in bindings:
            binding.swap(binding.real, binding.replacement)
        real_by_replacement_id = {
            id(replacement): replacement.real for replacement in replacements.values()
        }
        # Modules imported in the block got the replacements.
        for module_name in sys.modules.keys() - loaded_before:
            module_globals = vars(sys.modules[module_name])
            module_globals.update(
                {
                    key: real_by_replacement_id[id(value)]
                    for key, value in module_globals.items()
                    if id(value) in real_by_replacement_id
                }
            )


def _find_bindings(replacements: Mapping[int, Replacement]) -> Iterator[_Binding]:
    """Yield each reference to a real function. `replacements` is keyed by that function's id."""
    referrers = _find_referrers(replacements.values())
    tuples = {id(referrer): referrer for referrer in referrers if isinstance(referrer, tuple)}
    for owner in gc.get_referrers(*tuples.values()):
        if type(owner) is FunctionType and id(owner.__defaults__) in tuples:
            defaults = owner.__defaults__ or ()
            new_defaults = tuple(replacements.get(id(value), value) for value in defaults)
            yield _Binding(owner, "__defaults__", defaults, new_defaults)
    class_by_dict_id = {id(_type_dict(cls)): cls for cls in _all_classes()}
    for referrer in referrers:
        if isinstance(referrer, tuple):
            continue
        if isinstance(referrer, CellType):
            items: Any = [("cell_contents", referrer.cell_contents)]
        elif isinstance(referrer, list):
            items = enumerate(referrer)
        else:  # the referrer may be the object and not its dict
            items = (
                referrer if isinstance(referrer, dict) else getattr(referrer, "__dict__", {})
            ).items()
        for key, value in list(items):
            if replacement := replacements.get(id(value)):
                yield _Binding(
                    class_by_dict_id.get(id(referrer), referrer), key, value, replacement
                )


def _find_referrers(replacements: Collection[Replacement]) -> list[object]:
    """Return the objects that may refer to a real function, except for the replacements.

    A scan of the heap compares every reference with every wanted function. So it leaves out each
    function whose reference count shows that only the containers of the last search refer to it.
    """
    own_dicts = [vars(replacement) for replacement in replacements]
    known_counts = Counter(map(id, gc.get_referents(*_BindingCache.containers, *own_dicts)))
    # The first item shows how many references the list and the counting itself hold.
    functions = [object(), *(replacement.real for replacement in replacements)]
    counts = list(map(sys.getrefcount, functions))
    wanted = [
        function
        for function, count in zip(functions, counts, strict=True)
        if count - counts[0] != known_counts[id(function)]
    ]
    found = {id(each): each for each in (*_BindingCache.containers, *gc.get_referrers(*wanted))}
    for own in (functions, wanted, *own_dicts, *replacements):
        found.pop(id(own), None)
    _BindingCache.containers = [each for each in found.values() if type(each) in (dict, set)]
    return list(found.values())


def _all_classes() -> Collection[type]:
    """Return `object` and all classes that inherit from it."""
    classes: dict[int, type] = {}
    pending: list[type] = [object]
    while pending:
        cls = pending.pop()
        if id(cls) not in classes:
            classes[id(cls)] = cls
            pending += type.__subclasses__(cls)
    return classes.values()


def _type_dict(cls: type) -> dict[str, Any]:
    """Return the mutable dict behind the read-only proxy `vars(cls)`."""
    attributes: dict[str, Any] = gc.get_referents(vars(cls))[0]
    return attributes


def patch_method(cls: type, method_name: str, method: object) -> AbstractContextManager[None]:
    """Replace a method of a type for the duration of the block, even of a C type."""
    return patch_methods([(cls, method_name, method)])


@contextmanager
def patch_methods(patches: Sequence[tuple[type, str, object]]) -> Generator[None]:
    """Do the same as `patch_method` for many methods, in much less time than separate blocks."""
    originals = []
    try:
        for cls, name, method in patches:
            originals.append((cls, name, vars(cls).get(name)))  # None if it is inherited
            _set_method(cls, name, method)
        yield
    finally:
        for cls, name, original in reversed(originals):
            _set_method(cls, name, original)


def _set_method(cls: type, name: str, method: object) -> None:
    """Set a method of any class, or delete it if `method` is None."""
    if not cls.__flags__ & _IMMUTABLE_TYPE:
        if method is not None:
            setattr(cls, name, method)
        elif name in vars(cls):
            delattr(cls, name)
    elif name in _SLOT_METHODS:  # only `setattr` updates a slot, also in the subclasses
        flags = ctypes.c_ulong.from_address(id(cls) + _FLAGS_OFFSET)
        assert flags.value == cls.__flags__, "this Python has another layout of types"
        flags.value &= ~_IMMUTABLE_TYPE
        try:
            _set_method(cls, name, method)
        finally:
            flags.value |= _IMMUTABLE_TYPE
    else:
        if method is None:
            _type_dict(cls).pop(name, None)
        else:
            _type_dict(cls)[name] = method
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(cls))  # invalidate the method cache


def bound_methods(classes: Collection[type], names: Collection[str]) -> Iterator[BuiltinMethodType]:
    """Yield existing bound methods of `classes`, as in `field(default_factory=datetime.now)`."""
    for referrer in gc.get_referrers(*classes):
        if (
            isinstance(referrer, BuiltinMethodType)
            and any(referrer.__self__ is cls for cls in classes)
            and referrer.__name__ in names
        ):
            yield referrer
