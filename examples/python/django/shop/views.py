"""A view that receives outlog's webhooks.

    WEBHOOK_SECRET=$(outlog secret crm) python manage.py runserver 3000
"""

import os

from django.db import connection, transaction
from django.http import HttpResponse
from django.views.decorators.csrf import csrf_exempt
from django.views.decorators.http import require_POST

import outlog


@csrf_exempt  # the signature proves who sent the request
@require_POST
def hook(request):
    try:
        events = outlog.verify(request, os.environ["WEBHOOK_SECRET"])
    except outlog.VerificationError:
        return HttpResponse(status=401)
    for event in events:
        with transaction.atomic():
            if outlog.once(connection, event, "crm"):  # write your own rows in this transaction
                print(f"{event.event_id} {event.type} {event.aggregate_id} {event.payload}\n", end="", flush=True)
    return HttpResponse(status=204)
