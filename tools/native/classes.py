"""Classes made by attrs, written out for mypyc.

Responsible for one translation of source text: a class that `attrs.define` or `attrs.frozen`
completes when it is imported gets its `__init__`, `__eq__`, `__hash__` and `__repr__` as code.
Of such a class mypyc makes a type whose attributes lie at known places; of one that a decorator
makes anew it cannot. Whoever asks attrs about the class (`attrs.evolve`, `attrs.fields`) is
answered by `leto.native_fields`.

It knows as much of attrs as Leto uses, and refuses the rest. Comments do not survive it.
"""

import ast
import re
from collections.abc import Iterator, Mapping, Sequence

import attrs

_MAKERS = ("attrs.define", "attrs.frozen")
_CLASS_OPTIONS = frozenset({"eq", "kw_only", "order", "unsafe_hash"})
_FIELD_OPTIONS = frozenset({"converter", "default", "eq", "factory", "init", "repr", "validator"})
_IMPORTS = """
import typing
import leto.native_fields
"""
_OPEN = "leto.native_fields.mypyc_attr(allow_interpreted_subclasses=True)"


class NotTranslated(Exception):
    """A class uses something of attrs that this module has not been taught."""


@attrs.frozen
class _Field:
    """An annotated name in the body of a class, as attrs understands it."""

    name: str
    type: str
    options: Mapping[str, str]  # source text

    @property
    def argument(self) -> str:
        """What `__init__` calls it."""
        return self.name.lstrip("_")

    def has(self, option: str) -> bool:
        """Whether an option that is on by itself was left on."""
        return self.options.get(option, "True") == "True"

    def parameter(self) -> str:
        """Its place in the signature of `__init__`."""
        if "factory" in self.options:
            return f"{self.argument}: typing.Any = None"
        kind = "typing.Any" if "converter" in self.options else self.type
        default = self.options.get("default")
        return f"{self.argument}: {kind}" + ("" if default is None else f" = {default}")

    def initial(self) -> str | None:
        """What `__init__` sets it to; None if that is left to `__attrs_post_init__`."""
        factory, default = self.options.get("factory"), self.options.get("default")
        if not self.has("init"):
            return f"({factory})()" if factory else default
        if factory:
            return f"({factory})() if {self.argument} is None else {self.argument}"
        converter = self.options.get("converter")
        return f"{converter}({self.argument})" if converter else self.argument

    def declaration(self) -> str:
        """The same, for attrs."""
        options = ", ".join(f"{name}={value}" for name, value in self.options.items())
        return f"{self.name!r}: leto.native_fields.field({options})"


def write_out(source: str, *, is_offered: bool = False) -> str:
    """The module with its classes of attrs written out.

    Args:
        source: of the module.
        is_offered: other programs may inherit from its classes.

    Raises:
        NotTranslated: one of them cannot be.
    """
    module = ast.parse(source)
    body: list[ast.stmt] = []
    for node in module.body:
        body.append(node)
        if isinstance(node, ast.ClassDef):
            makers = [one for one in node.decorator_list if ast.unparse(_called(one)) in _MAKERS]
            for maker in makers:
                body.extend(_write_out_class(node, maker, is_offered=is_offered))
            if is_offered and not node.bases:
                node.decorator_list.append(ast.parse(_OPEN, mode="eval").body)
            if text := ast.get_docstring(node, clean=False):  # which mypyc leaves out
                body.extend(ast.parse(f"leto.native_fields.describe({node.name}, {text!r})").body)
    if len(body) == len(module.body):
        return source
    # Behind the last import, else behind the docstring that each module has.
    place = max([place for place, node in enumerate(body) if _is_import(node)], default=0) + 1
    body[place:place] = ast.parse(_IMPORTS).body
    return ast.unparse(ast.Module(body, type_ignores=[])) + "\n"


def _write_out_class(node: ast.ClassDef, maker: ast.expr, *, is_offered: bool) -> list[ast.stmt]:
    """Changes the class; returns what is to stand behind it, to answer for attrs."""
    options = _options(maker, _CLASS_OPTIONS)
    fields = [_field(one) for one in node.body if _is_field(one)]
    own_methods = {one.name for one in node.body if isinstance(one, ast.FunctionDef)}
    if any(not ast.unparse(base).startswith("Generic[") for base in node.bases):
        raise NotTranslated(f"{node.name} has a base, whose fields are not known here")
    if any(re.search(r"\.(default|validator)$", decorator) for decorator in _decorators(node)):
        raise NotTranslated(f"a method of {node.name} stands for an option of a field")
    node.decorator_list.remove(maker)
    for one in node.body:
        if isinstance(one, ast.AnnAssign):
            one.value = None
    is_value = ast.unparse(_called(maker)) == "attrs.frozen"
    methods = {
        "__init__": _init(fields, options, own_methods),
        "__repr__": _repr(fields),
    }
    if options.get("eq") != "False":
        compared = [field.name for field in fields if field.has("eq")]
        methods["__eq__"] = _eq(node.name, compared, has_heirs=is_offered)
        if is_value or "unsafe_hash" in options:
            methods["__hash__"] = _hash(compared)
    for name, text in methods.items():
        if name not in own_methods:
            node.body.extend(ast.parse(text).body)
    declarations = ", ".join(field.declaration() for field in fields)
    answer = (
        f"leto.native_fields.answer_for({node.name}, {{{declarations}}},"
        f" is_frozen={is_value}, kw_only={'kw_only' in options})"
    )
    return ast.parse(answer).body


def _init(fields: Sequence[_Field], options: Mapping[str, str], methods: set[str]) -> str:
    taken = [field.parameter() for field in fields if field.has("init")]
    star = ["*"] if taken and "kw_only" in options else []
    lines = [f"self.{field.name} = {initial}" for field in fields if (initial := field.initial())]
    if any("validator" in field.options for field in fields):
        lines.append("attrs.validate(self)")
    if "__attrs_post_init__" in methods:
        lines.append("self.__attrs_post_init__()")
    return _method(f"__init__({', '.join(['self', *star, *taken])}) -> None", lines or ["pass"])


def _repr(fields: Sequence[_Field]) -> str:
    shown = ", ".join(
        f"{field.name}={{repr(self.{field.name})}}" for field in fields if field.has("repr")
    )
    return _method("__repr__(self) -> str", [f"return f'{{type(self).__name__}}({shown})'"])


def _eq(name: str, compared: Sequence[str], *, has_heirs: bool) -> str:
    same = " and ".join(f"self.{field} == other.{field}" for field in compared) or "True"
    other = f"not isinstance(other, {name})"
    if has_heirs:
        other += " or type(other) is not type(self)"
    lines = [f"if {other}:", "    return NotImplemented", f"return {same}"]
    return _method("__eq__(self, other: object) -> bool", lines)


def _hash(compared: Sequence[str]) -> str:
    values = "".join(f"self.{field}, " for field in compared)
    return _method("__hash__(self) -> int", [f"return hash(({values}))"])


def _method(signature: str, lines: Sequence[str]) -> str:
    return f"def {signature}:\n" + "".join(f"    {line}\n" for line in lines)


def _field(node: ast.stmt) -> _Field:
    assert isinstance(node, ast.AnnAssign), "the same"
    value = node.value
    if value is None:
        options: Mapping[str, str] = {}
    elif isinstance(value, ast.Call) and ast.unparse(value.func) == "attrs.field":
        options = _options(value, _FIELD_OPTIONS)
    else:
        options = {"default": ast.unparse(value)}
    return _Field(ast.unparse(node.target), ast.unparse(node.annotation), options)


def _options(call: ast.expr, known: frozenset[str]) -> dict[str, str]:
    """The keywords of a call, as source text."""
    if not isinstance(call, ast.Call):
        return {}
    options = {str(keyword.arg): ast.unparse(keyword.value) for keyword in call.keywords}
    if call.args or not options.keys() <= known:
        raise NotTranslated(ast.unparse(call))
    return options


def _decorators(node: ast.ClassDef) -> Iterator[str]:
    """Those of its methods."""
    for method in node.body:
        if isinstance(method, ast.FunctionDef):
            yield from map(ast.unparse, method.decorator_list)


def _called(maker: ast.expr) -> ast.expr:
    return maker.func if isinstance(maker, ast.Call) else maker


def _is_field(node: ast.stmt) -> bool:
    return isinstance(node, ast.AnnAssign) and "ClassVar" not in ast.unparse(node.annotation)


def _is_import(node: ast.stmt) -> bool:
    return isinstance(node, ast.Import | ast.ImportFrom)
