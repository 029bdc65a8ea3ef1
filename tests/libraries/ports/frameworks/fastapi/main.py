from typing import Annotated

from fastapi import FastAPI, Form, Request, Response, UploadFile
from fastapi.responses import RedirectResponse
from fastapi.staticfiles import StaticFiles
from fastapi.templating import Jinja2Templates
from jinja2 import DictLoader, Environment
from starlette.middleware.sessions import SessionMiddleware

# url_for writes whole URLs into the pages.
LOGIN = """<!doctype html><form method="post" action="{{ url_for('log_in') }}">
<input name="username"> <input name="password" type="password"> <button>Log in</button></form>"""
PAGE = """<!doctype html><h1>Edition one</h1><p data-user="{{ user }}"></p><p>{{ saved }}
<script src="{{ url_for('static', path='/greet.js') }}"></script>
<form method="post" action="{{ url_for('save') }}" enctype="multipart/form-data">
<input name="text"> <input name="file" type="file"> <button>Save</button></form>
<form method="post" action="{{ url_for('log_out') }}"><button>Log out</button></form>"""

app = FastAPI()
app.add_middleware(SessionMiddleware, secret_key="trial")
app.mount("/static", StaticFiles(directory="static"), name="static")
templates = Jinja2Templates(env=Environment(loader=DictLoader({"login": LOGIN, "page": PAGE}), autoescape=True))


@app.get("/")
def home(request: Request) -> Response:
    if "user" not in request.session:
        return RedirectResponse(request.url_for("login"))
    return templates.TemplateResponse(request, "page", dict(request.session))


@app.post("/")
def save(request: Request, text: Annotated[str, Form()], file: UploadFile) -> Response:
    request.session["saved"] = f"{text}: {file.size} bytes"
    return RedirectResponse(request.url_for("home"), 303)


@app.get("/login")
def login(request: Request) -> Response:
    return templates.TemplateResponse(request, "login")


@app.post("/login")
def log_in(request: Request, username: Annotated[str, Form()]) -> Response:
    request.session["user"] = username
    return RedirectResponse(request.url_for("home"), 303)


@app.post("/logout")
def log_out(request: Request) -> Response:
    request.session.clear()
    return RedirectResponse(request.url_for("home"), 303)
