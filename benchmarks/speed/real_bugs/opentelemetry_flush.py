"""The worker of a batch of logs misses a request to flush, which then waits for its timer."""

import logging
import time

from opentelemetry.sdk._logs import LogEmitterProvider, LoggingHandler
from opentelemetry.sdk._logs.export import BatchLogProcessor
from opentelemetry.sdk._logs.export.in_memory_log_exporter import InMemoryLogExporter

from leto_sim import check_class

FLUSH_MAX_S = 2


class Program:
    workers = ("log_and_flush", "log_and_flush")

    def __init__(self):
        self.exporter = InMemoryLogExporter()
        self.provider = LogEmitterProvider(shutdown_on_exit=False)
        self.provider.add_log_processor(BatchLogProcessor(self.exporter))
        self.handler = LoggingHandler(log_emitter=self.provider.get_log_emitter("shop"))

    def log_and_flush(self):
        self.handler.emit(logging.LogRecord("shop", logging.ERROR, "", 0, "sold", (), None))
        began_s = time.monotonic()
        assert self.provider.force_flush()
        assert time.monotonic() - began_s < FLUSH_MAX_S

    def state(self):
        return len(self.exporter.get_finished_logs())

    def check(self):
        assert self.state() == len(self.workers)


def check_the_class():
    check_class(Program, ["log_and_flush"], Program.state)
