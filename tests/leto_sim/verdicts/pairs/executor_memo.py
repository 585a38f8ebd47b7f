"""Twelve jobs of an executor open one session for each of three tenants, without a lock."""

import concurrent.futures
import threading


class Faulty:
    workers = ("main",)

    def __init__(self):
        self.sessions, self.opened, self.lock = {}, [], threading.Lock()

    def session(self, tenant):
        if tenant not in self.sessions:
            self.opened.append(tenant)
            self.sessions[tenant] = object()
        return self.sessions[tenant]

    def main(self):
        with concurrent.futures.ThreadPoolExecutor(4) as pool:
            list(pool.map(self.session, "abc" * 4))

    def check(self):
        assert len(self.opened) == 3


class Repaired(Faulty):
    def session(self, tenant):
        with self.lock:
            return super().session(tenant)
