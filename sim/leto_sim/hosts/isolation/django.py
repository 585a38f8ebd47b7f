"""The state that Django's test runners prepare for a test: its database, and its loaded models.

Django has a connection for each thread. But only the one of pytest's own thread sees what fixtures
have written, and is rolled back after the test. So the test borrows it, like Django's live server.
"""

import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any


@contextmanager
def lend_django_connections(test: Callable[[], object]) -> Generator[Callable[[], object]]:
    """Yield a form of `test` that uses the calling thread's connections to databases in memory."""
    handler: Any = getattr(sys.modules.get("django.db"), "connections", None)
    is_in_use = handler is not None and "settings" in vars(handler)
    lent = [*filter(_is_in_memory, handler.all())] if is_in_use else []

    def test_with_connections() -> object:
        for connection in lent:
            handler[connection.alias] = connection
        return test()

    for connection in lent:
        connection.inc_thread_sharing()
    try:
        yield test_with_connections if lent else test
    finally:
        for connection in lent:
            connection.dec_thread_sharing()


def needs_django_setup(error: Exception) -> bool:
    """Return whether a module has imported models before `django.setup()`, as a test's file may."""
    exceptions = sys.modules.get("django.core.exceptions")
    return exceptions is not None and isinstance(error, exceptions.AppRegistryNotReady)


def _is_in_memory(connection: Any) -> bool:  # noqa: ANN401 - Django is optional
    is_open_sqlite = connection.vendor == "sqlite" and connection.connection is not None
    return bool(is_open_sqlite and connection.is_in_memory_db())
