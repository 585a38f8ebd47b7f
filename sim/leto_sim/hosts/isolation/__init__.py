"""The private copy that each program has of modules and of process-wide settings.

`modules` imports the user's modules again for each incarnation, `variables` mirrors their variables
to the test, and `marshalling` copies values between the two. `settings` has the environment and
logging. `packages` detects installed packages whose state the programs share. `project` gives a
host its own copy of the user's files, and `django` lets the test keep its database connection.
"""
