from django.core.management.base import BaseCommand
from shop.cluster import node, visits


class Command(BaseCommand):
    help = "Prints the number of visits."

    def handle(self, *args: object, **options: object) -> None:
        with node:
            self.stdout.write(str(visits.get()))
