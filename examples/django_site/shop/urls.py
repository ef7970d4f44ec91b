from django.http import HttpRequest, JsonResponse
from django.urls import path

from .cluster import visits


def count_visits(request: HttpRequest) -> JsonResponse:
    return JsonResponse({"visits": visits.add(1) if request.method == "POST" else visits.get()})


urlpatterns = [path("visits", count_visits)]
