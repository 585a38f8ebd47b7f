"""The patches of mypyc's output apply, or fail loudly. `make compiled` runs them on real output."""

import pytest

from tools.native.patches import PatchFailed, fix_bytes_slices, shorten_compile_time

INCLUDES = '#include "__native_leto.h"\n#include "__native_internal_leto.h"\n'
FUNCTIONS = "char CPyDef_a___top_level__(void) {\n}\nstatic int CPyExec_a__impl(PyObject *module)\n"


def test_the_fix_of_slices_fails_if_mypyc_has_changed(tmp_path):
    (tmp_path / "bytes_ops.c").write_text("endn = Clamp(endn, 0, len);")
    fix_bytes_slices(tmp_path)

    with pytest.raises(PatchFailed, match="Clamp"):
        fix_bytes_slices(tmp_path)


def test_import_time_functions_are_marked(tmp_path):
    module = tmp_path / "__native_leto_a.c"
    module.write_text(INCLUDES + FUNCTIONS)

    shorten_compile_time(tmp_path)

    assert 2 == module.read_text().count("RUNS_ONCE ")
    assert "#define RUNS_ONCE" in (tmp_path / "common.h").read_text()


@pytest.mark.parametrize("text", [FUNCTIONS, INCLUDES], ids=["no includes", "no functions"])
def test_marking_fails_if_mypyc_has_changed(tmp_path, text):
    (tmp_path / "__native_leto_a.c").write_text(text)

    with pytest.raises(PatchFailed):
        shorten_compile_time(tmp_path)
