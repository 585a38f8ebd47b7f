"""A node that was started inside a request says that its commands keep that request's context."""

import decimal
from contextvars import Context, ContextVar

import pytest

from leto_adapters.replicated import Machine, command, replicate_blocking
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.extended

user = ContextVar("user", default=None)
region = ContextVar("region")


class Bank(Machine, effects=True):
    @command
    def payer(self) -> str | None:
        return user.get()


@pytest.mark.parametrize("first_user, warning_count", [("ann", 1), (None, 0)])
def test_only_a_variable_that_callers_change_causes_a_warning(
    first_user, warning_count, tmp_path, caplog
):
    def start():
        region.set("north")
        decimal.getcontext()
        if first_user:
            user.set(first_user)
        address = f"127.0.0.1:{free_ports(1)[0]}"
        return replicate_blocking(Bank(), name="a", directory=tmp_path, address=address)

    def request(name):
        user.set(name)
        region.set("north")
        decimal.getcontext().prec = 5
        return bank.payer()

    with Context().run(start) as bank:
        payers = [Context().run(request, name) for name in ("bob", "cyd")]

    assert [first_user] * 2 == payers
    assert warning_count == caplog.text.count("the context variables of the node's start")
