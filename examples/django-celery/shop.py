"""A Django site in one file. Run it with `gunicorn shop:application`."""

import os

from discovery import read_stock
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path

from svcmesh.client import ClientError


def index(request: HttpRequest) -> HttpResponse:
    try:
        return JsonResponse({"stock": read_stock(), "worker": os.getpid()})
    except (ClientError, OSError) as error:
        return JsonResponse({"error": str(error)}, status=503)


def health(request: HttpRequest) -> HttpResponse:
    return HttpResponse("ok")


urlpatterns = [path("", index), path("health", health)]

settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1", "localhost"])
application = get_wsgi_application()
