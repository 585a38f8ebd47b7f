"""Source transformations of classes for mypyc, which mainly expand attrs classes into plain ones.

mypyc can give a class a fixed attribute layout only if no decorator recreates the class at import
time. So this module removes `attrs.define` and `attrs.frozen`, and generates `__init__`, `__eq__`,
`__hash__` and `__repr__` as source code. `leto.native_fields` keeps `attrs.evolve` and
`attrs.fields` working.

Compiled code rejects a value of the wrong type, where Python accepts a list for a tuple. So the
public classes, which are those that allow subclasses, convert such arguments.

It supports the features of attrs that Leto uses, and rejects all others. The output has no
comments.
"""

import ast
import re
from collections.abc import Iterator, Mapping, Sequence

import attrs

_ATTRS_DECORATORS = ("attrs.define", "attrs.frozen")
_CLASS_OPTIONS = frozenset({"eq", "kw_only", "order", "unsafe_hash"})
_FIELD_OPTIONS = frozenset({"converter", "default", "eq", "factory", "init", "repr", "validator"})
_IMPORTS = """
import typing
import leto.native_fields
"""
# For each annotation of a public argument, the type to which other values are converted.
_COERCIONS = {"tuple": "tuple", "bytes": "bytes", "Micros": "int"}
_ALLOW_SUBCLASSES = "leto.native_fields.mypyc_attr(allow_interpreted_subclasses=True)"


class NotTranslated(Exception):
    """An error for a class that uses an attrs feature which this module does not support."""


@attrs.frozen
class _Field:
    """An attrs field: an annotated name in a class body."""

    name: str
    type: str
    options: Mapping[str, str]  # the arguments of `attrs.field`, as source code
    coerced_type: str | None = None  # the type to which an argument of another type is converted

    @property
    def argument(self) -> str:
        """The name of the field's parameter in `__init__`."""
        return self.name.lstrip("_")

    def is_enabled(self, option: str) -> bool:
        """Return whether an option that defaults to True is enabled."""
        return self.options.get(option, "True") == "True"

    def parameter(self) -> str:
        """Return the source code of the field's parameter in `__init__`."""
        if "factory" in self.options:
            return f"{self.argument}: typing.Any = None"
        kind = "typing.Any" if "converter" in self.options or self.coerced_type else self.type
        default = self.options.get("default")
        return f"{self.argument}: {kind}" + ("" if default is None else f" = {default}")

    def initial_value(self) -> str | None:
        """Return the expression that `__init__` assigns, or None if it assigns nothing."""
        factory, default = self.options.get("factory"), self.options.get("default")
        if not self.is_enabled("init"):
            return f"({factory})()" if factory else default
        if factory:
            return f"({factory})() if {self.argument} is None else {self.argument}"
        converter = self.options.get("converter")
        if converter:
            return f"{converter}({self.argument})"
        return _coerce(self.argument, self.coerced_type) if self.coerced_type else self.argument

    def declaration(self) -> str:
        """Return the source code of the dictionary item that declares this field to attrs."""
        options = ", ".join(
            f"{name}={value}" for name, value in {**self.options, "type": repr(self.type)}.items()
        )
        return f"{self.name!r}: leto.native_fields.field({options})"


def expand_classes(source: str, *, allows_subclasses: bool = False) -> str:
    """Return a module's source code with its attrs classes expanded.

    Args:
        source: The module's source code.
        allows_subclasses: Whether uncompiled code may subclass the module's classes.

    Raises:
        NotTranslated: A class uses an unsupported feature.
    """
    module = ast.parse(source)
    body: list[ast.stmt] = []
    for node in module.body:
        body.append(node)
        if isinstance(node, ast.ClassDef):
            attrs_decorators = [
                decorator
                for decorator in node.decorator_list
                if ast.unparse(_callee(decorator)) in _ATTRS_DECORATORS
            ]
            for attrs_decorator in attrs_decorators:
                body.extend(
                    _expand_class(node, attrs_decorator, allows_subclasses=allows_subclasses)
                )
            if allows_subclasses:
                _coerce_times(node)
            if allows_subclasses and not node.bases:
                node.decorator_list.append(ast.parse(_ALLOW_SUBCLASSES, mode="eval").body)
            if text := ast.get_docstring(node, clean=False):  # mypyc drops docstrings
                body.extend(
                    ast.parse(f"leto.native_fields.set_docstring({node.name}, {text!r})").body
                )
    if len(body) == len(module.body):
        return source
    # Insert the imports after the last import, or else after the module's docstring.
    index = max([index for index, node in enumerate(body) if _is_import(node)], default=0) + 1
    body[index:index] = ast.parse(_IMPORTS).body
    return ast.unparse(ast.Module(body, type_ignores=[])) + "\n"


def define_truth(source: str) -> str:
    """Return a module's source code, in which each class with `__len__` also has `__bool__`.

    mypyc 2.4 ignores `__len__` when it tests a value of the type `X | None`, so an empty collection
    would be true.
    """
    module = ast.parse(source)
    for node in ast.walk(module):
        if isinstance(node, ast.ClassDef):
            methods = _method_names(node)
            if "__len__" in methods and "__bool__" not in methods:
                method = _method("__bool__(self) -> bool", ["return len(self) != 0"])
                node.body.extend(ast.parse(method).body)
    return ast.unparse(module) + "\n"


def _expand_class(
    node: ast.ClassDef, decorator: ast.expr, *, allows_subclasses: bool
) -> list[ast.stmt]:
    """Expand a class in place, and return the statements that register its fields with attrs."""
    options = _options(decorator, _CLASS_OPTIONS)
    fields = [_field(statement) for statement in node.body if _is_field(statement)]
    if allows_subclasses:
        fields = [
            attrs.evolve(field, coerced_type=_COERCIONS.get(field.type.partition("[")[0]))
            if not field.type.endswith("None")
            else field
            for field in fields
        ]
    own_methods = _method_names(node)
    if node.bases:
        raise NotTranslated(f"{node.name} has a base, whose fields are unknown")
    if any(re.search(r"\.(default|validator)$", decorator) for decorator in _decorators(node)):
        raise NotTranslated(f"a method of {node.name} is the default or validator of a field")
    node.decorator_list.remove(decorator)
    for statement in node.body:
        if isinstance(statement, ast.AnnAssign):
            statement.value = None
    is_frozen = ast.unparse(_callee(decorator)) == "attrs.frozen"
    methods = {
        "__init__": _init(fields, options, own_methods),
        "__repr__": _repr(fields),
    }
    if options.get("eq") != "False":
        compared = [field.name for field in fields if field.is_enabled("eq")]
        methods["__eq__"] = _eq(node.name, compared, has_subclasses=allows_subclasses)
        if is_frozen or "unsafe_hash" in options:
            methods["__hash__"] = _hash(compared)
    for name, text in methods.items():
        if name not in own_methods:
            node.body.extend(ast.parse(text).body)
    declarations = ", ".join(field.declaration() for field in fields)
    registration = (
        f"leto.native_fields.register_fields({node.name}, {{{declarations}}},"
        f" is_frozen={is_frozen}, kw_only={'kw_only' in options})"
    )
    return ast.parse(registration).body


def _coerce(argument: str, target_type: str) -> str:
    """Return an expression that converts an argument to a type, unless it already has it."""
    conversion = f"{target_type}({argument})"
    if target_type == "bytes":
        conversion = f"memoryview({argument}).tobytes()"  # `bytes(3)` would be three zeros
    return f"typing.cast(typing.Any, {argument} if type({argument}) is {target_type} else {conversion})"


def _coerce_times(node: ast.ClassDef) -> None:
    """Make the public methods of a class accept a float for each parameter of type `Micros`."""
    for method in node.body:
        if not isinstance(method, ast.FunctionDef) or method.name.startswith("_"):
            continue
        for parameter in method.args.args:
            if parameter.annotation is not None and ast.unparse(parameter.annotation) == "Micros":
                parameter.annotation = ast.parse("typing.Any", mode="eval").body
                conversion = ast.parse(f"{parameter.arg} = {_coerce(parameter.arg, 'int')}").body
                first_statement = 0 if ast.get_docstring(method) is None else 1
                method.body[first_statement:first_statement] = conversion


def _init(fields: Sequence[_Field], options: Mapping[str, str], methods: set[str]) -> str:
    """Return the source code of `__init__`."""
    parameters = [field.parameter() for field in fields if field.is_enabled("init")]
    star = ["*"] if parameters and "kw_only" in options else []
    lines = [
        f"self.{field.name} = {initial}" for field in fields if (initial := field.initial_value())
    ]
    if any("validator" in field.options for field in fields):
        lines.append("attrs.validate(self)")
    if "__attrs_post_init__" in methods:
        lines.append("self.__attrs_post_init__()")
    return _method(
        f"__init__({', '.join(['self', *star, *parameters])}) -> None", lines or ["pass"]
    )


def _repr(fields: Sequence[_Field]) -> str:
    """Return the source code of `__repr__`."""
    field_texts = ", ".join(
        f"{field.name}={{repr(self.{field.name})}}" for field in fields if field.is_enabled("repr")
    )
    return _method("__repr__(self) -> str", [f"return f'{{type(self).__name__}}({field_texts})'"])


def _eq(name: str, compared: Sequence[str], *, has_subclasses: bool) -> str:
    """Return the source code of `__eq__`, which compares the fields named in `compared`."""
    all_equal = " and ".join(f"self.{field} == other.{field}" for field in compared) or "True"
    is_other_type = f"not isinstance(other, {name})"
    if has_subclasses:
        is_other_type += " or type(other) is not type(self)"
    lines = [f"if {is_other_type}:", "    return NotImplemented", f"return {all_equal}"]
    return _method("__eq__(self, other: object) -> bool", lines)


def _hash(compared: Sequence[str]) -> str:
    """Return the source code of `__hash__`, which hashes the fields named in `compared`."""
    values = "".join(f"self.{field}, " for field in compared)
    return _method("__hash__(self) -> int", [f"return hash(({values}))"])


def _method(signature: str, lines: Sequence[str]) -> str:
    return f"def {signature}:\n" + "".join(f"    {line}\n" for line in lines)


def _field(node: ast.stmt) -> _Field:
    """Parse a field's declaration."""
    assert isinstance(node, ast.AnnAssign), "only fields are parsed"
    value = node.value
    if value is None:
        options: Mapping[str, str] = {}
    elif isinstance(value, ast.Call) and ast.unparse(value.func) == "attrs.field":
        options = _options(value, _FIELD_OPTIONS)
    else:
        options = {"default": ast.unparse(value)}
    if options.get("default", "").startswith("attrs.Factory("):
        raise NotTranslated(f"{ast.unparse(node)}: write attrs.field(factory=...)")
    return _Field(ast.unparse(node.target), ast.unparse(node.annotation), options)


def _options(call: ast.expr, known: frozenset[str]) -> dict[str, str]:
    """Return a call's keyword arguments as source code; raise `NotTranslated` for unknown ones."""
    if not isinstance(call, ast.Call):
        return {}
    options = {str(keyword.arg): ast.unparse(keyword.value) for keyword in call.keywords}
    if call.args or not options.keys() <= known:
        raise NotTranslated(ast.unparse(call))
    return options


def _method_names(node: ast.ClassDef) -> set[str]:
    return {statement.name for statement in node.body if isinstance(statement, ast.FunctionDef)}


def _decorators(node: ast.ClassDef) -> Iterator[str]:
    """Yield the decorators of a class's methods, as source code."""
    for method in node.body:
        if isinstance(method, ast.FunctionDef):
            yield from map(ast.unparse, method.decorator_list)


def _callee(decorator: ast.expr) -> ast.expr:
    """Return a decorator without its arguments, if it has any."""
    return decorator.func if isinstance(decorator, ast.Call) else decorator


def _is_field(node: ast.stmt) -> bool:
    return isinstance(node, ast.AnnAssign) and "ClassVar" not in ast.unparse(node.annotation)


def _is_import(node: ast.stmt) -> bool:
    return isinstance(node, ast.Import | ast.ImportFrom)
