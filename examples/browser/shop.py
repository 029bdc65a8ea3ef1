"""A tiny shop for the example, with the login and the basket in cookies. "shop.py PORT" starts it."""

import os
import secrets
import sys
from html import escape
from urllib.parse import quote, unquote

from aiohttp import web

PASSWORD = os.environ.get("SHOP_PASSWORD", "secret")

customers: dict[str, str] = {}  # names by session
routes = web.RouteTableDef()


def page(body: str) -> web.Response:
    return web.Response(text=f"<!doctype html><title>Shop</title>{body}", content_type="text/html")


def go_home(cookie: str, value: str) -> web.Response:
    response = web.Response(status=303, headers={"Location": "/"})
    response.set_cookie(cookie, value, httponly=True, samesite="Lax")
    return response


def customer(request: web.Request) -> str:
    """Returns the name of the customer, or redirects to the login."""
    if (session := request.cookies.get("session", "")) not in customers:
        raise web.HTTPSeeOther("/login")
    return customers[session]


def basket(request: web.Request) -> list[str]:
    return [unquote(item) for item in request.cookies.get("basket", "").split("|") if item]


@routes.get("/login")
async def login_form(request: web.Request) -> web.Response:
    return page("""<form method="post"><label>Name <input name="name"></label>
        <label>Password <input name="password" type="password"></label> <button>Log in</button></form>""")


@routes.post("/login")
async def log_in(request: web.Request) -> web.Response:
    form = await request.post()
    if form.get("password") != PASSWORD:
        raise web.HTTPForbidden(text="wrong password")
    session = secrets.token_hex(16)
    customers[session] = str(form.get("name"))
    print(f"{customers[session]!r} has logged in", flush=True)
    return go_home("session", session)


@routes.get("/")
async def home(request: web.Request) -> web.Response:
    items = "".join(f"<li>{escape(item)}</li>" for item in basket(request))
    return page(f"""<h1>Basket of {escape(customer(request))}</h1><ul>{items}</ul>
        <form method="post"><label>Item <input name="item"></label> <button>Add</button></form>""")


@routes.post("/")
async def add(request: web.Request) -> web.Response:
    customer(request)
    items = [*basket(request), str((await request.post()).get("item", ""))]
    return go_home("basket", "|".join(quote(item) for item in items))


if __name__ == "__main__":
    shop = web.Application()
    shop.add_routes(routes)
    web.run_app(shop, host="127.0.0.1", port=int(sys.argv[1]) if sys.argv[1:] else 8001)
