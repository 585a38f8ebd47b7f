"""The tables of idempotency keys that command levels 13 and 14 have stored open completely.

This file wrote `keys-level-13` with release 0.12, and `keys-level-14` with 0.13, each with the
directory as its argument. They are never written again. Each has a class with a snapshot and a call
after it, and a `Sqlite`. Their tables kept only three results.
"""

import asyncio
import shutil
import sys
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

from leto.sessions import NamedAnswers, idempotency_keys
from leto_adapters import replicated
from leto_adapters.replicated import GivenUp, Machine, command, replicate_blocking
from leto_adapters.replicated.sqlite import Sqlite
from tests.support.real_nodes import free_ports

pytestmark = [pytest.mark.smoke, pytest.mark.plain]

INSERT = "insert into payments values (:cents)"
AT = datetime(2027, 3, 25, 9, tzinfo=ZoneInfo("Europe/Berlin"))


class Payment(BaseModel, frozen=True):
    cents: int
    at: datetime = AT.replace(tzinfo=None)


class Bank(Machine):
    payments: list[Payment]

    @command
    def pay(self, payment: Payment, tags: dict[str, int] | None = None) -> int:
        self.payments.append(payment)
        return len(self.payments)


@contextmanager
def opened(directory):
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    with (
        replicate_blocking(Bank(), name="a", directory=directory / "class", address=first) as bank,
        replicate_blocking(Sqlite(), name="a", directory=directory / "sql", address=second) as db,
    ):
        yield bank, db


def pay(bank, key, cents):
    return bank.pay.once(key, Payment(cents=cents, at=AT), {"b": 1, "a": 2})


def insert(db, key, cents):
    return db.execute(INSERT, {"cents": cents}, once=key).lastrowid


@pytest.fixture
def stored(request, tmp_path, monkeypatch):
    """Open a copy of the directory of a level, whose keys have not expired however old they are."""
    monkeypatch.setattr(idempotency_keys, "NAMES_MAX", 3)
    monkeypatch.setattr(NamedAnswers, "_kept_since_ms", lambda keys, _: keys._forgotten_before_ms)
    shutil.copytree(Path(__file__).with_name(f"keys-level-{request.param}"), tmp_path / "a")
    with opened(tmp_path / "a") as objects:
        yield objects


@pytest.mark.parametrize("stored", [13], indirect=True)
def test_the_keys_of_level_13_have_their_results_whatever_the_arguments(stored):
    bank, db = stored

    assert [3, 4] == [pay(bank, key, 99) for key in "cd"]
    assert [2, 3, 4] == [insert(db, key, 99) for key in "bcd"]
    with pytest.raises(GivenUp, match="no longer knows the keys of earlier calls"):
        bank.pay.outcome("cancelled")
    assert [AT] * 4 == [payment.at for payment in bank.payments]


@pytest.mark.parametrize("stored", [14], indirect=True)
def test_the_keys_of_level_14_have_their_fingerprints_also_without_a_result(stored):
    bank, db = stored

    for call, target in (pay, bank), (insert, db):
        assert [3, 4] == [call(target, "c", 3), call(target, "d", 4)]
        with pytest.raises(replicated.ResultEvicted):
            call(target, "a", 1)
        for key in "acd":
            with pytest.raises(replicated.KeyReused):
                call(target, key, 99)
    assert [repr(AT)] * 4 == [repr(payment.at) for payment in bank.payments]


def write(directory):
    idempotency_keys.NAMES_MAX = 3
    with opened(directory) as (bank, db):
        db.execute("create table payments (cents)")
        for cents, key in enumerate("abcd", 1):
            if key == "d":
                with pytest.raises(GivenUp):
                    bank.pay.outcome("cancelled")
                asyncio.run(bank.node.snapshot())
            pay(bank, key, cents)
            insert(db, key, cents)


if __name__ == "__main__":
    write(Path(sys.argv[1]))
