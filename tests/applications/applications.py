"""Drives WordPress and Wagtail, and gives them their content."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from servers import HOST, PASSWORD, USER, Failure, Server, record, run

HERE = Path(__file__).absolute().parent

POSTS = range(101, 113)
COMMENTS_PER_POST = 3

# Neither application declares ON DELETE CASCADE or a trigger, but plugins do.
PLUGIN = """
USE wordpress;
CREATE TABLE wp_forms (id INT PRIMARY KEY AUTO_INCREMENT, title VARCHAR(80) NOT NULL);
CREATE TABLE wp_form_entries (
  id INT PRIMARY KEY AUTO_INCREMENT, form INT NOT NULL, email VARCHAR(80) NOT NULL,
  FOREIGN KEY (form) REFERENCES wp_forms (id) ON DELETE CASCADE);
CREATE TABLE wp_subscribers (id INT PRIMARY KEY AUTO_INCREMENT, email VARCHAR(80) NOT NULL, list VARCHAR(20));
CREATE TRIGGER lowercase_email BEFORE UPDATE ON wp_subscribers FOR EACH ROW SET NEW.email = LOWER(NEW.email);
INSERT INTO wp_forms (title) VALUES ('Contact'), ('Survey');
INSERT INTO wp_form_entries (form, email) SELECT 1 + comment_ID % 2, comment_author_email FROM wp_comments;
INSERT INTO wp_subscribers (email, list) SELECT user_email, user_login FROM wp_users;
"""


class WordPress:
    """One PHP process, and so one connection."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.connection = str(self.call("connection_id"))

    def call(self, function: str, *arguments: object) -> object:
        assert self.process.stdin and self.process.stdout
        print(json.dumps([function, *arguments]), file=self.process.stdin, flush=True)
        reply = self.process.stdout.readline()
        if not reply:
            raise Failure(f"{function} failed in WordPress:\n{Path('wordpress.log').read_text()[-2000:]}")
        return json.loads(reply)

    def comment(self, post: int, text: str) -> object:
        date = "2024-05-01 12:00:00"
        author = {"comment_author": "Zoë", "comment_author_email": f"reader{post}@example.com"}
        dates = {"comment_date": date, "comment_date_gmt": date}
        return self.call(
            "wp_insert_comment", {"comment_post_ID": post, "comment_content": text, **author, **dates}
        )


@dataclass
class Applications:
    source: Server
    wordpress_root: Path
    wagtail_packages: Path

    def install(self) -> None:
        self.source.sql("CREATE DATABASE wordpress; CREATE DATABASE wagtail")
        with self.wordpress(is_installing=True) as site:
            site.call("wp_install", "Blog", "admin", "admin@example.com", False, "", PASSWORD)
        with self.wordpress() as site:
            write_blog(site)
        self.source.sql(PLUGIN)
        self.django("migrate")
        self.wagtail((HERE / "wagtail_content.py").read_text())
        self.django("dumpdata", "wagtailcore.page", "wagtailredirects", "--output", "stale.json")
        self.wagtail(
            "for page in Page.objects.filter(depth=4):"
            " page.title += ' (revised)'; page.save_revision().publish()"
        )

    @contextmanager
    def wordpress(self, database: str = "wordpress", is_installing: bool = False) -> Iterator[WordPress]:
        usr = self.wordpress_root / "usr"
        php = [f"{usr}/bin/php8.2", "-n", "-d", f"extension_dir={next(usr.glob('lib/php/2*'))}"]
        php += [f"-dextension={name}" for name in ("mysqlnd", "mysqli", "ctype")]
        php += ["-ddisplay_errors=stderr", str(HERE / "wordpress.php"), f"{usr}/share/wordpress/"]
        php += [self.source.address, USER, PASSWORD, database, "install" if is_installing else "run"]
        environment = {**os.environ, "LD_LIBRARY_PATH": str(next(usr.glob("lib/*-linux-gnu")))}
        pipe = subprocess.PIPE
        with (
            open("wordpress.log", "a") as log,
            subprocess.Popen(php, stdin=pipe, stdout=pipe, stderr=log, text=True, env=environment) as process,
        ):
            yield WordPress(process)

    def django(self, *arguments: str) -> str:
        variables = [f"PYTHONPATH={self.wagtail_packages}:{HERE}", "DJANGO_SETTINGS_MODULE=wagtail_settings"]
        variables += [f"DB_HOST={HOST}", f"DB_PORT={self.source.port}"]
        variables += [f"DB_USER={USER}", f"DB_PASSWORD={PASSWORD}"]
        record(f"$ django-admin {' '.join(arguments)}")
        return run("env", *variables, sys.executable, "-B", "-m", "django", *arguments, is_logged=False)

    def wagtail(self, code: str) -> str:
        """Runs code in Django's shell, which imports all models. Returns the ID of its connection."""
        last = "from django.db import connection; print(connection.connection.thread_id())"
        return self.django("shell", "--command", f"{code}\n{last}").split()[-1]


def write_blog(site: WordPress) -> None:
    authors = [
        site.call("wp_create_user", name, PASSWORD, f"{name}@example.com") for name in ("alice", "bob")
    ]
    categories = [site.call("wp_create_category", name) for name in ("News", "Recipes")]
    for post in POSTS:
        fields = {
            "import_id": post,
            "post_title": f"Crème brûlée no. {post} 🍮",
            "post_content": f"<p>It's at <a href=\"http://old.example.com/{post}\">our shop</a>.</p>\n" * 20,
            "post_status": "publish",
            "post_author": authors[post % 2],
            "post_category": [categories[post % 2]],
            "meta_input": {"price": post / 8, "gallery": {"images": [post, post + 1], "caption": "Größe"}},
        }
        site.call("wp_insert_post", fields, True)
        for number in range(COMMENTS_PER_POST):
            comment = site.comment(post, f"Comment {number}")
            site.call("add_comment_meta", comment, "rating", number)
