"""Django's settings for a Wagtail site."""

import os

import pymysql  # type: ignore[import-untyped]

pymysql.install_as_MySQLdb()

SECRET_KEY = "test"
USE_TZ = True
STATIC_URL = "/static/"
ROOT_URLCONF = "wagtail.urls"
WAGTAIL_SITE_NAME = "Site"
WAGTAILADMIN_BASE_URL = "http://site.invalid"
EMAIL_BACKEND = "django.core.mail.backends.dummy.EmailBackend"
INSTALLED_APPS = [
    "wagtail.contrib.redirects",
    "wagtail.users",
    "wagtail.documents",
    "wagtail.images",
    "wagtail.search",
    "wagtail.admin",
    "wagtail",
    "taggit",
    "django.contrib.auth",
    "django.contrib.contenttypes",
]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.mysql",
        "NAME": "wagtail",
        "HOST": os.environ["DB_HOST"],
        "PORT": os.environ["DB_PORT"],
        "USER": os.environ["DB_USER"],
        "PASSWORD": os.environ["DB_PASSWORD"],
        "OPTIONS": {"charset": "utf8mb4"},
    }
}
