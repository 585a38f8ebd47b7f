"""Applies a machine's commands again in other processes, where strings hash differently.

Within one process, what depends on the order of a set, on `hash()` or on `id()` always agrees with
itself. The machine must be found by its name there: a class in a module, not inside a function.
"""

import os
import pickle
import subprocess
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, suppress
from importlib.util import module_from_spec, spec_from_file_location
from operator import attrgetter
from pathlib import Path
from pkgutil import resolve_name
from typing import IO, Final, cast

import attrs

from leto_sim.machine_check.classes import AnyFactory, as_bytes_factory
from leto_sim.machine_check.trial import (
    WELL_BEHAVED,
    Factory,
    Finding,
    RuleBroken,
    Step,
    Trial,
    compare_steps,
)

HASH_SEEDS: Final = (1, 2)
_SUBPROCESS_ENV_VAR: Final = (
    "LETO_SIM_ELSEWHERE"  # set there, so that no process starts others in turn
)


@attrs.frozen
class FactoryLocation:
    module: str
    file: str
    name: str
    needs_django: bool = False  # a module that imports models needs Django's setup first

    def load(self) -> Factory:
        if self.needs_django:
            resolve_name("django:setup")()
        try:
            made = resolve_name(f"{self.module}:{self.name}")
        except (ImportError, AttributeError):
            spec = spec_from_file_location("leto_sim_checked", self.file)
            assert spec is not None, self.file
            assert spec.loader is not None, self.file
            module = sys.modules[spec.name] = module_from_spec(spec)
            spec.loader.exec_module(module)
            made = attrgetter(self.name)(module)
        return as_bytes_factory(cast("AnyFactory", made))


def locate_factory(machine: Factory) -> FactoryLocation | None:
    """Where another process finds it; None if nowhere."""
    name = getattr(machine, "__qualname__", "<")
    module = getattr(machine, "__module__", "__main__")
    file = getattr(sys.modules.get(module), "__file__", None)
    # Loading a script (`__main__`) would run it again.
    if "<" in name or module == "__main__" or file is None or _SUBPROCESS_ENV_VAR in os.environ:
        return None
    return FactoryLocation(module, str(Path(file).resolve()), name, _is_django_set_up())


def _is_django_set_up() -> bool:
    """Whether this process has set Django up, with settings that another process finds too."""
    registry = sys.modules.get("django.apps")
    return registry is not None and registry.apps.ready and "DJANGO_SETTINGS_MODULE" in os.environ


class HashSeedProcesses(AbstractContextManager["HashSeedProcesses"]):
    """Processes of other hash seeds, which apply commands as they are told."""

    def __init__(self, address: FactoryLocation | None) -> None:
        self._processes = [] if address is None else [_start_process(seed) for seed in HASH_SEEDS]
        self.send(address)
        ready = self.receive()
        self.is_ready = bool(ready) and None not in ready  # whether the machine was found there

    def __exit__(self, *_: object) -> None:
        for process in self._processes:
            process.communicate()

    def send(self, question: object) -> None:
        """Has all of them begin; their answers must be taken before anything else is asked."""
        for process in self._processes:
            assert process.stdin is not None, "it is a pipe"
            with suppress(BrokenPipeError):
                pickle.dump(question, process.stdin)
                process.stdin.flush()

    def receive(self) -> list[object]:
        """What each answers; None if it has ended."""
        answers: list[object] = []
        for process in self._processes:
            assert process.stdout is not None, "it is a pipe"
            try:
                answers.append(pickle.load(process.stdout))  # noqa: S301 - of our own process
            except EOFError:
                answers.append(None)
        return answers

    def compare(
        self, commands: Sequence[bytes], expected: Sequence[Step], answers: Sequence[object]
    ) -> None:
        """Raises `Broken` if the machine did not do the same there."""
        where = " in a process of another hash seed"
        for seed, steps in zip(HASH_SEEDS, answers, strict=True):
            if not isinstance(steps, list):
                what = f"{steps or 'the machine ends'}{where}"
                raise RuleBroken(Finding(rule=WELL_BEHAVED, what=what, commands=tuple(commands)))
            hint = f"{where} (does it iterate over a set?)"
            compare_steps(commands, expected, steps, f"PYTHONHASHSEED={seed}", where=hint)


def _start_process(hash_seed: int) -> subprocess.Popen[bytes]:
    here = str(Path.cwd())
    return subprocess.Popen(  # noqa: S603 - our own interpreter, with our own module
        [sys.executable, "-m", __name__],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={
            **os.environ,
            "PYTHONHASHSEED": str(hash_seed),
            "PYTHONPATH": os.pathsep.join(path or here for path in sys.path),
            _SUBPROCESS_ENV_VAR: "1",
        },
    )


def serve(asked: IO[bytes], answered: IO[bytes]) -> None:
    """What the other process does: makes a machine for each list of commands."""
    machine: Factory | None = None
    while True:
        try:
            question = pickle.load(asked)  # noqa: S301 - of the process that has started this one
        except EOFError:
            return
        answer: object = True
        if machine is None:
            machine = question.load()
        else:
            try:
                answer = list(Trial(machine, question, watches_calls=False).steps(machine()))
            except RuleBroken as broken:
                answer = str(broken)
        pickle.dump(answer, answered)
        answered.flush()


if __name__ == "__main__":
    with os.fdopen(os.dup(sys.stdout.fileno()), "wb") as pipe:
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # a machine may print
        serve(sys.stdin.buffer, pipe)
