from flask import Flask, flash, redirect, render_template_string, request, session, url_for
from flask.typing import ResponseReturnValue

app = Flask(__name__)
app.secret_key = "trial"

LOGIN = '<form method="post"><input name="username"> <input name="password" type="password"> <button>Log in</button>'
PAGE = """<!doctype html><h1>Edition one</h1><p>Hello, {{ session.user }}. {{ get_flashed_messages()|join }}
<form method="post" enctype="multipart/form-data">
<input name="text"> <input name="file" type="file"> <button>Save</button></form>
<form method="post" action="{{ url_for('logout') }}"><button>Log out</button></form>"""


@app.route("/", methods=["GET", "POST"])
def home() -> ResponseReturnValue:
    if "user" not in session:
        return redirect(url_for("login"))
    if request.method == "POST":
        flash(f"{request.form['text']}: {len(request.files['file'].read())} bytes")
        return redirect(url_for("home", _external=True))
    return render_template_string(PAGE)


@app.route("/login", methods=["GET", "POST"])
def login() -> ResponseReturnValue:
    if request.method == "POST":
        session["user"] = request.form["username"]
        return redirect(url_for("home"))
    return LOGIN


@app.post("/logout")
def logout() -> ResponseReturnValue:
    session.clear()
    return redirect(url_for("home"))
