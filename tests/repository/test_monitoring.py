"""The example alerts fire when they should, and only then."""

import re
import subprocess
from pathlib import Path

HERE = Path(__file__).parent
ALERTS = HERE.parents[1] / "examples" / "monitoring" / "alerts.yaml"


def test_each_alert_fires_when_something_is_lost_or_soon_will_be(promtool):
    tests = HERE / "alerts.yaml"

    tested = subprocess.run([promtool, "test", "rules", tests], capture_output=True, text=True)  # noqa: PLW1510 - its output says why

    assert "SUCCESS" in tested.stdout, tested.stdout + tested.stderr
    names = re.findall(r"- alert: (\w+)", ALERTS.read_text())
    assert [] == [name for name in names if f'alertname="{name}"' not in tests.read_text()]
    assert len(names) == ALERTS.read_text().count("remedy: ")
