"""A shop on SQLAlchemy and SQLite."""

from sqlalchemy import create_engine, update
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker


class Base(DeclarativeBase): ...


class Item(Base):
    __tablename__ = "item"
    id: Mapped[int] = mapped_column(primary_key=True)
    left: Mapped[int]


engine = create_engine("sqlite:///shop.db")
Session = sessionmaker(engine)


def fill():
    Base.metadata.create_all(engine)
    with Session.begin() as session:
        session.add(Item(id=1, left=1))


def sell(is_repaired):
    with Session.begin() as session:
        if is_repaired:
            sale = update(Item).where(Item.left > 0).values(left=Item.left - 1)
            return session.execute(sale).rowcount
        item = session.get(Item, 1)
        sold = min(item.left, 1)
        item.left -= sold
        return sold


class Shop:
    """Two threads sell the last item."""

    calls = ("sell",)

    def __init__(self, is_repaired):
        self.is_repaired = is_repaired
        fill()

    def sell(self):
        return sell(self.is_repaired)

    def state(self):
        with Session() as session:
            return session.get(Item, 1).left


def orm_workers(w, is_repaired):
    """Two processes sell the last item."""
    w.hosts[0].run(fill)
    workers = [w.hosts[0].spawn(sell, is_repaired) for _ in range(2)]
    assert 1 == sum(worker.wait() for worker in workers), "harm"
