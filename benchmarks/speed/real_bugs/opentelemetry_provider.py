"""Two threads both set the tracer provider, which may be set only once in a process."""

from opentelemetry import trace

from leto_sim import check_class
from tests.support.pairs import run_workers

PRIVATE = ["opentelemetry"]
OPTIONS = {"hosts": 1, "private_packages": PRIVATE}


class Provider(trace.TracerProvider):
    def __init__(self, name):
        self.name = name

    def get_tracer(self, *_arguments, **_options):
        return self.name


class Installers:
    workers = ("first", "second")

    def __init__(self):
        self.seen = []

    def install(self, name):
        trace.set_tracer_provider(Provider(name))
        self.seen.append(trace.get_tracer_provider().get_tracer("shop"))

    def first(self):
        self.install("first")

    def second(self):
        self.install("second")

    def check(self):
        assert len(set(self.seen)) == 1


def scenario(w):
    w.hosts[0].run(run_workers, Installers)


def check_the_class():
    check_class(
        Installers, Installers.workers, lambda one: sorted(one.seen), private_packages=PRIVATE
    )
