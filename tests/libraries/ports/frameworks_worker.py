"""The web frameworks of the trial, and the worker that starts them. A key is the name of a server in SERVERS.

The directory PROJECT_app has the output of a framework's generator, and on top of it the files of frameworks/PROJECT.
All projects have the same pages: a login, a greeting, a form with a text and a file, and a button "Log out".
"""

import os
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

import limpet

app = limpet.App()

USER, PASSWORD = "ada", "lovelace"

# Servers and generators send no telemetry.
QUIET = {"NEXT_TELEMETRY_DISABLED": "1", "GRADIO_ANALYTICS_ENABLED": "False", "HF_HUB_OFFLINE": "1"}
QUIET |= {"STREAMLIT_BROWSER_GATHER_USAGE_STATS": "false"}


@dataclass(frozen=True)
class Project:
    generate: str = ""
    """A shell command that runs in the empty directory."""
    build: str = ""
    """A shell command that runs after our files have been copied."""
    redirect: tuple[str, str] = ("/", "/login")
    """A path, and the path to which the server redirects it without a login."""
    shows_upload: bool = False
    """Whether the page shows the uploaded picture."""


@dataclass(frozen=True)
class Server:
    project: str
    command: str
    """The arguments, as in the manual. $PORT stands for the port's number."""
    address: Literal["local", "public"] = "local"
    edit: str = ""
    """The source file with the page's heading, if the server notices edits."""
    updates_page: bool = False
    """Whether an open page shows an edit without a reload by the user."""


PROJECTS = {
    "next": Project(
        "create-next-app . --js --empty --app --no-tailwind --no-eslint --skip-install --disable-git --yes",
        "next build",
    ),
    "django": Project(
        "django-admin startproject mysite .",
        f"python manage.py migrate && DJANGO_SUPERUSER_PASSWORD={PASSWORD} "
        f"python manage.py createsuperuser --noinput --username {USER} --email {USER}@example.com",
        redirect=("/", "/admin/login/?next=/"),
    ),
    "flask": Project(),
    "fastapi": Project(),
    "rails": Project(
        "rails new . --skip-bundle --skip-git --skip-javascript --skip-spring --skip-bootsnap --skip-test"
        " --skip-jbuilder"
        " && sed -i -E '/sass-rails|byebug|web-console/d' Gemfile"  # the trial doesn't install these tools
        " && bundle install --local && rails active_storage:install"
        " && rails generate scaffold Note text:string file:attachment --no-stylesheets",
        "rails db:migrate",
        redirect=("/", "/session/new"),
        shows_upload=True,
    ),
    "express": Project("express --view=ejs .", """sed -i "s/listen(port)/listen(port, '127.0.0.1')/" bin/www"""),
    "streamlit": Project(redirect=("/show/", "/show"), shows_upload=True),
    "gradio": Project(redirect=("/logout", "/"), shows_upload=True),
    "sveltekit": Project(
        "sv create . --template minimal --no-types --add sveltekit-adapter=adapter:node --no-install",
        "vite build",
    ),
    "spring": Project(build="mvn --batch-mode --quiet package"),
}

SERVERS = {
    "next": Server("next", "next start --hostname 127.0.0.1"),
    "next-public": Server("next", "next start --hostname 127.0.0.1", "public"),
    "next-dev": Server("next", "next dev --hostname 127.0.0.1", edit="app/page.js", updates_page=True),
    "django": Server("django", "python manage.py runserver 127.0.0.1:$PORT", edit="mysite/urls.py"),
    "django-gunicorn": Server("django", "gunicorn --bind 127.0.0.1:$PORT mysite.wsgi"),
    "flask": Server("flask", "flask run --port $PORT --debug", edit="app.py"),
    "fastapi": Server("fastapi", "uvicorn main:app --port $PORT --reload", "public", edit="main.py"),
    "rails": Server("rails", "rails server --binding 127.0.0.1", edit="app/controllers/application_controller.rb"),
    "rails-public": Server("rails", "rails server --binding 127.0.0.1", "public"),
    "express": Server("express", "nodemon bin/www", edit="routes/index.js"),
    "streamlit": Server(
        "streamlit",
        "streamlit run app.py --server.address 127.0.0.1 --server.port $PORT --server.headless true"
        " --server.runOnSave true",
        edit="app.py",
        updates_page=True,
    ),
    "gradio": Server("gradio", "env GRADIO_SERVER_PORT=$PORT gradio app.py", "public", "app.py", updates_page=True),
    "sveltekit": Server("sveltekit", "env HOST=127.0.0.1 PROTOCOL_HEADER=x-forwarded-proto node build"),
    "sveltekit-dev": Server(
        "sveltekit",
        "vite dev --host 127.0.0.1 --port $PORT --strictPort",
        edit="src/routes/+page.svelte",
        updates_page=True,
    ),
    "spring": Server(
        "spring",
        "java -jar target/notes-1.jar --server.address=127.0.0.1 --server.port=$PORT"
        f" --spring.security.user.name={USER} --spring.security.user.password={PASSWORD}",
    ),
}


async def start_server(port: limpet.Port, name: str) -> None:
    server = SERVERS[name]
    arguments = shlex.split(server.command.replace("$PORT", str(port.number)))
    # Some servers look for their newest version. The trial's proxy refuses all connections.
    offline = {"HTTPS_PROXY": os.environ["CLOSED_PROXY"], "NODE_USE_ENV_PROXY": "1"}
    await port.start(arguments, cwd=Path.cwd() / f"{server.project}_app", env=QUIET | offline, wait=False)


@app.stateful
class Local(limpet.Stateful):
    web = limpet.Port()

    async def load(self) -> None:
        await start_server(self.web, self.key)


@app.stateful
class Public(limpet.Stateful):
    web = limpet.Port(address="public")

    async def load(self) -> None:
        await start_server(self.web, self.key)


if __name__ == "__main__":
    app.worker("frameworks").start()
