"""Preparing rows takes at most a fifth of the time. The tests move the clock."""

from collections.abc import Iterable
from dataclasses import dataclass

import pytest

from raftfast import LargeDict, State, command
from raftfast.typed.large_dict import written
from raftfast.typed.large_dict.budget import TimeBudget
from raftfast.typed.large_dict.form import LargeForm
from updated_members import Members

ROW_SECONDS = 0.004


class Mailer:
    """An updated member with two fields. Only pauses and the preparing of rows take time."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 1000.0
        self.fails = False
        as_agreed = LargeForm._as_agreed

        def convert_slowly(form: LargeForm, rows: list[bytes]) -> Iterable[bytes]:
            self.now += ROW_SECONDS * len(rows)
            if self.fails:
                raise ValueError
            return as_agreed(form, rows)

        monkeypatch.setattr(LargeForm, "_as_agreed", convert_slowly)
        monkeypatch.setattr(written, "PROCESS_BUDGET", TimeBudget(lambda: self.now))
        self.members = Members(mails_of(is_new=False))
        del self.members[1:]
        self.members[0].restart(mails_of(is_new=True))

    def write(self, count: int, *, pause: float) -> float:
        """Adds so many rows to each field after a pause. Returns the seconds of that command."""
        self.now += pause
        began = self.now
        self.members.call(self.members[0], "add", count)
        return self.now - began


def mails_of(*, is_new: bool) -> type[State]:
    @dataclass
    class Mail:
        body: str
        if is_new:
            language: str = ""

    class Mails(State):
        drafts: LargeDict[int, Mail]
        sent: LargeDict[int, Mail]

        @command
        def add(self, count: int) -> None:
            for mails in [self.drafts, self.sent] * count:
                mails[len(mails)] = Mail("text", "de")

    return Mails


@pytest.fixture
def mailer(monkeypatch: pytest.MonkeyPatch) -> Mailer:
    return Mailer(monkeypatch)


@pytest.mark.parametrize("fails", [False, True])
def test_bulk_write_after_a_long_rest_prepares_only_for_a_moment(mailer: Mailer, fails: bool) -> None:
    mailer.fails = fails
    assert 0 < mailer.write(500, pause=3600) < 0.03
    mailer.members.agree()
    assert [mail.language for mail in mailer.members[0].state.drafts.values()] == [""] * 500


@pytest.mark.medium
def test_all_fields_together_get_a_fifth_of_the_time(mailer: Mailer) -> None:
    began = mailer.now
    seconds = [mailer.write(1, pause=0.005) for _ in range(700)]
    assert sum(seconds) / (mailer.now - began) == pytest.approx(0.2, abs=0.02)
    assert max(seconds) < 3 * ROW_SECONDS  # no write pays for the earlier ones


def test_slow_writes_leave_no_row_to_the_agreement(mailer: Mailer) -> None:
    for _ in range(30):
        mailer.write(1, pause=0.05)
    state = mailer.members[0].state
    assert [mails._pages.written.unprepared for mails in (state.drafts, state.sent)] == [{}, {}]
