"""Runs with pytest-django in the Django project of examples/tutorials/django.md."""

import pytest
from django.db import connection

from outlog.testing import Outbox
from shop.models import Order
from shop.models import Outbox as Row


def test_the_fixture_sees_the_default_database(db, client, outbox, django_assert_num_queries):
    assert outbox.deliver() == []
    with django_assert_num_queries(4):  # a savepoint, two rows, and its release
        client.post("/orders", {"total": "120.50"})
    assert len(outbox.send("shipping", client)) == 1
    assert Order.objects.get().shipped
    Row.objects.create(aggregate_type="order", aggregate_id="1", type="OrderPaid", payload="{}")
    assert [event.type for event in outbox.deliver()] == ["OrderPlaced", "OrderPaid"]


def test_the_name_of_the_default_database_is_accepted(db, client):
    with Outbox(database=connection.settings_dict["NAME"]) as outbox:
        client.post("/orders", {"total": "5"})
        assert len(outbox.deliver()) == 1


def test_a_live_server_checks_the_signature(live_server, client, outbox, settings):
    client.post("/orders", {"total": "120.50"})
    with pytest.raises(AssertionError, match="401"):
        outbox.send("shipping", live_server.url, secret="whsec_" + "QUFB" * 12)
    assert len(outbox.send("shipping", live_server.url)) == 1
