"""Wagtail's starter project migrates, serves its home page and finds it by text search."""

import subprocess
import sys
from pathlib import Path

SETTINGS = """
import os
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}}
INSTALLED_APPS += ["django.contrib.postgres"]
"""
VISIT = """
from django.contrib.auth.models import User
from django.test import Client
from wagtail.models import Page

client, page = Client(), Page.objects.get(slug="home").specific
page.title = "Running a harbour"
page.save_revision().publish()
response = client.get("/")
print(response.status_code, page.title in response.content.decode())
print(list(Page.objects.live().search("runs harbours")), list(Page.objects.live().autocomplete("harb")))
client.force_login(User.objects.create_superuser("editor"))
print([client.get(path).status_code for path in ("/search/?query=harbour", "/admin/", "/admin/pages/", f"/admin/pages/{page.pk}/edit/")])
"""

subprocess.run([Path(sys.executable).with_name("wagtail"), "start", "harbour", "."], check=True)
with Path("harbour/settings/dev.py").open("a") as settings:
    settings.write(SETTINGS)
# The progress messages of `update_index` contain a memory address, which differs between runs.
for command in (["migrate"], ["update_index", "--verbosity=0"], ["shell", "-c", VISIT]):
    subprocess.run([sys.executable, "manage.py", *command], check=True)
