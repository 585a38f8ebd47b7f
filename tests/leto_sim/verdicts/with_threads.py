"""Classes that threads share, some with threads or executors of their own."""

import collections
import queue
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext


def lock_if(is_repaired):
    return threading.Lock() if is_repaired else nullcontext()


class Sessions:
    """Two threads expire the same session. The loop ends in an `if`."""

    calls = ("expire",)

    def __init__(self, is_repaired):
        self.ages, self.lock = {"a": 1, "b": 99}, lock_if(is_repaired)

    def expire(self):
        with self.lock:
            for key in list(self.ages):
                if self.ages[key] > 60:
                    del self.ages[key]

    def state(self):
        return self.ages


class LazyClient:
    """The check is not repeated under the lock, so the client connects twice."""

    calls = ("get",)

    def __init__(self, is_repaired):
        self.checks_again, self.lock, self.connections = is_repaired, threading.Lock(), []

    def get(self):
        if not self.connections:
            with self.lock:
                if not (self.checks_again and self.connections):
                    self.connections.append("connection")

    def state(self):
        return self.connections


class Bank:
    """Opposite transfers take their locks in opposite orders."""

    calls = (("transfer", "a", "b"), ("transfer", "b", "a"))

    def __init__(self, is_repaired):
        self.order, self.balances = sorted if is_repaired else list, {"a": 5, "b": 5}
        self.locks = {name: threading.Lock() for name in self.balances}

    def transfer(self, source, target):
        first, second = self.order([source, target])
        with self.locks[first], self.locks[second]:
            self.balances[source] -= 1
            self.balances[target] += 1

    def state(self):
        return self.balances


class Metrics:
    """`Counter.update` is not atomic."""

    calls = ("hit",)

    def __init__(self, is_repaired):
        self.totals, self.lock = collections.Counter(hits=1), lock_if(is_repaired)

    def hit(self):
        with self.lock:
            self.totals.update({"hits": 1})

    def state(self):
        return self.totals


class Batcher:
    """An item is lost if it arrives while the background thread empties the list."""

    calls = (("add", 1),)

    def __init__(self, is_repaired):
        self.items, self.sent, self.lock = [], [], lock_if(is_repaired)
        self.has_items = threading.Event()
        threading.Thread(target=self.run, daemon=True).start()

    def add(self, item):
        with self.lock:
            self.items.append(item)
        self.has_items.set()

    def wait(self):
        self.has_items.wait()
        self.has_items.clear()

    def run(self):
        while True:
            self.wait()
            with self.lock:
                self.sent.extend(self.items)
                self.items = []

    def state(self):
        return self.sent + self.items


class PeriodicBatcher(Batcher):
    """The same, but the thread runs only long after the calls."""

    def wait(self):
        time.sleep(10)


class Mailer:
    """The worker clears its event too late, and sleeps although a mail is waiting."""

    calls = (("send", "mail"),)

    def __init__(self, is_repaired):
        self.outbox, self.sent, self.has_mail = queue.SimpleQueue(), [], threading.Event()
        threading.Thread(target=self.run, args=[is_repaired], daemon=True).start()

    def send(self, mail):
        self.outbox.put(mail)
        self.has_mail.set()

    def run(self, clears_first):
        while self.has_mail.wait():
            if clears_first:
                self.has_mail.clear()
            while not self.outbox.empty():
                time.sleep(0.2)
                self.sent.append(self.outbox.get())
            if not clears_first:
                self.has_mail.clear()

    def state(self):
        return self.sent


class Tickets:
    """Two jobs of an executor draw the same number."""

    calls = ("issue",)

    def __init__(self, is_repaired):
        self.pool, self.numbers = ThreadPoolExecutor(1 if is_repaired else 2), []

    def issue(self):
        return self.pool.submit(self.draw).result()

    def draw(self):
        self.numbers.append(number := len(self.numbers))
        return number

    def state(self):
        return self.numbers


class UnawaitedTickets(Tickets):
    """The same, but no call waits for its job."""

    def issue(self):
        self.pool.submit(self.draw)
