"""The planted bugs fit the code: whoever moves code mends the bugs planted in it."""

from pathlib import Path

from leto_sim.mutants.catalog import read_catalog

TESTS = Path(__file__).parents[1]
MUTANTS = read_catalog(TESTS / "mutants")


def test_every_text_to_be_replaced_occurs_once():
    assert [] == MUTANTS.find_mismatches()


def test_every_planted_bug_is_python():
    for bug in MUTANTS.mutants:
        texts = {
            file: (MUTANTS.root / file).read_text(encoding="utf-8") for file in bug.changed_files
        }
        for change in bug.description.replacements:
            texts[change.file] = texts[change.file].replace(change.old, change.new)
        for file, text in texts.items():
            compile(text, file, "exec")


def test_ids_and_names_are_unique():
    bugs = MUTANTS.mutants

    assert len(bugs) == len({bug.description.id for bug in bugs}) == len({bug.name for bug in bugs})
