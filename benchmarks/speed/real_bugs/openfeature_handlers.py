"""An event iterates over the handlers while another thread adds one."""

from openfeature import api
from openfeature.event import ProviderEvent, ProviderEventDetails
from openfeature.provider.no_op_provider import NoOpProvider

from leto_sim import check_class


class Program:
    workers = ("emit", "subscribe")

    def __init__(self):
        self.provider = NoOpProvider()
        api.set_provider(self.provider)
        self.subscribe()

    def emit(self):
        self.provider.emit_provider_configuration_changed(ProviderEventDetails())

    def subscribe(self):
        api.get_client().add_handler(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, lambda _: None)

    def check(self):
        """Do nothing, because the bug raises an error in a worker."""


def check_the_class():
    check_class(Program, Program.workers, Program.check, private_packages=["openfeature"])
