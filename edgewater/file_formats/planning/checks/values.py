"""Check that a plan's values are plausible: no row of totals, no numbers stored as texts, no marks taken as numbers."""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from edgewater.errors import SettingsError, quote_value
from edgewater.file_formats.plan import ColumnPlan
from edgewater.file_formats.planning.cell_cleanup import find_list
from edgewater.file_formats.planning.column_names import is_status, names_series
from edgewater.file_formats.planning.columns import AmbiguousFileError, ClassifiedColumn
from edgewater.file_formats.reading.cell_kinds import classify_cell
from edgewater.file_formats.reading.number_formats import BOOLEAN_WORDS, cell_shape, strip_affixes
from edgewater.text.plurals import count_of

from .evidence import Evidence, list_names, option_answer
from .row_sample import Row

_WORDS_MAX = 8
_MISSING_WORD = re.compile(
    r"m+|x+|-+|\*+|n/?[a-z]|no .*|not .*|bad.*|err.*|un(known|avail).*|invalid|.*timeout", re.IGNORECASE
)
_DECORATED_NUMBER = re.compile(r"[^\w\s]{0,2}\s?[+-]?\d+(,\d{3})*([.,]\d+)?\s?([^\d\s.,][^\d\s]{0,9}[23]?)?")
"""Matches a number with a sign, flag or unit that is not understood, such as <0.5, 12.5* or 3 kVArh."""
_MARK = re.compile(r"-?(9{2,}(\.9+)?|[67]999|8{3,}(\.8+)?|3276[78]|3276\.[78]|327\.6[78]|6553\.?5|655\.35)|-127")
_SUSPECT = re.compile(r"9.?9|8.?8.?8|32.?7|65.?5|127|2147|4294|\d[eE]\+?\d\d|\d{20}")
"""Selects the cells that are worth parsing."""
_HUGE_MARKS = (2.0**31 - 1, 2.0**31, 2.0**32 - 1)
_HUGE = 1e20


class TotalRowError(Exception):
    """The user chose to skip the row of totals, which is on this line. The times must be scanned again without it."""

    def __init__(self, line: int) -> None:
        super().__init__(line)
        self.line = line


def check_total_row(evidence: Evidence) -> None:
    """Ask if the first or last row is the sum of the others. Raise TotalRowError if the answer is to skip it."""
    choice = evidence.options.total_row
    table = evidence.plan.table
    last = evidence.sample.last
    if choice not in {"", "skip", "keep"}:
        raise SettingsError(f"--total-row is {quote_value(choice)}; use skip or keep")

    if table.total_line:
        evidence.left_out.append(f"line {table.total_line}: it is the sum of the other rows")
    if table.total_line or choice == "keep" or last is None:
        return

    for row in evidence.pad([last, evidence.first_rows[0]]):
        columns = _columns_summed_in(evidence, row)
        if not columns:
            continue

        subject = f"line {row.line} is the sum of the other rows in {list_names(columns)}"
        keep = option_answer("total_row", ["keep"], "it is a reading like the others")
        if sum(other.line == row.line for other in (*evidence.rows, *evidence.first_rows[1:2])) > 1:
            # In JSON, one line can hold many rows, so a line number cannot select this one.
            raise AmbiguousFileError(f"{subject}; if it is a total, remove it", [keep], evidence.profile)
        if choice == "skip":
            raise TotalRowError(row.line)
        skip = option_answer("total_row", ["skip"], "leave it out")
        raise AmbiguousFileError(subject, [skip, keep], evidence.profile)


def _columns_summed_in(evidence: Evidence, row: Row) -> list[ColumnPlan]:
    others = [other for other in evidence.rows if other != row]
    scale = (evidence.sample.count - 1) / max(1, len(others))
    summed = []
    terms_max = 0
    for column in evidence.numeric_plans:
        total = evidence.number(column, row.cells[column.index])
        if not total or abs(total) <= max(map(abs, evidence.numbers(column, others[:20])), default=math.inf):
            continue
        terms = [number for number in evidence.numbers(column, others) if number]
        if len(terms) < 3 or abs(total) < 1.5 * max(map(abs, terms)):
            continue
        decimals = re.search(r"[.,](\d+)\D*$", row.cells[column.index])
        rounding = min(math.sqrt(len(terms)) * 10.0 ** -len(decimals[1] if decimals else ""), 0.01 * abs(total))
        # The sum of a large file is estimated from the sample. No other row comes close to it.
        if abs(sum(terms) * scale - total) <= (rounding if scale == 1 else 0.3 * abs(total)):
            summed.append(column)
            terms_max = max(terms_max, len(terms))
    # Among many columns of small integers, one sum can fit by chance.
    return summed if terms_max >= 6 or 2 * len(summed) >= len(evidence.numeric_plans) else []


def _texts_in(evidence: Evidence, plan: ColumnPlan, column: ClassifiedColumn) -> Counter[str]:
    """Return an example for each shape of cell that is not a number, with the number of such cells."""
    texts: Counter[str] = Counter()
    # The cells of rows without a time, such as those of a legend, are not stored at all.
    untimed = Counter(cell_shape(row.cells[column.index]) for row in evidence.pad(evidence.sample.untimed))
    for shape, count in (column.survey.shapes - untimed).items():
        cell = column.survey.examples[shape][0].strip()
        is_text = classify_cell(strip_affixes(cell, plan.affixes)) in {"word", "time"}
        is_text &= plan.texts or evidence.number(plan, cell) is None  # 1e5 is a number.
        if is_text and cell.lower() not in BOOLEAN_WORDS and cell not in {column.name, *plan.missing_words}:
            texts[cell] += count
    return texts


def check_numbers_as_texts(evidence: Evidence) -> None:
    """Ask if numbers would be stored as texts. Note the texts among a column's numbers."""
    hidden: list[ColumnPlan] = []
    mixed: list[ColumnPlan] = []
    words: Counter[str] = Counter()
    strays: Counter[str] = Counter()
    for plan in evidence.plan.columns:
        column = evidence.columns[plan.index]
        if names_series(column) or (plan.texts and (is_status(column) or column.kinds.total() > 2 * column.kinds[""])):
            continue
        if plan.keeps_words or (plan.texts and find_list(column)):
            continue

        texts = _texts_in(evidence, plan, column)
        decorated = [
            cell for cell in texts if _DECORATED_NUMBER.fullmatch(cell) and re.search(r"\d[.,]\d|[\s<>]", cell)
        ]
        lost = sum(texts[cell] for cell in decorated)
        if plan.texts:
            lost += column.numbers
        has_decimals = any(re.search(r"\d[.,]\d", cell) for cell in column.number_examples)
        are_marks = 0 < len(texts) <= _WORDS_MAX and (has_decimals or all(map(_MISSING_WORD.fullmatch, texts)))

        if plan.texts and column.numbers and are_marks and not decorated:
            hidden.append(plan)
            words += texts
        elif lost > 0.25 * column.filled and (decorated or has_decimals) and len(column.survey.distinct) > 1:
            example = (decorated or [cell for cell in column.examples if classify_cell(cell) == "number"])[0]
            subject = (
                f"{count_of(lost, 'cell')} of column {quote_value(plan.name)}, such as {quote_value(example)}, would "
                "be stored as texts; to import them as numbers, remove the other signs and words from the column"
            )
            cells = {row.cells[plan.index].strip() for row in evidence.rows}.union(texts)
            shapes = set(map(cell_shape, texts))
            marks = sorted(cell for cell in cells if cell_shape(cell) in shapes)
            answer = option_answer("missing", marks, "no reading there; the plain numbers are readings")
            answers = [answer] if column.numbers and 0 < len(marks) <= _WORDS_MAX else []
            evidence.ask("texts", subject, answers, "store them as texts")
        elif texts and column.numbers and not plan.texts:
            mixed.append(plan)
            strays += texts

    if hidden:
        marks = [word for word, _ in words.most_common()]
        shown = " or ".join(map(quote_value, marks[:3]))
        subject = f"most cells of {list_names(hidden)} are {shown}, and the others are numbers"
        answer = option_answer("missing", marks, "no reading there; the numbers are readings")
        evidence.ask("texts", subject, [answer], "store all of them as texts, also the numbers")

    if mixed:
        example = quote_value(max(strays, key=lambda text: strays[text]))
        evidence.notes.append(
            f"{list_names(mixed)}: {count_of(strays.total(), 'cell')} such as {example} stored as text "
            "among the numbers (--missing)"
        )


def check_extreme_values(evidence: Evidence) -> None:
    """Ask about numbers such as 999.9 or 32767 that lie far outside the other values of their reading."""
    if "none" in evidence.options.missing:
        return

    suspects: list[tuple[str, float]] = []
    constant: list[tuple[str, float]] = []
    for plan in evidence.numeric_plans:
        for mark, others in _marks_in(evidence, plan):
            if others and all(_is_far(mark, numbers) for numbers in others):
                suspects.append((plan.name, mark))
            elif not others:
                constant.append((plan.name, mark))

    # A column with nothing but 99 is suspect only in a file that uses such marks, but -99 and 9999 always are.
    suspects += [
        (name, mark) for name, mark in constant if suspects or (len(evidence.rows) > 2 and not 0 < mark <= 999)
    ]

    if constant and not suspects:
        name, mark = constant[0]
        evidence.notes.append(
            f"column {quote_value(name)} has only {_format_mark(mark)}, taken as a reading (--missing)"
        )
    if suspects:
        listed = ", ".join(f"{_format_mark(mark)} in {quote_value(name)}" for name, mark in suspects[:4])
        subject = f"some numbers look like marks for missing values: {listed}{', ...' * (len(suspects) > 4)}"
        marks = [f"{name}={_format_mark(mark)}" for name, mark in suspects]
        evidence.ask("extremes", subject, [option_answer("missing", marks, "no reading there")], "they are readings")


def _marks_in(evidence: Evidence, plan: ColumnPlan) -> Iterator[tuple[float, list[list[float]]]]:
    """Yield each number in a column that could be a mark, with the other values of each series that has it."""
    column = evidence.columns[plan.index]
    # The profile has an example of each shape, which finds a rare mark that the sample misses.
    cells = {row.cells[plan.index] for row in evidence.rows}.union(column.examples)
    suspects = [evidence.number(plan, cell) for cell in cells if _SUSPECT.search(cell)]
    marks = {number for number in suspects if number and _is_mark(number)}
    if not marks or names_series(column):
        return
    series: defaultdict[tuple[str, ...], list[float]] = defaultdict(list)
    for row in evidence.rows:
        series[evidence.series(row)] += evidence.numbers(plan, [row])
    for mark in sorted(marks):
        affected = [numbers for numbers in series.values() if mark in numbers] or list(series.values())
        others = [[other for other in part if other not in marks or abs(other) < abs(mark) / 2] for part in affected]
        yield mark, [numbers for numbers in others if numbers]


def _format_mark(number: float) -> str:
    return repr(number).removesuffix(".0")


def _is_mark(number: float) -> bool:
    size = abs(number)
    return _HUGE <= size < math.inf or size in _HUGE_MARKS or _MARK.fullmatch(_format_mark(number)) is not None


def _is_far(mark: float, others: Sequence[float]) -> bool:
    """Return True if the gap between a number and the others is wider than their range and than half of it."""
    low, high = min(others), max(others)
    gap = max(mark - high, low - mark)
    is_sign_unique = mark < 0 <= low
    return gap > abs(mark) / 2 and (gap > high - low or is_sign_unique)
