"""Bugs that users of real packages have reported, and that their maintainers have fixed.

`releases.toml` lists them. Each module tests one, and imports its package, so it runs only in
`benchmarks.speed.search`. A language model wrote these tests. A module has some of these:

- `Program`, a class whose `workers` run in threads before `check` is called, as in a pair;
- `main`, a whole program, which may be async;
- `scenario(w)`, a test for `@world.test` with the arguments `OPTIONS`;
- `check_the_class`, which calls `check_class`.
"""
