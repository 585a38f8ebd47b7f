"""Each request parses and formats with the standard library, then takes an id without a lock."""

import configparser
import copy
import json
import textwrap
import threading


class Faulty:
    workers = ("handle",) * 3

    def __init__(self):
        self.rows, self.lock = {}, threading.Lock()

    def handle(self):
        settings = configparser.ConfigParser()
        settings.read_string("[a]\n" + "\n".join(f"k{n} = {n}" for n in range(20)))
        body = json.dumps(copy.deepcopy(dict(settings["a"])), indent=1)
        self.save(textwrap.fill(body, 30))

    def save(self, body):
        number = len(self.rows)
        self.rows[number] = body

    def check(self):
        assert len(self.rows) == 3


class Repaired(Faulty):
    def save(self, body):
        with self.lock:
            super().save(body)
