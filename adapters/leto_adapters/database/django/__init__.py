"""The Django backend of the replicated database: `"ENGINE": "leto_adapters.database.django"`.

Django looks for the backend in the module `base`.
"""
