"""Django migrates its auth app forwards and backwards, introspects it and queries it, with the same results as on PostgreSQL."""

import datetime
import io
from collections.abc import Iterator

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import IntegrityError, connections, transaction
from django.db.models import Count, Q
from django.db.models.functions import TruncMonth

from judge.ports import LOOPBACK
from judge.sql import Endpoint, Postgres, SqlServer
from judge.suite import run_functions


def database(server: Endpoint) -> dict[str, object]:
    return {"ENGINE": "django.db.backends.postgresql", "HOST": LOOPBACK, "PORT": server.port, "USER": server.user, "NAME": "postgres"}


def manage(alias: str, *arguments: str) -> str:
    output = io.StringIO()
    call_command(*arguments, database=alias, stdout=output)
    return output.getvalue()


def query(alias: str) -> Iterator[object]:
    users, groups, permissions = (apps.get_model("auth", name).objects.db_manager(alias) for name in ("User", "Group", "Permission"))
    user = users.create_user("editor", date_joined=datetime.datetime(2024, 3, 1, 2, tzinfo=datetime.UTC))
    group, _ = groups.get_or_create(name="editors")
    group.permissions.set(permissions.filter(codename__startswith="change_"))
    user.groups.add(group)
    yield list(permissions.filter(group__user=user).values_list("content_type__app_label", "codename"))
    yield list(users.annotate(month=TruncMonth("date_joined")).values("month").annotate(count=Count("groups__permissions")))
    yield users.filter(Q(username__iexact="EDITOR") | Q(email__regex="^x"), date_joined__day=29).distinct().count()
    try:
        with transaction.atomic(using=alias):
            user.groups.add(999)
            yield "the foreign key is deferred"
    except IntegrityError as error:
        yield type(error.__cause__)
    yield user.delete()


def scenario(alias: str) -> Iterator[object]:
    yield manage(alias, "migrate")
    yield manage(alias, "migrate")
    yield manage(alias, "inspectdb", "auth_user", "auth_permission")
    connection = connections[alias]
    with connection.cursor() as cursor:
        yield connection.introspection.get_constraints(cursor, "auth_user_groups")
        yield connection.introspection.get_sequences(cursor, "auth_user")
    yield from query(alias)
    yield manage(alias, "flush", "--no-input")
    yield manage(alias, "migrate", "auth", "zero")
    yield connection.introspection.table_names()
    connection.close()


def django_matches_postgres() -> None:
    with SqlServer() as ours, Postgres() as reference:
        settings.configure(
            DATABASES={"default": database(ours), "reference": database(reference)},
            INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "django.contrib.sessions"],
            TIME_ZONE="America/Chicago",
        )
        django.setup()
        for expected, actual in zip(scenario("reference"), scenario("default"), strict=True):
            assert actual == expected, f"\nours:       {actual}\nPostgreSQL: {expected}"


if __name__ == "__main__":
    run_functions([django_matches_postgres])
