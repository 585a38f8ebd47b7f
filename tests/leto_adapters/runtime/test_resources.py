"""How much memory a process may have, by its control groups."""

import platform
import resource
import subprocess
import sys

import attrs
import pytest

from leto_adapters.runtime.resources import (
    HeapTrimmer,
    cgroup_limit_files,
    process_use,
    raise_file_limit,
)
from tests.support.macos import is_linux


@pytest.mark.parametrize(
    "line, file",
    [
        ("0::/system.slice/leto.service", "system.slice/leto.service/memory.max"),
        ("0::/system.slice/leto.service", "system.slice/memory.max"),
        ("7:cpu,memory:/docker/01", "memory/docker/01/memory.limit_in_bytes"),
        ("0::/", "memory.max"),
        ("0::/", "memory.high"),
        ("0::/system.slice/leto.service", "system.slice/leto.service/memory.high"),
    ],
)
def test_the_limits_of_a_unit_and_of_what_is_around_it_are_found(line, file, tmp_path):
    own = tmp_path / "cgroup"
    own.write_text(f"{line}\n")

    assert tmp_path / file in [*cgroup_limit_files(own, tmp_path)]


@pytest.mark.parametrize(
    "most_allowed, expected",
    [(65_536, 65_536), (10_240, 10_240), (0, 256)],
    ids=["Linux", "macOS", "a sandbox"],
)
def test_as_many_files_may_be_open_as_the_system_allows(most_allowed, expected, monkeypatch):
    limits = [256, 65_536]

    def set_limit(_, wanted):
        if wanted[0] > most_allowed:
            raise ValueError("not allowed to raise maximum limit")
        limits[:] = wanted

    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(limits))
    monkeypatch.setattr(resource, "setrlimit", set_limit)

    raise_file_limit()

    assert [expected, 65_536] == limits


@pytest.mark.extended
def test_a_limit_of_addresses_leaves_less_for_memory():
    # In a new process: earlier tests may have reserved more addresses than the limit in this one.
    program = (
        "import resource\n"
        "from leto_adapters.runtime.resources import memory_bytes\n"
        "resource.setrlimit(resource.RLIMIT_AS, (1 << 30, 1 << 30))\n"
        "print(memory_bytes())"
    )

    printed = subprocess.check_output([sys.executable, "-c", program])

    assert 0 < int(printed) < 1 << 30


@pytest.mark.skipif(not is_linux(), reason="needs /proc")
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc can trim its heap")
def test_freed_values_stop_counting_as_resident_when_memory_is_scarce():
    values = [b"%d" % number * 5_000 for number in range(1_000, 4_000)]  # 60 MB
    values = values[::50]  # these keep the heap from shrinking by itself
    limit_bytes = process_use().resident_bytes
    trimmer = HeapTrimmer(lambda: attrs.evolve(process_use(), memory_max_bytes=limit_bytes), int)

    usage = trimmer.measure()

    assert usage.resident_bytes < limit_bytes - 40_000_000
