"""Procedures that wait."""

import weakref

from leto.server.host.tasks import start_task, wait_for, wait_for_all


def test_a_task_continues_at_once_if_its_operation_needs_no_wait():
    results = []

    start_task(wait_for(lambda resume: resume(0)), results.append)
    start_task(wait_for_all([]), results.append)

    assert [0, []] == results


def test_parallel_operations_resume_their_task_once_all_have_finished():
    callbacks, results = [], []
    start_task(wait_for_all([callbacks.append] * 2), results.append)

    callbacks[1]("second")
    results.append("between")
    callbacks[0]("first")

    assert ["between", ["second", "first"]] == results


def test_a_task_whose_callback_is_dropped_is_freed_without_the_garbage_collector():
    def wait():
        yield from wait_for(callbacks.append)

    callbacks, task = [], wait()
    reference = weakref.ref(task)
    start_task(task)

    del task
    callbacks.clear()

    assert reference() is None
