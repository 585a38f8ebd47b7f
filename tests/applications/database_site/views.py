"""The site's queries. Each appends its outcome to the file `journal`."""

import json
import os
import uuid
from pathlib import Path

from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path

INSERT = "insert into chain select count(*) + 1, %s from chain"


def statement(cursor, token):
    cursor.execute(INSERT, [token])


@transaction.atomic
def explicit(cursor, token):
    cursor.execute("select count(*) + 1 from chain")
    cursor.execute("insert into chain values (%s, %s)", [cursor.fetchone()[0], token])


def read(cursor, _token):
    cursor.execute("select count(*) = coalesce(max(position), 0) from chain")
    assert (1,) == cursor.fetchone()


def run_queries():
    for query in (statement, explicit, read):
        outcome = {"query": query.__name__, "token": uuid.uuid4().hex, "pid": os.getpid()}
        try:
            with connection.cursor() as cursor:
                query(cursor, outcome["token"])
        except Exception as error:  # noqa: BLE001 - the test judges it
            outcome["error"] = repr(error.__cause__ or error)
        with Path("journal").open("a") as journal:
            journal.write(json.dumps(outcome) + "\n")


urlpatterns = [path("", lambda _request: run_queries() or HttpResponse())]
