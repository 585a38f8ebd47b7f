"""A snapshot of a tree crashes if another process replaces a directory by a file."""

import shutil
from pathlib import Path

from watchdog.utils.dirsnapshot import DirectorySnapshot

OPTIONS = {"hosts": 1}


def take_snapshot():
    DirectorySnapshot("tree")


def replace_directory():
    shutil.rmtree("tree/branch")
    Path("tree/branch").touch()


def scenario(w):
    host = w.hosts[0]
    (branch := host.directory / "tree" / "branch").mkdir(parents=True)
    (branch / "leaf").touch()
    for process in [host.spawn(take_snapshot), host.spawn(replace_directory)]:
        process.wait()
