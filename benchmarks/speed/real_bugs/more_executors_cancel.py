"""A future is retried although it has been cancelled."""

import time

from more_executors import Executors


def main():
    attempts = []

    def fail():
        attempts.append(1)
        raise ValueError

    pool = Executors.thread_pool(max_workers=2)
    with pool.with_retry(max_attempts=10, sleep=0.001, exponent=1) as executor:
        future = executor.submit(fail)
        time.sleep(0.002)
        is_cancelled, count = future.cancel(), len(attempts)
        time.sleep(1)
        assert not is_cancelled or len(attempts) == count
