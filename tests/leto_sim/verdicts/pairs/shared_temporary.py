"""Two processes replace a file through the same temporary name."""

import os

OPTIONS = {"hosts": 1}


def save(name):
    with open(name, "w") as file:  # noqa: PTH123
        file.write("settings")
    os.replace(name, "settings")  # noqa: PTH105


def scenario(w, repaired):
    for process in [w.hosts[0].spawn(save, f"new-{n * repaired}") for n in range(2)]:
        process.wait()
