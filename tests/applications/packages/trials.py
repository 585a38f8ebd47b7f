"""Popular packages on simulated hosts. `test_packages.py` runs each in its own process.

A trial is named after its packages. It imports them inside its functions, so that a program, which
imports this module again, loads only what it needs.
"""

# ruff: noqa: PLC0415

import asyncio
import contextlib
import ftplib
import importlib
import io
import os
import re
import smtplib
import socket
import ssl
import sys
import time
import urllib.request
from pathlib import Path
from wsgiref.simple_server import make_server

from leto_sim.programs import world

PORT = 8000
URL = f"http://n1:{PORT}"
NETWORK_FAULTS = ["kill", "pause", "partition", "packet_loss"]
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
on_hosts = world.test(hosts=2, seeds=3)


# --- Servers and their clients ---


def check_service(w, serve, ask):
    """`ask(n)` must return n before and after a storm, and may fail or return n during it."""
    w.hosts[0].start(serve)
    time.sleep(3)
    assert 1 == ask(1)
    w.storm(4, faults=NETWORK_FAULTS, hosts=w.hosts[:1], every_s=1)
    while w.is_stormy:
        answer = 2
        with contextlib.suppress(Exception):
            answer = ask(2)
        assert 2 == answer
        time.sleep(0.3)
    time.sleep(3)
    assert 3 == ask(3)


def get(number):
    with OPENER.open(f"{URL}/{number}", timeout=1) as reply:
        return int(reply.read())


def blocking(ask):
    return lambda number: asyncio.run(asyncio.wait_for(ask(number), 2))


def wsgi_echo(environment, start_response):
    start_response("200 OK", [])
    return [environment["PATH_INFO"][1:].encode()]


@on_hosts
def test_flask_requests(w):
    def serve():
        import flask

        app = flask.Flask("echo")
        app.get("/<number>")(lambda number: number)
        app.run("n1", PORT)

    import requests

    check_service(w, serve, lambda number: requests.get(f"{URL}/{number}", timeout=1).json())


@on_hosts
def test_waitress(w):
    check_service(
        w, lambda: importlib.import_module("waitress").serve(wsgi_echo, host="n1", port=PORT), get
    )


@on_hosts
def test_cheroot(w):
    def serve():
        from cheroot.wsgi import Server

        Server(("n1", PORT), wsgi_echo, numthreads=2).safe_start()

    check_service(w, serve, get)


@on_hosts
def test_bottle(w):
    def serve():
        import bottle

        bottle.get("/<number>")(lambda number: number)
        bottle.run(host="n1", port=PORT)

    check_service(w, serve, get)


@on_hosts
def test_falcon(w):
    def serve():
        import falcon

        app = falcon.App()
        app.add_sink(lambda request, response: setattr(response, "text", request.path[1:]))
        make_server("n1", PORT, app).serve_forever()

    check_service(w, serve, get)


@on_hosts
def test_tornado(w):
    async def serve():
        from tornado import web

        class Echo(web.RequestHandler):
            def get(self, number):
                self.write(number)

        web.Application([(r"/(\d+)", Echo)]).listen(PORT)
        await asyncio.Event().wait()

    check_service(w, serve, get)


@on_hosts
def test_cherrypy(w):
    def serve():
        import cherrypy

        root = type("Root", (), {"default": cherrypy.expose(lambda _, number: number)})
        cherrypy.config.update({"server.socket_host": "n1", "server.socket_port": PORT})
        cherrypy.quickstart(root())

    check_service(w, serve, get)


@on_hosts
def test_hypercorn(w):
    async def serve():
        from hypercorn import Config
        from hypercorn.asyncio import serve

        await serve(wsgi_echo, Config.from_mapping(bind=f"n1:{PORT}"), mode="wsgi")

    check_service(w, serve, get)


@on_hosts
def test_sanic(w):
    def serve():
        import sanic

        app = sanic.Sanic("echo")
        app.get("/<number>", name="echo")(lambda _, number: sanic.text(number))
        app.run("n1", PORT, single_process=True)

    check_service(w, serve, get)


@on_hosts
def test_twisted(w):
    def serve():
        from twisted.internet import reactor
        from twisted.web import resource, server

        class Echo(resource.Resource):
            isLeaf = True  # noqa: N815

            def render(self, request):
                return request.path[1:]

        reactor.listenTCP(PORT, server.Site(Echo()))
        reactor.run()

    check_service(w, serve, get)


@on_hosts
def test_grpclib(w):
    def new_codec():
        from grpclib.encoding.base import CodecBase

        class Codec(CodecBase):
            __content_subtype__ = "number"

            def encode(self, message, message_type):
                return bytes([message])

            def decode(self, data, message_type):
                return data[0]

        return Codec()

    async def serve():
        from grpclib import const, server

        async def echo(stream):
            await stream.send_message(await stream.recv_message())

        methods = {"/echo": const.Handler(echo, const.Cardinality.UNARY_UNARY, int, int)}
        service = type("Service", (), {"__mapping__": lambda _: methods})
        listener = server.Server([service()], codec=new_codec())
        await listener.start("n1", PORT)
        await listener.wait_closed()

    async def ask(number):
        from grpclib import client

        async with client.Channel("n1", PORT, codec=new_codec()) as channel:
            return await client.UnaryUnaryMethod(channel, "/echo", int, int)(number)

    check_service(w, serve, blocking(ask))


@on_hosts
def test_aiosmtpd(w):
    def serve():
        from aiosmtpd.controller import Controller

        class Handler:
            async def handle_VRFY(self, _server, _session, _envelope, address):  # noqa: N802
                return f"250 {address}"

        Controller(Handler(), hostname="n1", port=PORT).start()
        time.sleep(1000)

    def ask(number):
        with smtplib.SMTP("n1", PORT, timeout=1) as connection:
            return int(connection.verify(str(number))[1])

    check_service(w, serve, ask)


@on_hosts
def test_pyftpdlib(w):
    def serve():
        from pyftpdlib import authorizers, handlers, servers

        handlers.FTPHandler.authorizer = authorizers.DummyAuthorizer()
        handlers.FTPHandler.authorizer.add_user("user", "password", ".", perm="rw")
        servers.FTPServer(("n1", PORT), handlers.FTPHandler).serve_forever()

    def ask(number):
        with contextlib.closing(ftplib.FTP(timeout=1)) as connection:
            connection.connect("n1", PORT)
            connection.login("user", "password")
            connection.storbinary("STOR number", io.BytesIO(bytes([number])))
            connection.retrbinary("RETR number", (data := bytearray()).extend)
            return data[0]

    check_service(w, serve, ask)


urlpatterns = []


@on_hosts
def test_django(w):
    def serve():
        from django.conf import settings
        from django.core.cache import cache
        from django.core.management import execute_from_command_line
        from django.http import HttpResponse
        from django.urls import path

        def count(_request, number):
            return HttpResponse(number or cache.get_or_set("first", time.time_ns()))

        settings.configure(SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__)
        globals()["urlpatterns"] = (path("<int:number>", count),)
        execute_from_command_line(["manage.py", "runserver", "--noreload", f"n1:{PORT}"])

    check_service(w, serve, get)
    cached = get(0)
    w.hosts[0].kill()
    w.hosts[0].start()
    time.sleep(1)
    assert cached != get(0), "the cache in memory has survived a kill"


@on_hosts
def test_fastapi_uvicorn_httpx(w):
    def serve():
        import fastapi
        import uvicorn

        app = fastapi.FastAPI()
        app.get("/{number}")(lambda number: int(number))  # noqa: PLW0108 - FastAPI reads the name
        uvicorn.run(app, host="n1", port=PORT)

    import httpx

    check_service(w, serve, lambda number: httpx.get(f"{URL}/{number}", trust_env=False).json())


@on_hosts
def test_aiohttp_urllib3(w):
    def serve():
        import trustme
        from aiohttp import web

        async def echo(request):
            return web.Response(text=request.match_info["number"])

        tls, app = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), web.Application()
        trustme.CA().issue_cert("n1").configure_cert(tls)
        app.router.add_get("/{number}", echo)
        web.run_app(app, host="n1", port=PORT, ssl_context=tls)

    import urllib3

    pool = urllib3.HTTPSConnectionPool("n1", PORT, timeout=1, cert_reqs="CERT_NONE")
    check_service(w, serve, lambda number: pool.request("GET", f"/{number}").json())


@on_hosts
def test_websockets(w):
    async def serve():
        from websockets.asyncio import server

        async def echo(connection):
            await connection.send(await connection.recv())

        await (await server.serve(echo, "n1", PORT)).serve_forever()

    def ask(number):
        from websockets.sync.client import connect

        with connect(f"ws://n1:{PORT}", open_timeout=1, close_timeout=1, proxy=None) as connection:
            connection.send(str(number))
            return int(connection.recv(1))

    check_service(w, serve, ask)


@on_hosts
def test_trio_anyio(w):
    def serve():
        import anyio

        async def echo(stream):
            with contextlib.suppress(anyio.EndOfStream, anyio.BrokenResourceError):
                async with stream:
                    await stream.send(await stream.receive())

        async def main():
            await (await anyio.create_tcp_listener(local_host="n1", local_port=PORT)).serve(echo)

        anyio.run(main, backend="trio")

    def ask(number):
        with socket.create_connection(("n1", PORT), timeout=1) as connection:
            connection.send(bytes([number]))
            return connection.recv(1)[0]

    check_service(w, serve, ask)


@on_hosts
def test_pyro5(w):
    def serve():
        from Pyro5 import api

        echo = api.expose(type("Echo", (), {"echo": lambda _, number: number}))
        api.serve({echo: "echo"}, host="n1", port=PORT, use_ns=False)

    def ask(number):
        from Pyro5 import api

        with api.Proxy(f"PYRO:echo@n1:{PORT}") as proxy:
            proxy._pyroTimeout = 1
            return proxy.echo(number)

    check_service(w, serve, ask)


@on_hosts
def test_paramiko(w):
    def serve():
        import paramiko

        class Server(paramiko.ServerInterface):
            def check_auth_none(self, username):
                return paramiko.AUTH_SUCCESSFUL

            def check_channel_request(self, kind, chanid):
                return paramiko.OPEN_SUCCEEDED

        key, listener = paramiko.RSAKey.generate(1024), socket.create_server(("n1", PORT))
        while True:
            transport = paramiko.Transport(listener.accept()[0])
            transport.add_server_key(key)
            with contextlib.suppress(paramiko.SSHException, EOFError, OSError):
                transport.start_server(server=Server())
                if channel := transport.accept(1):
                    channel.send(channel.recv(1))

    def ask(number):
        import paramiko

        with paramiko.Transport(socket.create_connection(("n1", PORT), timeout=1)) as transport:
            transport.start_client(timeout=2)
            transport.auth_none("user")
            channel = transport.open_session(timeout=1)
            channel.settimeout(1)
            channel.send(bytes([number]))
            return channel.recv(1)[0]

    check_service(w, serve, ask)


@on_hosts
def test_zeo(w):
    def serve():
        importlib.import_module("ZEO.runzeo").main(["-a", f"n1:{PORT}", "-f", "data.fs"])

    def ask(number):
        import ZEO

        with contextlib.closing(ZEO.DB(("n1", PORT), wait_timeout=2)) as database:
            with database.transaction() as connection:
                connection.root.number = number
            with database.transaction() as connection:
                return connection.root.number

    check_service(w, serve, ask)


@on_hosts
def test_boto3(w):
    def serve():
        def get_object(environment, start_response):
            start_response("200 OK", [])
            return [environment["PATH_INFO"].removeprefix("/bucket/").encode()]

        make_server("n1", PORT, get_object).serve_forever()

    import boto3
    import botocore.config

    options = botocore.config.Config(connect_timeout=1, read_timeout=1, proxies={})
    session = boto3.Session("test", "test", region_name="us-east-1")
    s3 = session.client("s3", endpoint_url=URL, config=options)
    check_service(
        w, serve, lambda n: int(s3.get_object(Bucket="bucket", Key=str(n))["Body"].read())
    )


@on_hosts
def test_dnspython(w):
    def serve():
        import dns.message
        import dns.query
        import dns.rrset

        udp = socket.socket(type=socket.SOCK_DGRAM)
        udp.bind(("n1", PORT))
        udp.settimeout(0)
        while True:
            query, _, sender = dns.query.receive_udp(udp)
            reply, name = dns.message.make_response(query), query.question[0].name
            reply.answer.append(dns.rrset.from_text(name, 0, "IN", "TXT", name[0].decode()))
            dns.query.send_udp(udp, reply, sender)

    def ask(number):
        import dns.resolver

        resolver = dns.resolver.Resolver(configure=False)
        resolver.port, resolver.nameservers = PORT, [socket.gethostbyname("n1")]
        return int(resolver.resolve(f"{number}.test.", "TXT")[0].strings[0])

    check_service(w, serve, ask)


@on_hosts
def test_asyncssh(w):
    async def serve():
        import asyncssh

        server = type("Server", (asyncssh.SSHServer,), {"begin_auth": lambda *_: False})
        await asyncssh.create_server(
            server,
            "n1",
            PORT,
            server_host_keys=[asyncssh.generate_private_key("ssh-ed25519")],
            process_factory=lambda process: process.exit(int(process.command)),
        )
        await asyncio.Event().wait()

    async def ask(number):
        import asyncssh

        without_files = dict.fromkeys(("agent_path", "client_keys", "config", "known_hosts"))
        async with asyncssh.connect("n1", PORT, username="user", **without_files) as connection:
            status = (await connection.run(str(number))).exit_status
        if status is None:
            raise ConnectionError
        return status

    check_service(w, serve, blocking(ask))


@on_hosts
def test_rpyc(w):
    def serve():
        import rpyc

        echo = type("Echo", (rpyc.Service,), {"exposed_echo": lambda _, number: number})
        rpyc.ThreadedServer(echo, hostname="n1", port=PORT).start()

    def ask(number):
        import rpyc

        with rpyc.connect("n1", PORT, config={"sync_request_timeout": 1}) as connection:
            return connection.root.echo(number)

    check_service(w, serve, ask)


@on_hosts
def test_prometheus(w):
    def serve():
        import prometheus_client

        for number in range(4):
            prometheus_client.Gauge(f"g{number}", "A number").set(number)
        prometheus_client.start_http_server(PORT, "n1")[1].join()

    def ask(number):
        with OPENER.open(URL, timeout=1) as reply:
            return float(re.search(rb"\ng%d (.*)" % number, reply.read())[1])

    check_service(w, serve, ask)


# --- Exporters of telemetry ---


def check_exporter(w, export):
    """`export()` sends data to `URL` forever. Some must arrive after a storm."""
    arrived_at = []

    def collect():
        def receive(environment, start_response):
            environment["wsgi.input"].read(int(environment["CONTENT_LENGTH"]))
            arrived_at.append(time.time())
            start_response("200 OK", [])
            return []

        make_server("n1", PORT, receive).serve_forever()

    w.hosts[0].start(collect)
    w.hosts[1].start(export)
    w.storm(4, faults=NETWORK_FAULTS, every_s=1)
    time.sleep(20)
    assert time.time() - arrived_at[-1] < 10


@on_hosts
def test_sentry(w):
    def export():
        import sentry_sdk

        sentry_sdk.init(
            f"http://test@n1:{PORT}/1", release="1", http_proxy="", auto_enabling_integrations=False
        )
        while True:
            sentry_sdk.capture_message("tick")
            time.sleep(2)

    check_exporter(w, export)


@on_hosts
def test_opentelemetry(w):
    def export():
        from opentelemetry import trace
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor

        provider = TracerProvider()
        provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(URL, timeout=1)))
        trace.set_tracer_provider(provider)
        while True:
            with trace.get_tracer("test").start_as_current_span("sleep"):
                time.sleep(1)

    check_exporter(w, export)


# --- Workers that take jobs from the `leto` server ---


def serve_leto():
    from leto_adapters.launcher import main

    sys.argv = ["leto", "-id", "n1", "-raftdir", "data", "-listen", f"n1:{PORT}"]
    sys.argv += ["-raftbind", "n1:7000", "-protected-mode", "no"]
    sys.exit(main())


def start_worker(w, work):
    """Start a server and a worker, and return after a storm has hit the worker."""
    w.hosts[0].start(serve_leto)
    time.sleep(3)
    w.hosts[1].start(work)
    w.storm(3, faults=["kill", "pause"], hosts=w.hosts[1:], every_s=1)
    time.sleep(6)


def double(number):
    return 2 * number


@on_hosts
def test_celery(w):
    def new_app():
        import celery

        app = celery.Celery(broker=f"redis://n1:{PORT}", backend=f"redis://n1:{PORT}")
        app.task(name="double")(double)
        return app

    start_worker(w, lambda: new_app().worker_main(["worker", "--pool=solo"]))
    assert 4 == new_app().send_task("double", [2]).get(timeout=10)


@on_hosts
def test_rq_redis(w):
    def new_queue():
        import redis
        import rq

        return rq.Queue(connection=redis.Redis("n1", PORT))

    start_worker(w, lambda: importlib.import_module("rq").SimpleWorker([new_queue()]).work())
    job = new_queue().enqueue(double, 2)
    time.sleep(3)
    assert 4 == job.return_value()


def create_file(name):
    Path(name).touch()


@on_hosts
def test_dramatiq(w):
    def new_actor():
        import dramatiq
        from dramatiq.brokers.redis import RedisBroker

        return dramatiq.actor(create_file, broker=RedisBroker(host="n1", port=PORT))

    def work():
        importlib.import_module("dramatiq").Worker(new_actor().broker, worker_threads=2).start()
        time.sleep(1000)

    start_worker(w, work)
    new_actor().send("done")
    time.sleep(3)
    assert (w.hosts[1].directory / "done").exists()


@on_hosts
def test_huey(w):
    def new_task():
        import huey

        return huey.RedisHuey(host="n1", port=PORT).task()(double)

    start_worker(w, lambda: new_task().huey.create_consumer(workers=2).run())
    assert 4 == new_task()(2).get(blocking=True, timeout=10)


# --- Stores ---


def check_store(w, open_store):
    """`open_store()` returns the stored keys, and a function that adds one. None may be lost."""
    acknowledged = []

    def write():
        add = open_store()[1]
        while True:
            add(key := str(time.time_ns()))
            acknowledged.append(key)
            time.sleep(0.2)

    w.hosts[0].start(write)
    w.storm(4, faults=["kill"], hosts=w.hosts[:1], every_s=1)
    time.sleep(5)
    w.hosts[0].kill()
    assert set() < set(acknowledged) <= set(w.hosts[0].run(lambda: list(open_store()[0])))


@on_hosts
def test_sqlalchemy(w):
    def open_store():
        from sqlalchemy import create_engine, text

        connection = create_engine("sqlite:///db", isolation_level="AUTOCOMMIT").connect()
        connection.execute(text("create table if not exists t(k)"))
        keys = connection.scalars(text("select k from t")).all()
        return keys, lambda key: connection.execute(text("insert into t values (:k)"), {"k": key})

    check_store(w, open_store)


@on_hosts
def test_peewee(w):
    def open_store():
        import peewee

        model = type("Row", (peewee.Model,), {"key": peewee.TextField()})
        model.bind(peewee.SqliteDatabase("db"))
        model.create_table()
        return [row.key for row in model.select()], lambda key: model.create(key=key)

    check_store(w, open_store)


@on_hosts
def test_aiosqlite(w):
    async def execute(statement, *values):
        import aiosqlite

        async with aiosqlite.connect("db", isolation_level=None) as database:
            await database.execute("create table if not exists t(k)")
            return [row[0] for row in await database.execute_fetchall(statement, values)]

    def add(key):
        asyncio.run(execute("insert into t values (?)", key))

    check_store(w, lambda: (asyncio.run(execute("select k from t")), add))


@on_hosts
def test_diskcache(w):
    def open_store():
        cache = importlib.import_module("diskcache").Cache("cache")
        return cache, lambda key: cache.set(key, bytes(50_000))

    check_store(w, open_store)


@on_hosts
def test_filelock(w):
    def open_store():
        import filelock

        def add(key):
            with filelock.FileLock("lock"):
                Path(key).touch()

        return os.listdir(), add  # noqa: PTH208

    check_store(w, open_store)


@on_hosts
def test_whoosh(w):
    def open_store():
        from whoosh import fields, index

        if not index.exists_in("."):
            index.create_in(".", fields.Schema(key=fields.ID(stored=True)))

        def add(key):
            with index.open_dir(".").writer() as writer:
                writer.add_document(key=key)

        with index.open_dir(".").searcher() as searcher:
            return [document["key"] for document in searcher.documents()], add

    check_store(w, open_store)


@on_hosts
def test_loguru(w):
    def open_store():
        from loguru import logger

        logger.add("log", format="{message}", rotation="100 B")
        lines = [line for path in Path().glob("log*") for line in path.read_text().split()]
        return lines, logger.info

    check_store(w, open_store)


@on_hosts
def test_numpy_pandas(w):
    def open_store():
        import numpy as np
        import pandas as pd

        def add(key):
            np.save("new.npy", np.arange(3))
            pd.DataFrame({"key": [key]}).to_csv("new.csv")
            Path("new.npy").rename(f"{key}.npy")
            Path("new.csv").rename(f"{key}.csv")

        keys = [pd.read_csv(path, dtype=str)["key"][0] for path in Path().glob("[0-9]*.csv")]
        return [key for key in keys if len(np.load(f"{key}.npy")) == 3], add

    check_store(w, open_store)


# --- Others ---


@on_hosts
def test_joblib(w):
    def main():
        import joblib

        cached = joblib.Memory("cache", verbose=0).cache(double)
        return joblib.Parallel(2, prefer="threads")(map(joblib.delayed(cached), range(4)))

    assert [[0, 2, 4, 6]] * 2 == [w.hosts[0].run(main) for _ in range(2)]


@on_hosts
def test_watchdog(w):
    def main():
        from watchdog import events
        from watchdog.observers.polling import PollingObserver

        created, observer = [], PollingObserver()
        handler = events.FileSystemEventHandler()
        handler.on_created = lambda event: created.append(Path(event.src_path).name)
        observer.schedule(handler, ".")
        observer.start()
        time.sleep(1)
        create_file("new")
        time.sleep(3)
        return created

    assert ["new"] == w.hosts[0].run(main)


@on_hosts
def test_apscheduler(w):
    def main():
        from apscheduler.schedulers.blocking import BlockingScheduler

        scheduler = BlockingScheduler(timezone="UTC")
        scheduler.add_job(create_file, "interval", ["tick"], seconds=1)
        scheduler.start()

    w.hosts[0].start(main)
    w.storm(4, faults=["kill", "pause"], every_s=1)
    time.sleep(7)
    assert time.time() - (w.hosts[0].directory / "tick").stat().st_mtime < 2


@on_hosts
def test_pysyncobj(w):
    counts = {}

    def node(name, peer):
        from pysyncobj import SyncObj, SyncObjException
        from pysyncobj.batteries import ReplCounter

        counter = ReplCounter()
        _raft = SyncObj(f"{name}:{PORT}", [f"{peer}:{PORT}"], consumers=[counter])
        while True:
            with contextlib.suppress(SyncObjException):
                counts[name] = counter.inc(sync=True, timeout=1)
            time.sleep(0.5)

    w.hosts[0].start(node, "n1", "n2")
    w.hosts[1].start(node, "n2", "n1")
    w.storm(3, faults=["pause", "partition"], every_s=1)
    time.sleep(12)
    assert min(counts["n1"], counts["n2"]) > 0


@on_hosts
async def test_distributed(w):
    async def schedule():
        from distributed import Scheduler

        async with Scheduler(host="n1", port=PORT, dashboard=False) as scheduler:
            await scheduler.finished()

    async def work():
        from distributed import Worker

        async with Worker(f"tcp://n1:{PORT}", nthreads=1, local_directory=".") as worker:
            await worker.finished()

    from distributed import Client

    w.hosts[0].start(schedule)
    w.hosts[1].start(work, restarts=True)
    async with Client(f"tcp://n1:{PORT}", asynchronous=True) as client:
        w.storm(2, faults=["kill", "pause"], hosts=w.hosts[1:], every_s=1)
        for number in range(5):
            assert number == await client.submit(abs, -number)
            await asyncio.sleep(0.5)
