"""If two threads load a relationship for the first time, one of them finds it empty."""

from sqlite3 import dbapi2

import sqlalchemy as sa
from sqlalchemy.ext.declarative import declarative_base
from sqlalchemy.orm import Session, relationship

dbapi2.version_info = (2, 6, 0)  # these releases read it, and Python 3.14 has removed it


class Program:
    workers = ("check", "check")

    def __init__(self):
        base = declarative_base()  # new models, so that each attempt loads them for the first time

        class Line(base):
            __tablename__ = "lines"
            id = sa.Column(sa.Integer, primary_key=True)
            order_id = sa.Column(sa.ForeignKey("orders.id"))

        class Order(base):
            __tablename__ = "orders"
            id = sa.Column(sa.Integer, primary_key=True)
            lines = relationship(Line)

        self.engine, self.model = sa.create_engine("sqlite:///orders.db"), Order
        base.metadata.create_all(self.engine)
        session = Session(self.engine)
        session.add(Order(lines=[Line()]))
        session.commit()

    def check(self):
        session = Session(self.engine)
        assert len(session.query(self.model).first().lines) == 1
        session.close()
