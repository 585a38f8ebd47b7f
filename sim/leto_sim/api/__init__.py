"""The interfaces that tests use to drive a simulation. Import their names from `leto_sim`."""
