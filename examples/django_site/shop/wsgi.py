"""Starts the node with the server. Django imports `urls` only at the first request, which is too late for a member."""

import os

from django.core.wsgi import get_wsgi_application

from .cluster import node

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
application = get_wsgi_application()
node.start()
