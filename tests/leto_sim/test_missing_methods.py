"""A workload, fault or model whose method Leto would never call cannot let a test pass."""

import pytest

from leto_sim import CommandWorkload, CustomFault, Workload
from leto_sim.lincheck import Model


def subclass(base, *names):
    return type(base)("Mine", (base,), {name: lambda *_: None for name in names})


@pytest.mark.parametrize(
    "base, names, missing",
    [
        (CustomFault, ["strike", "heal"], "inject"),
        (CustomFault, ["inject", "mend"], "heal"),
        (Model, ["initial", "apply"], "step"),
        (Model, ["inital", "step"], "initial"),
        (Workload, ["draw", "verify"], "check"),
        (Workload, ["generate", "check"], "draw"),
    ],
)
def test_a_class_without_a_required_method_has_no_instance(base, names, missing):
    with pytest.raises(TypeError, match=f"abstract method '{missing}'"):
        subclass(base, *names)()


@pytest.mark.parametrize(
    "name, meant",
    [
        ("judge", "check"),
        ("chekc", "check"),
        ("last_look", "final_requests"),
        ("final_request", "final_requests"),
    ],
)
def test_a_misspelt_method_does_not_fall_back_on_the_inherited_one(name, meant):
    with pytest.raises(TypeError, match=f"never call Mine.{name}: name it {meant},"):
        subclass(CommandWorkload, name)


def test_a_misspelt_static_method_of_a_mixin_is_rejected_too():
    mixin = type("Mixin", (), {"chek": staticmethod(lambda _: None)})

    with pytest.raises(TypeError, match="name it check,"):
        type(Workload)("Mine", (mixin, CommandWorkload), {})


def test_a_helper_may_have_a_similar_name():
    class Mine(CommandWorkload):
        def draw(self, rng, habits):
            return [*(self.checked(one) for one in super().draw(rng, habits))]

        def checked(self, request):
            return request

    assert [b"x"] == [*Mine(commands=[b"x"]).commands]


@pytest.mark.parametrize("name", ["verify", "check_history"])
def test_a_check_under_another_name_is_rejected(name):
    with pytest.raises(TypeError, match=f"never call Mine.{name}: name it check,"):
        subclass(CommandWorkload, name)


def test_a_check_is_recognized_by_its_form():
    with pytest.raises(TypeError, match="name it check,"):

        class Asserts(CommandWorkload):
            def nothing_is_lost(self, entries):
                for entry in entries:
                    assert entry.result

    with pytest.raises(TypeError, match="name it check,"):

        class Returns(CommandWorkload):
            def is_complete(self, history):
                return all(entry.result for entry in history)


def test_a_workload_may_have_methods_for_its_test():
    class Mine(CommandWorkload):
        def decode(self, data):  # it resembles `encode`
            return data[1:]

        def expect(self, command):
            assert command in self.commands

        def count_of(self, command):  # another file might use these two
            return self.commands.count(command) if command else None

        def reset(self):
            pass

    workload = Mine(commands=[b"x"])

    workload.expect(workload.decode(b"-x"))
