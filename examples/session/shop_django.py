"""The shop of shop.py, with Django and its ORM. It knows nothing about quorums.

    quorate dev --session --run 'gunicorn --threads 8 -b 127.0.0.1:{port} shop_django' \
        --database postgres://..
"""

import json
import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import models, transaction
from django.http import HttpResponse, JsonResponse
from django.urls import path

settings.configure(
    ALLOWED_HOSTS=["*"],
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": os.environ["PGDATABASE"],
            "USER": os.environ["PGUSER"],
            "PASSWORD": os.environ.get("PGPASSWORD", ""),
            "HOST": os.environ["PGHOST"],
            "PORT": os.environ["PGPORT"],
            "CONN_MAX_AGE": 60,
        }
    },
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY=os.environ.get("SECRET_KEY", "for development only"),
    SESSION_ENGINE="django.contrib.sessions.backends.signed_cookies",
    USE_TZ=True,
)
application = get_wsgi_application()


class Item(models.Model):
    id = models.IntegerField(primary_key=True)
    name = models.TextField()
    price = models.IntegerField()
    stock = models.IntegerField()

    class Meta:
        app_label, db_table, managed = "shop", "items", False


class Order(models.Model):
    customer = models.TextField()
    total = models.IntegerField()
    placed = models.DateTimeField(auto_now_add=True)

    class Meta:
        app_label, db_table, managed = "shop", "orders", False


def session(request):
    if request.method == "DELETE":
        request.session.flush()
        return HttpResponse(status=204)
    request.session.update({"customer": json.loads(request.body)["customer"], "cart": {}})
    return JsonResponse({"customer": request.session["customer"]}, status=201)


def items(request):
    return JsonResponse(list(Item.objects.order_by("id").values()), safe=False)


def cart(request):
    if request.method == "POST":
        body = json.loads(request.body)
        current = request.session["cart"]
        request.session["cart"] = {**current, str(body["item"]): body["quantity"]}
    return JsonResponse(request.session["cart"])


def orders(request):
    total = 0
    with transaction.atomic():
        for item, quantity in sorted(request.session["cart"].items()):
            found = Item.objects.select_for_update().get(id=item)
            Item.objects.filter(id=item).update(stock=models.F("stock") - quantity)
            total += found.price * quantity
        # Django reads the clock for `placed`, and all instances see the same time.
        placed = Order.objects.create(customer=request.session["customer"], total=total)
    request.session["cart"] = {}
    return JsonResponse({"id": placed.id, "total": total, "placed": placed.placed}, status=201)


urlpatterns = [
    path("session", session),
    path("items", items),
    path("cart", cart),
    path("orders", orders),
]
