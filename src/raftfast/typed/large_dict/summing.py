"""Gives a digest the sums of a `LargeDict`, and reads only the pages that have changed since the last one."""

from collections.abc import Callable, Generator, Iterable, Iterator

from raftfast.typed.values import codec
from raftfast.typed.values.compared_texts import LooseReader, traits_of
from raftfast.typed.values.shapes import DictShape

from .pages import RowPages
from .sums import Sums, joined, sums_of


def summed(
    pages: RowPages[object, object],
    numbers: list[int],
    lines_of: Callable[[int], Iterable[bytes]],
    shape: DictShape,
    way: str,
    *,
    is_loose: bool,
) -> Iterator[bytes]:
    """Returns a part with the sums of the present pages, which have these `numbers`. Call it between two commands.

    `lines_of` gives the present rows of a page later. `way` names all that they depend on, apart from the stored rows.
    """
    traits = [traits_of(shape.key), traits_of(shape.item)]
    has_times = any(each.has_times for each in traits)
    is_parsed = is_loose and any(each.has_order for each in traits)
    way += "~" * is_parsed
    # A write drops the notes of its page, so a sum that is found afterwards gets lost with them.
    # The objects in a page change without a write.
    notes = [{} if number in pages.kept_pages else pages.sums.setdefault(number, {}) for number in numbers]

    def of_page(number: int) -> Generator[bytes, None, Sums]:
        texts = map(codec.without_offsets, lines_of(number)) if has_times else lines_of(number)
        if is_parsed:
            lines = []
            for text in texts:
                reader = LooseReader(text.replace(b"\n", b",") + b",")
                while not reader.is_at_end:
                    key = yield from reader.value(shape.key)
                    lines.append(b"%b:%b" % (key, (yield from reader.value(shape.item))))
            texts = [b"\n".join(lines)]
        return (yield from sums_of(texts))

    def part() -> Iterator[bytes]:
        for number, known in zip(numbers, notes, strict=True):
            if way not in known:
                known[way] = yield from of_page(number)
        count, total, running = joined([known[way] for known in notes])
        yield b"[%d,%d,%d]" % (count, total, 0 if is_loose else running)

    return part()
