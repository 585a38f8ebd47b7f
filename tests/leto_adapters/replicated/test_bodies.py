"""A body has one context and one view of the object, and other code sees the committed fields."""

import asyncio
import decimal

import pytest

from leto_adapters.replicated import replicate
from tests.support.programs import load
from tests.support.real_nodes import free_ports

pytestmark = pytest.mark.extended

SHOP = """
import asyncio, contextvars, decimal
from concurrent.futures import ThreadPoolExecutor
user = contextvars.ContextVar("user")
seen = asyncio.Queue()
class App(Machine, effects=True):
    stock: int = 3
    mails: Queue[str]
    @command
    def sell(self) -> bool:
        assert (app.now_ms, repr(app), len(app.mails)) == (self.now_ms, repr(self), 3 - self.stock)
        if not app.stock:
            return False
        app.stock -= 1
        self.mails.append("sold")
        return True
    @command
    def pay(self) -> str:
        receipt = f"{user.get()} {Decimal('1234.5678') * 1}"
        user.set("body")
        decimal.getcontext().prec = 1
        return receipt
    @command
    def sell_out(self) -> tuple[int, int]:
        self.stock = 0
        def look(): return self.stock, app.stock
        asyncio.get_running_loop().call_soon(lambda: seen.put_nowait(look()))
        with ThreadPoolExecutor() as pool:
            return pool.submit(contextvars.copy_context().run, look).result()
    @command
    def sell_in_thread(self) -> bool:
        def sell():
            if not self.stock:
                return False
            self.stock -= 1
            self.mails.append("sold")
            return True
        with ThreadPoolExecutor() as pool:
            return pool.submit(sell).result()
app = App()
"""


@pytest.fixture(params=[False, True], ids=["own node", "shared node"])
def run(request, tmp_path):
    async def main(use, digits):
        scope = load(SHOP)
        scope["user"].set("start")
        decimal.setcontext(decimal.Context(prec=digits))
        async with replicate(
            scope["app"],
            name="a",
            directory=tmp_path,
            address=f"127.0.0.1:{free_ports(1)[0]}",
            shared_by_workers=request.param,
        ) as app:
            return await use(app, scope)

    return lambda use, digits=28: asyncio.run(main(use, digits))


def test_a_body_that_uses_the_global_name_sells_only_what_is_there(run):
    async def sell(app, _):
        return sum(await asyncio.gather(*[app.sell() for _ in range(20)])), app.stock

    assert (3, 0) == run(sell)


@pytest.mark.parametrize("digits, amount", [(6, "1234.57"), (28, "1234.5678")])
def test_each_body_starts_from_the_context_of_the_nodes_start(run, digits, amount):
    async def pay(app, scope):
        scope["user"].set("ann")
        decimal.getcontext().prec = 3
        receipts = [await app.pay(), *await asyncio.gather(app.pay(), app.pay())]
        return receipts, decimal.getcontext().prec

    assert ([f"start {amount}"] * 3, 3) == run(pay, digits)


def test_other_code_sees_a_draft_only_through_self_while_a_body_runs(run, caplog):
    async def sell_out(app, scope):
        seen = await app.sell_out(), await scope["seen"].get()
        async with asyncio.timeout(30):
            while "another thread has used self" not in caplog.text:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        return seen

    in_thread, in_callback = run(sell_out)

    assert (0, 3) == in_thread
    assert in_callback in [(3, 3), (0, 0)]  # a fast disk may have committed the call


def test_a_body_can_do_its_work_in_a_thread_for_which_it_waits(run):
    async def sell(app, _):
        sales = await asyncio.gather(*[app.sell_in_thread() for _ in range(20)])
        return sum(sales), app.stock, len(app.mails)

    assert (3, 0, 3) == run(sell)
