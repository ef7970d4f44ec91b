"""A record as services have them: a pydantic model with a validator, a time with a zone, and a list."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pydantic

ZONES = [ZoneInfo(name) for name in ("Europe/Lisbon", "America/New_York", "Asia/Tokyo")]


class Booking(pydantic.BaseModel):
    name: str
    email: str
    begins: datetime
    seats: list[int]

    @pydantic.field_validator("email")
    @classmethod
    def has_domain(cls, email: str) -> str:
        if "@" not in email:
            raise ValueError("an address needs a domain")
        return email.lower()


def booking(number: int, kind: type[Booking]) -> tuple[str, Booking]:
    """Returns a key and a record."""
    return f"booking:{number:07}", kind(
        name=f"Jane {number:07}",
        email=f"jas{number:07}@example.com",
        begins=datetime.fromtimestamp(1_700_000_000 + 60 * number, ZONES[number % len(ZONES)]),
        seats=[number % 90 + each for each in range(1 + number % 3)],
    )
