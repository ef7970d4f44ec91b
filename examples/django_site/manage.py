"""A Django site whose workers count visits together. docs/workers.md has the variables for the cluster.

RAFTFAST_MODE=auto gunicorn --workers 4 --preload shop.wsgi
curl -X POST localhost:8000/visits; python manage.py visits
"""

import os
import sys

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
    # A command is a client, so it runs beside the server or on any other machine.
    os.environ["RAFTFAST_MODE"] = "auto" if sys.argv[1:2] == ["runserver"] else "client"
    execute_from_command_line(sys.argv)
