"""Two threads create the same counter."""

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

from leto_sim import check_class


class Program:
    workers = ("count", "count")

    def __init__(self):
        self.reader = InMemoryMetricReader()
        self.meter = MeterProvider([self.reader], shutdown_on_exit=False).get_meter("shop")

    def count(self):
        self.meter.create_counter("orders").add(1)

    def state(self):
        data = self.reader.get_metrics_data()
        resources = data.resource_metrics if data else []
        scopes = [scope for resource in resources for scope in resource.scope_metrics]
        metrics = [metric for scope in scopes for metric in scope.metrics]
        return [point.value for metric in metrics for point in metric.data.data_points]

    def check(self):
        assert self.state() == [len(self.workers)]


def check_the_class():
    check_class(Program, ["count"], Program.state)
