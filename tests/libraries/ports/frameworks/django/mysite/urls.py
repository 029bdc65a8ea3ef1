from django.contrib import admin, messages
from django.contrib.admin.views.decorators import staff_member_required
from django.contrib.auth.views import LogoutView
from django.contrib.staticfiles.urls import staticfiles_urlpatterns
from django.http import HttpRequest, HttpResponse
from django.shortcuts import redirect
from django.template import engines
from django.urls import path

PAGE = """<!doctype html><h1>Edition one</h1><p>Hello, {{ user }}. {{ messages|join:" " }}
<form method="post" enctype="multipart/form-data">{% csrf_token %}
<input name="text"> <input name="file" type="file"> <button>Save</button></form>
<form method="post" action="{% url 'logout' %}">{% csrf_token %}<button>Log out</button></form>"""


@staff_member_required
def home(request: HttpRequest) -> HttpResponse:
    if request.method == "POST":
        messages.success(request, f"{request.POST['text']}: {request.FILES['file'].size} bytes")
        return redirect(request.build_absolute_uri("/"))
    return HttpResponse(engines["django"].from_string(PAGE).render(request=request))


urlpatterns = [
    path("", home),
    path("logout/", LogoutView.as_view(next_page="/"), name="logout"),
    path("admin/", admin.site.urls),
    *staticfiles_urlpatterns(),
]
