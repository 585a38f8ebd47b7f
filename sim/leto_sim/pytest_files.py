"""A scenario as a test that fails while the bug is there: what `leto-sim shrink --pytest` writes."""

from leto_sim.levels import run_scenario
from leto_sim.result import RunResult
from leto_sim.scenario_files import SavedScenario, read_scenario, write_scenario

_TEMPLATE = '''"""Found by leto-sim, which made it small. Fails while the bug is there."""

from leto_sim.pytest_files import run_text

SCENARIO = """
{scenario}"""


def test_{name}() -> None:
    run_text(SCENARIO).raise_if_violated()
'''


def render_pytest_file(saved: SavedScenario) -> str:
    words = (saved.violates or "every property holds").lower()
    name = "".join(letter if letter.isalnum() else "_" for letter in words)
    # What TOML escapes with a backslash must reach TOML with it.
    return _TEMPLATE.format(scenario=write_scenario(saved).replace("\\", "\\\\"), name=name)


def run_text(text: str) -> RunResult:
    saved = read_scenario(text)
    return run_scenario(saved.find_level(), saved.scenario)
