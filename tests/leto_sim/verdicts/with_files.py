"""Classes that keep their state in files, or in SQLite."""

import json
import os
import sqlite3
from pathlib import Path


class Settings:
    """A kill leaves the file empty."""

    calls = (("save", {"theme": "dark"}),)

    def __init__(self, is_repaired):
        self.path, self.draft = Path("settings"), Path("draft" if is_repaired else "settings")

    def save(self, settings):
        self.draft.write_text(json.dumps(settings))
        self.draft.replace(self.path)

    def state(self):
        return json.loads(self.path.read_text()) if self.path.exists() else {}


class DoneMarker:
    """The new file's directory is not synced."""

    calls = ("mark",)

    def __init__(self, is_repaired):
        self.synced = "." if is_repaired else "done"

    def mark(self):
        Path("done").touch()
        os.fsync(os.open(self.synced, os.O_RDONLY))

    def state(self):
        return Path("done").exists()


class Uploads:
    """Two threads both find that the directory is missing."""

    calls = ("prepare",)

    def __init__(self, is_repaired):
        self.exist_ok = is_repaired

    def prepare(self):
        if not self.state():
            Path("uploads").mkdir(exist_ok=self.exist_ok)

    def state(self):
        return Path("uploads").exists()


class Ledger:
    """The two entries of a transfer are not in one transaction."""

    calls = ("transfer",)

    def __init__(self, is_repaired):
        self.db = sqlite3.connect("db", isolation_level="DEFERRED" if is_repaired else None)
        self.db.execute("create table if not exists entry(amount)")

    def transfer(self):
        with self.db:
            self.db.execute("insert into entry values (-5)")
            self.db.execute("insert into entry values (5)")

    def state(self):
        return self.db.execute("select amount from entry").fetchall()
