"""The repairs that the manual shows as blocks of the kind `diff`."""


def apply_diff(code, diff):
    """Return the code with these changes. A line of three dots separates them."""
    for hunk in diff.split("...\n"):
        lines = hunk.splitlines(keepends=True)
        old, new = ("".join(line[1:] for line in lines if line[0] != sign) for sign in "+-")
        assert 1 == code.count(old), old
        code = code.replace(old, new)
    return code
