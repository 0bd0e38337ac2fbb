SECRET_KEY = "for this example only"
INSTALLED_APPS = ["shop"]
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "urls"
USE_TZ = True
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "app.db",
        "OPTIONS": {  # Django 5.1 or later
            "timeout": 5,
            "transaction_mode": "IMMEDIATE",  # otherwise a transaction that reads first fails if another connection writes
            "init_command": "PRAGMA journal_mode = wal",
        },
    }
}
