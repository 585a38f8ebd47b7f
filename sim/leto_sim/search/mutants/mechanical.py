"""Mechanical mutations: a deleted statement, a negated condition, or a shifted bound.

Bugs that are written by hand resemble each other, and the simulator was improved with them in view.
These are drawn uniformly from all functions, so they measure what it finds without such help. Some
of them are harmless: they only cost speed, or change nothing at all.

Mutated code calls `sandbox.MARKER` when it runs, which tells a mutation that no seed reaches from
one that no check notices.
"""

import ast
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, TypeAlias

import attrs

from leto_sim.search.mutants.catalog import (
    LevelSettings,
    Mutant,
    MutantCatalog,
    MutantError,
    MutantSpec,
    SourceEdit,
)
from leto_sim.search.mutants.sandbox import MARKER
from leto_sim.world.randomness import stream

_NO_LEVEL: Final = LevelSettings(name="none", seeds=0)
_SHIFTED: Final[dict[type[ast.cmpop], ast.cmpop]] = {
    ast.Lt: ast.LtE(),
    ast.LtE: ast.Lt(),
    ast.Gt: ast.GtE(),
    ast.GtE: ast.Gt(),
}
_NEVER_RUNS: Final = "assert_never"


@attrs.frozen
class _Mutation:
    """The replacement of one node of a syntax tree by the expression `code`."""

    kind: str
    node: ast.stmt | ast.expr
    code: str


_Candidate: TypeAlias = tuple[str, str, _Mutation]  # a file, its source, and a mutation of it


def draw_mutants(
    catalog: MutantCatalog, paths: Sequence[str], count: int, seed: int
) -> list[Mutant]:
    """Draw up to `count` different mutations from the files under `paths`.

    The same seed gives the same mutations as long as those files do not change.

    Raises:
        MutantError: A path has no source files of the catalog's packages.
    """
    candidates = _find_candidates(catalog, paths)
    drawn = stream(seed, "mutations").sample(candidates, min(count, len(candidates)))
    return _create_mutants(catalog, drawn)


def mutants_of_lines(catalog: MutantCatalog, lines: Mapping[str, set[int]]) -> list[Mutant]:
    """Return all mutations of code that touches these lines, which are given for each file."""
    selected = [
        (file, source, mutation)
        for file, source, mutation in _find_candidates(catalog, list(lines))
        for node in [mutation.node]
        if lines[file].intersection(range(node.lineno, (node.end_lineno or node.lineno) + 1))
    ]
    return _create_mutants(catalog, selected)


def _find_candidates(catalog: MutantCatalog, paths: Sequence[str]) -> list[_Candidate]:
    return [
        (file, source, mutation)
        for file in _source_files(catalog, paths)
        for source in [(catalog.root / file).read_text(encoding="utf-8")]
        for mutation in _find_mutations(ast.parse(source), catalog.settings.output_calls)
    ]


def _create_mutants(catalog: MutantCatalog, candidates: list[_Candidate]) -> list[Mutant]:
    return [
        _create_mutant(catalog, f"M{number}", *candidate)
        for number, candidate in enumerate(candidates, start=1)
    ]


def _source_files(catalog: MutantCatalog, paths: Sequence[str]) -> list[str]:
    """Return the files to mutate, relative to the catalog's root."""
    all_files = [
        file.relative_to(catalog.root)
        for package in catalog.packages
        for file in (catalog.root / package).rglob("*.py")
    ]
    selected: set[str] = set()
    for path in paths:
        files = {file.as_posix() for file in all_files if file.is_relative_to(Path(path))}
        if not files:
            raise MutantError(f"{path} is not a folder or file of {' or '.join(catalog.packages)}")
        selected |= files
    return sorted(file for file in selected if not file.startswith(catalog.settings.output_files))


def _find_mutations(
    node: ast.AST, output_calls: Sequence[str], *, is_in_function: bool = False
) -> Iterator[_Mutation]:
    """Yield the possible mutations of the functions at or below `node`."""
    if _is_left_out(node, output_calls):
        return
    if is_in_function:
        yield from _mutations_of(node)
    is_in_function |= isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    for child in ast.iter_child_nodes(node):
        yield from _find_mutations(child, output_calls, is_in_function=is_in_function)


def _is_left_out(node: ast.AST, output_calls: Sequence[str]) -> bool:
    """Return whether a node is an assertion or a formatted string, or only produces output."""
    match node:
        case ast.Assert() | ast.FunctionDef(name="check_invariants") | ast.JoinedStr():
            return True
        case ast.Expr(ast.Call(ast.Attribute(attr=name) | ast.Name(name))):
            return name == _NEVER_RUNS or name in output_calls
        case ast.If(body=body, orelse=orelse):
            return all(_is_left_out(statement, output_calls) for statement in (*body, *orelse))
        case _:
            return False


def _mutations_of(node: ast.AST) -> Iterator[_Mutation]:
    """Yield the mutations of one node.

    An assignment to a local variable is not deleted: that would nearly always raise an exception.
    """
    match node:
        case (
            ast.Expr(ast.Call() | ast.Await())
            | ast.Assign([ast.Attribute() | ast.Subscript()])
            | ast.AugAssign()
            | ast.Delete()
            | ast.Raise()
            | ast.Break()
            | ast.Continue()
            | ast.Return(None)
        ):
            yield _Mutation("deleted statement", node, "None")
        case ast.If(test) | ast.While(test) | ast.IfExp(test):
            yield _Mutation("negated condition", test, f"not ({ast.unparse(test)})")
        case ast.Compare(left, [operator], comparators) if type(operator) in _SHIFTED:
            shifted = ast.Compare(left, [_SHIFTED[type(operator)]], comparators)
            yield _Mutation("shifted bound", node, ast.unparse(shifted))
        case _:
            pass


def _create_mutant(
    catalog: MutantCatalog, mutant_id: str, file: str, source: str, mutation: _Mutation
) -> Mutant:
    """Create a mutant that is run by the levels that cover its file, and by no others."""
    covering = [
        level for level in catalog.settings.levels.values() if file.startswith(level.covers)
    ]
    level, *other_levels = covering or [_NO_LEVEL]
    spec = MutantSpec(
        id=mutant_id,
        title=f"{mutation.kind}: {ast.unparse(mutation.node)}",
        origin="a mechanical mutation",
        level=level.name,
        caught_by=(),
        replacements=(SourceEdit(file=file, old=source, new=_apply(mutation, source)),),
    )
    node = mutation.node
    return Mutant(
        name=f"{file}:{node.lineno}:{node.col_offset + 1} {mutation.kind}",
        description=spec,
        level=level,
        covering_levels=tuple(other_levels),
        is_mechanical=True,
    )


def _apply(mutation: _Mutation, source: str) -> str:
    """Return the mutated source. Its lines keep their numbers, so tracebacks fit the original."""
    node, lines = mutation.node, source.encode().splitlines(keepends=True)  # columns count bytes
    assert node.end_lineno is not None, "a parsed node has an end"
    before = b"".join(lines[: node.lineno - 1]) + lines[node.lineno - 1][: node.col_offset]
    after = lines[node.end_lineno - 1][node.end_col_offset :] + b"".join(lines[node.end_lineno :])
    line_breaks = "\n" * (node.end_lineno - node.lineno)
    return f"{before.decode()}{MARKER}({mutation.code}{line_breaks}){after.decode()}"
