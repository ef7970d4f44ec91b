"""A discriminated union of three pydantic models, before and after an update that adds a field to each."""

from typing import Annotated, Literal, get_args

import pydantic

from workers.large_state_process import NoRecord, Status, order_key


class BaseOrder(pydantic.BaseModel):
    name: str
    email: str
    items: int
    total: float
    status: Status


class First:
    """The first program. Each program has a namespace, so that the models keep their names in the update."""

    class Card(BaseOrder):
        type: Literal["card"] = "card"

    class Cash(BaseOrder):
        type: Literal["cash"] = "cash"

    class Transfer(BaseOrder):
        type: Literal["transfer"] = "transfer"

    Order = Annotated[Card | Cash | Transfer, pydantic.Field(discriminator="type")]


class Updated:
    class Card(First.Card):
        city: str = ""

    class Cash(First.Cash):
        city: str = ""

    class Transfer(First.Transfer):
        city: str = ""

    Order = Annotated[Card | Cash | Transfer, pydantic.Field(discriminator="type")]


def union_order(number: int, hint: object) -> tuple[str, BaseOrder | None]:
    """Returns a key and a record. The models of the union `hint` take turns."""
    if hint is NoRecord:
        return order_key(number), None
    models = get_args(get_args(hint)[0])
    return order_key(number), models[number % len(models)](
        name=f"Jane {number:07}",
        email=f"jas{number:07}@example.com",
        items=number % 9,
        total=number % 400 / 4,
        status=Status.OPEN,
    )
