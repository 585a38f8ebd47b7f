"""If two threads use a lambda statement for the first time, it keeps the value of one of them."""

import sqlalchemy as sa

ITEMS = sa.Table("items", sa.MetaData(), sa.Column("id", sa.Integer))


class Program:
    workers = ("find_one", "find_two")

    def __init__(self):
        self.engine = sa.create_engine("sqlite:///items.db")
        with self.engine.begin() as connection:
            ITEMS.create(connection)
            connection.execute(ITEMS.insert(), [{"id": number} for number in (1, 2, 3)])

    def find(self, number):
        statement = sa.lambda_stmt(lambda: sa.select(ITEMS.c.id))
        statement += lambda select: select.where(ITEMS.c.id == number)
        with self.engine.connect() as connection:
            assert connection.scalar(statement) == number

    def find_one(self):
        self.find(1)

    def find_two(self):
        self.find(2)

    def check(self):
        self.find(3)
