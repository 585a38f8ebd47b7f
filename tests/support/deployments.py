"""The nodes of `examples/deploy/`, by what each finds in its environment."""

from pathlib import Path

import yaml

HERE = Path(__file__).parents[2] / "examples/deploy"


def environments(name):
    """What each node of that file finds in its environment, by the host's name."""
    documents = list(yaml.safe_load_all((HERE / name).read_text("utf-8")))
    if name == "compose.yaml":
        return {host: service["environment"] for host, service in documents[0]["services"].items()}
    stateful_set = documents[-1]["spec"]
    (container,) = stateful_set["template"]["spec"]["containers"]
    nodes = {}
    for number in range(stateful_set["replicas"]):
        pod = f"{documents[-1]['metadata']['name']}-{number}"
        values = {each["name"]: each.get("value", pod) for each in container["env"]}
        values = {key: value.replace("$(LETO_ID)", pod) for key, value in values.items()}
        nodes[f"{pod}.{stateful_set['serviceName']}"] = values
    return nodes
