"""A thread that adds a task deadlocks with the one that refreshes the progress bars."""

import io

from rich.console import Console
from rich.progress import Progress


class Program:
    workers = ("download", "download")

    def __init__(self):
        self.progress = Progress(console=Console(file=io.StringIO(), force_terminal=True, width=60))
        self.progress.start()

    def download(self):
        task = self.progress.add_task("file", total=2)
        self.progress.advance(task)
        self.progress.console.print("half")
        self.progress.advance(task)

    def check(self):
        self.progress.stop()
        assert self.progress.finished
