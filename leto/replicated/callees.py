"""The functions that a call in a program's bytecode may run, found without running its code."""

import builtins
from collections.abc import Mapping
from inspect import getattr_static
from types import CodeType, FrameType, FunctionType, GetSetDescriptorType, ModuleType
from typing import Any, NamedTuple

from leto.replicated.bytecode import Callee, bytecode_of
from leto.replicated.heaps import is_library
from leto.replicated.machine import Machine, peek_field
from leto.replicated.side_effects import resolve_import, walk_code_objects

# ruff: noqa: ANN401 - whatever a program may name


class Scope(NamedTuple):
    """A function's code, with its globals and its `self`."""

    code: CodeType
    variables: dict[str, Any]
    owner: object


class Resolver:
    """Looks up functions, and remembers each name that it has read, to notice a replacement."""

    def __init__(self) -> None:
        self._bindings: list[tuple[Mapping[str, object], str, object]] = []

    def is_up_to_date(self) -> bool:
        """Return whether all lookups would give the same results again."""
        return all(namespace.get(name) is value for namespace, name, value in self._bindings)

    def targets_of(self, callee: Callee, scope: Scope) -> list[object]:
        """Return all that a call may run. None stands for something unknown."""
        (name, is_global, attributes), owner = callee, scope.owner
        if name == "super()":  # any of the definitions, which saves finding the next one
            members = self._definitions(type(owner), attributes[0])
            return [_bind(member, owner, type(owner)) for member in members] or [None]
        if name is not None and not is_global and not attributes:
            return _inner_functions(scope.code, name) or [None]
        value = owner if name == "self" else None
        if name is not None and is_global:
            value = self._variable(scope.variables, name)
            if name not in scope.variables:
                value = self._variable(vars(builtins), name)
        for attribute in attributes:
            value = self._attribute_of(value, attribute)
        return [value]

    def _attribute_of(self, holder: Any, name: str) -> object:
        """Return a module's global, a method or a nested machine, and None for what may vary."""
        cls = type(holder)
        if cls is ModuleType:
            return self._variable(vars(holder), name)
        if issubclass(cls, Machine):
            if issubclass(type(member := getattr_static(holder, name, None)), Machine):
                return member
        elif self._is_proxy(cls):
            return None
        elif issubclass(cls, type):
            return _bind(next(iter(self._definitions(holder, name)), None), None, holder)
        elif cls.__dictoffset__ and self._read(vars(holder), name) is not None:
            return None  # an attribute of the object hides the method
        return _bind(next(iter(self._definitions(cls, name)), None), holder, cls)

    def _is_proxy(self, cls: type) -> bool:
        """Return whether a class changes how the attributes of its instances are found."""
        lookups = self._definitions(cls, "__getattribute__")
        return any(each is not type.__getattribute__ for each in lookups) or any(
            type(each) is not GetSetDescriptorType for each in self._definitions(cls, "__dict__")
        )

    def _definitions(self, cls: type, name: str) -> list[object]:
        """Return what a class and each of its bases define under a name."""
        members = [self._read(vars(base), name) for base in cls.__mro__[:-1]]
        return [member for member in members if member is not None]

    def _variable(self, namespace: dict[str, Any], name: str) -> object:
        resolve_import(namespace, name)
        return self._read(namespace, name)

    def _read(self, namespace: Mapping[str, object], name: str) -> object:
        self._bindings.append((namespace, name, value := namespace.get(name)))
        return value


def is_library_method(callee: Callee, frame: FrameType) -> bool:
    """Return whether a method of a frame's variable, or of a field of that, is Leto's own."""
    holder: Any = None if callee.is_global else frame.f_locals.get(callee.variable or "")
    for name in callee.attributes[:-1]:
        holder = peek_field(holder, name) if issubclass(type(holder), Machine) else None
    method = getattr(type(holder), callee.name or "", None)
    if type(method) is not FunctionType:
        return False
    return is_library(method.__module__) or method.__module__.startswith("sortedcontainers.")


def _inner_functions(outer: CodeType, variable: str) -> list[object]:
    """Return the code of each function that a variable is assigned, and None for other values."""
    found: list[object] = [None] if variable in outer.co_freevars else []
    for code in walk_code_objects(outer):
        if variable in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]:
            return [None]
        steps = [step for step in bytecode_of(code).steps if step.name != "SET_FUNCTION_ATTRIBUTE"]
        for constant, maker, store in zip(steps, steps[1:], steps[2:], strict=False):
            if store.name in ("STORE_FAST", "STORE_DEREF") and store.argument == variable:
                is_definition = maker.name == "MAKE_FUNCTION" and not store.is_jump_target
                found.append(constant.argument if is_definition else None)
    return found


def _bind(member: Any, instance: object, cls: type) -> object:
    is_method = type(member) in (FunctionType, staticmethod, classmethod)
    return member.__get__(instance, cls) if is_method else None
