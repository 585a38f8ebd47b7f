"""The search for a case that fails with a mutation, among those that execute its line."""

import ast
import builtins
import enum
import time
from itertools import count, pairwise, takewhile
from pathlib import Path
from tempfile import mkdtemp

from tqdm import tqdm

from leto_sim.search.mutants.sandbox import MARKER
from tools.mutation import later_imports
from tools.mutation.blocks import SourceFile
from tools.mutation.cases import Seed, in_fork, limit_time, processor_seconds
from tools.mutation.index import Record

_RECORDING_SECONDS_MAX = 120  # for one case
_REFRESH_SECONDS = 3  # for each file with new blocks
_SEEDS_MAX = 500  # of one level
# A mutant hangs if a case takes so many times as long as usual, and then some seconds more.
_HANG_FACTOR, _HANG_SECONDS = 5, 3


class Verdict(enum.StrEnum):
    """The result for one mutation."""

    FOUND = "found"
    SURVIVED = "survived"
    NOT_EXECUTED = "not executed"


class Hunt:
    """The cases, the source files, and the index that connects them."""

    def __init__(self, index, functions, files, tests, directory):
        self._index = index
        self._functions = functions
        self._directory = directory
        self._cases = {test.name: test for test in tests}
        self._known_block_count = len(index.numbers)
        self._sources = {file: SourceFile(file, index.number_of) for file in files}

    def update_index(self, levels, seconds_each):
        """Record new and changed tests, seeds of new levels, and cases that may reach new code."""
        index = self._index
        self.add_recorded_seeds(levels)
        near_new_blocks = set(self._cases_near_new_blocks())
        outdated = [
            case
            for name, case in self._cases.items()
            if name in near_new_blocks
            or name not in index.records
            or index.records[name].version != case.version
            or index.records[name].has_failed
        ]
        new_levels = [level for level in levels if not self.recorded_seeds(level)]
        if outdated or new_levels:
            records = in_fork(self._record(outdated, new_levels, seconds_each))
            index.records.update(tqdm(records, "recording coverage", unit=" cases", disable=None))
            index.save()
        self.add_recorded_seeds(levels)
        for name in sorted(self._cases.keys() & index.records.keys()):
            if index.records[name].has_failed:
                print(f"left out, because it fails without a mutation: {name}")
        if missing := [case.name for case in outdated if case.name not in index.records]:
            raise SystemExit(f"the recording has ended early, at {missing[0]}")

    def add_recorded_seeds(self, levels):
        self._cases |= {seed.name: seed for level in levels for seed in self.recorded_seeds(level)}

    def recorded_seeds(self, level):
        seeds = (Seed(level, number) for number in count())
        return list(takewhile(lambda seed: seed.name in self._index.records, seeds))

    def _cases_near_new_blocks(self):
        """Yield cases that execute the changed functions, or else other code of their files."""
        index = self._index
        new = {
            (block.file, block.function) for block in list(index.numbers)[self._known_block_count :]
        }
        changed = index.blocks_where(lambda block: (block.file, block.function) in new)
        for file in {file for file, _ in new} if index.records else ():
            in_file = self._blocks_of(file)
            names = self._executing(changed & in_file) or self._executing(in_file)
            yield from self._choose(names, file, _REFRESH_SECONDS)

    def _record(self, cases, levels, seconds_each):
        self._replace_code({file: source.tree for file, source in self._sources.items()})
        for case, next_case in pairwise([*cases, None]):
            yield case.name, self._record_case(case, next_case)
        for level in levels:
            end = time.process_time() + seconds_each
            for seed in (Seed(level, number) for number in range(_SEEDS_MAX)):
                yield seed.name, self._record_case(seed, None)
                if time.process_time() > end:
                    break

    def _replace_code(self, trees):
        """Replace the code of these files, in this fork and in the processes that it starts."""
        codes = [self._functions.replace(file, tree) for file, tree in trees.items()]
        later_imports.prepare(
            mkdtemp(dir=self._directory),
            {code.co_filename: code for code in codes},
            len(self._index.numbers),
            MARKER,
        )

    def _record_case(self, case, next_case):
        hits = getattr(builtins, later_imports.HITS)
        hits[:] = b"0" * len(hits)
        limit_time(_RECORDING_SECONDS_MAX)
        started = processor_seconds()
        has_failed = not case.passes(next_case)
        blocks = 0 if has_failed else int(hits[::-1], 2)
        return Record(case.version, processor_seconds() - started, blocks, has_failed)

    def try_mutant(self, mutant, seconds):
        """Return the verdict on a mutant, and the case that has found it or the number that ran."""
        [edit] = mutant.description.replacements
        block = self._sources[edit.file].block_at.get(int(mutant.name.split(":")[1]))
        names = self._executing(1 << self._index.numbers[block]) if block else []
        chosen = self._choose(names, edit.file, seconds)
        while (passed := self._count_passing(chosen, edit.file, edit.new)) < len(chosen):
            alone, in_order = [chosen[passed]], chosen[: passed + 1]
            if self._fails_only_with(edit, alone) or self._fails_only_with(edit, in_order):
                return Verdict.FOUND, chosen[passed]
            del chosen[passed]
        if not chosen:
            return Verdict.NOT_EXECUTED, ""
        return Verdict.SURVIVED, f"{len(chosen)} of {len(names)} cases"

    def _fails_only_with(self, edit, names):
        """Return whether a failure repeats with the edit, unlike a timeout on a busy machine."""
        fails_again = self._count_passing(names, edit.file, edit.new) < len(names)
        return fails_again and self._count_passing(names, edit.file, edit.old) == len(names)

    def _executing(self, blocks):
        return [name for name in self._index.executing(blocks) if name in self._cases]

    def _blocks_of(self, file):
        return self._index.blocks_where(lambda block: block.file == file)

    def _choose(self, names, file, seconds):
        """Share the time between the file's own tests, the other tests and the seeds."""
        index, in_file, chosen = self._index, self._blocks_of(file), []
        own = {name for name in names if f"/test_{Path(file).name}::" in name}
        seeds = {name for name in names if isinstance(self._cases[name], Seed)}
        groups = list(filter(None, [own, set(names) - own - seeds, seeds]))
        for position, group in enumerate(groups):
            # A group inherits the time that the earlier ones have left over.
            spent = sum(index.records[name].seconds for name in chosen)
            share = max((seconds - spent) / (len(groups) - position), seconds / len(groups))
            chosen += index.choose(group, in_file, share)
        return chosen

    def _count_passing(self, names, file, source):
        """Return how many cases pass with this source, before one fails, hangs or crashes."""
        steps = sum(1 for _ in in_fork(self._run(names, file, source)))
        if not steps:
            raise SystemExit(f"cannot replace the code of {file}")
        return steps - 1

    def _run(self, names, file, source):
        self._replace_code({file: ast.parse(source)})
        yield
        for case, next_case in pairwise([*map(self._cases.get, names), None]):
            limit_time(_HANG_FACTOR * self._index.records[case.name].seconds + _HANG_SECONDS)
            if not case.passes(next_case):
                return
            yield
