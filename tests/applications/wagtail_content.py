"""Creates an editor and three sections, whose pages have two revisions and a redirect each."""

from django.contrib.auth.models import Group, User
from wagtail.contrib.redirects.models import Redirect
from wagtail.models import Page

editor = User.objects.create_user("editor", "editor@example.com")
editor.groups.set(Group.objects.all())
home = Page.objects.get(slug="home")
for name in ("news", "events", "about"):
    section = home.add_child(instance=Page(title=name.title(), slug=name, owner=editor))
    for number in range(3):
        page = section.add_child(instance=Page(title="Draft", slug=f"{name}-{number}", owner=editor))
        page.save_revision(user=editor)
        page.title = f"Café “{name}” {number} ☕"
        page.save_revision(user=editor).publish()
        Redirect.add_redirect(f"/old/{name}/{number}", page)
