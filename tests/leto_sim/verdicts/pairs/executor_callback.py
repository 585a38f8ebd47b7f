"""The caller assumes that a future's callbacks have run when result() returns."""

import concurrent.futures
import time


class Faulty:
    workers = ("main",)

    def __init__(self):
        self.saved = []

    def save(self, future):
        self.saved.append(future.result())

    def settle(self, pool):
        pass

    def main(self):
        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            future = pool.submit(time.sleep, 0.001)
            future.add_done_callback(self.save)
            future.result()
            self.settle(pool)
            assert self.saved

    def check(self):
        pass


class Repaired(Faulty):
    def settle(self, pool):
        pool.shutdown()
