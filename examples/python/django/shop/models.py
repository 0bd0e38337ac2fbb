from django.db import connection, models, transaction
from django.db.models import Func, Value
from django.db.models.functions import Now

import outlog


# As `outlog init app.db --for django` prints it.
class Outbox(models.Model):
    id = models.BigAutoField(primary_key=True)
    aggregate_type = models.TextField()
    aggregate_id = models.TextField()
    type = models.TextField()
    payload = models.TextField()
    headers = models.TextField(null=True, blank=True)
    # The database identifies the row: leave both out.
    event_id = models.TextField(null=True, editable=False, db_default=Func(Func(Func(Value(16), function="randomblob"), function="hex"), function="lower"))
    created_at = models.DateTimeField(null=True, editable=False, db_default=Now())

    class Meta:
        db_table = "outbox"


class Order(models.Model):
    customer = models.TextField()
    qty = models.IntegerField()


def place(customer, qty):
    """Store an order and its event, or neither."""
    with transaction.atomic():
        order = Order.objects.create(customer=customer, qty=qty)
        outlog.emit(connection, "order", order.pk, "OrderPlaced", {"customer": customer, "qty": qty})
    return order
