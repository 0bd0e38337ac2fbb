"""A Django project with the model that `outlog init --for django` prints.

Arguments: the database, and the file with the model. Inserts two events by the ORM.
"""
import json, os, sys

database, model = sys.argv[1], open(sys.argv[2]).read()
os.makedirs("shop/migrations")
for name in ("shop/__init__.py", "shop/migrations/__init__.py"):
    open(name, "w").close()
open("shop/models.py", "w").write(model)
sys.path.insert(0, os.getcwd())

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

settings.configure(
    INSTALLED_APPS=["shop"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database}},
    USE_TZ=True,
)
django.setup()
call_command("makemigrations", "shop", verbosity=0)
call_command("migrate", verbosity=0)
call_command("makemigrations", "shop", check=True, verbosity=0)  # ends with 1 if the table differs from the model

from shop.models import Outbox

with transaction.atomic():
    for n in (1, 2):
        Outbox.objects.create(aggregate_type="order", aggregate_id=5, type="OrderPlaced", payload=json.dumps({"n": n}))
