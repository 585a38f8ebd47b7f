"""Damage to the files of the nodes in `tests/leto/server/conftest.py`."""

from leto.resp import Verbatim
from leto.server.admin.health import find_conditions


def flip_bit_in(machine, marker, prefix=""):
    """Flip a bit in the first file with this prefix that contains `marker`; return its name."""
    name = next(
        name
        for name, content in sorted(machine.files.items())
        if name.startswith(prefix) and marker in content
    )
    machine.files[name][machine.files[name].index(marker)] ^= 1
    return name


def restart_with_flipped_bit(machine, marker, prefix="wal-"):
    machine.kill()
    flip_bit_in(machine, marker, prefix)
    machine.start()


def kept_files(machine):
    return sorted(name for name in machine.files if name.startswith("damaged-"))


def find_faults(status):
    """Return a node's health conditions, except for the open ports of the tests' nodes."""
    return [found for found in find_conditions(status) if found.name != "open_port"]


def info_fields(machine, section):
    reply = machine.world.client(machine).execute(f"INFO {section}")
    text = (reply.text if isinstance(reply, Verbatim) else reply).decode()
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def wait_until_repaired(machine):
    """Let time pass until the node has finished a repair. Restart it when it asks for that."""

    def is_repaired():
        if machine.exit_code == 75:
            machine.start()
        assert machine.stop is None, machine.stop
        state = machine.node.status.repair_state
        return state.count > 0 and state.phase == "none" and not machine.node.status.is_loading

    machine.world.run_until(is_repaired)
