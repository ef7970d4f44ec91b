"""An atomic state whose commands often fail halfway, with fields of each kind and two outboxes."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from raftfast import Index, LargeDict, Outbox, State, command


@dataclass
class Seat:
    price: int
    buyers: list[str] = field(default_factory=list)


@dataclass
class Receipt:
    seat: int
    buyer: str


class Taken(Exception):
    pass


class BoxOffice(State, atomic=True):
    seats: LargeDict[int, Seat]
    archive: LargeDict[int, Seat]
    revenue: int = 0
    sold: Counter[int]
    recent: list[str]
    by_price = Index[int, Seat]("seats", "price")
    receipts = Outbox("receipts", Receipt)
    refunds = Outbox("refunds", int)

    def _check(self) -> None:
        assert self.revenue == sum(seat.price * len(seat.buyers) for seat in self.seats.values())
        assert self.sold == Counter({number: len(seat.buyers) for number, seat in self.seats.items()})
        assert self.by_price.keys(limit=None) == sorted(self.seats, key=lambda key: (self.seats[key].price, key))

    @command(raises=Taken)
    def offer(self, number: int, price: int) -> None:
        old = self.seats.pop(number % 8, None)
        self.seats[number % 8] = Seat(price % 10)
        if old is not None and old.buyers:
            raise Taken(number)
        self._check()

    @command
    def checkout(self, numbers: list[int], buyer: str) -> int:
        self.recent = [*self.recent[-2:], buyer]
        for number in numbers:
            self.sold[number % 8] += 1
            self.receipts.put(Receipt(number, buyer), key=buyer if number % 5 == 0 and buyer else None)
            seat = self.seats.setdefault(number % 8, Seat(number % 9))
            seat.buyers.append(buyer)
            self.revenue += seat.price
            self._check()
            if 10 // seat.price < len(seat.buyers):
                seat.buyers.append(None)  # the command goes on, and fails when this is stored
                break
        return self.revenue

    @command
    def cancel_cheapest(self, delay: bool) -> None:
        [(number, seat)] = self.by_price.items(limit=1)
        self.archive[number] = self.seats.pop(number)
        self.revenue -= seat.price * self.sold.pop(number, 0)
        self.refunds.put(number, delay=60.0 * delay)
        self._check()

    @command
    def end_season(self, year: int) -> None:
        self.archive = self.seats
        self.seats.clear()
        self.sold.clear()
        self.revenue = 0
        if year % 7:
            raise ValueError("the season goes on")
