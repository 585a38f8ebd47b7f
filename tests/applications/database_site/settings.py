"""A Django site on the replicated database, in the current directory."""

import json
import os

SECRET_KEY, ROOT_URLCONF, ALLOWED_HOSTS = "key", "views", ["*"]
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
DATABASES = {
    "default": {
        "ENGINE": "leto_adapters.database.django",
        "NAME": "data",
        "OPTIONS": json.loads(os.environ["DATABASE_OPTIONS"]),
    }
}
