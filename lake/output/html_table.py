"""Format the first rows of a result as an HTML table, which Jupyter shows.

Guarantees: names and values come from devices, and are shown as text. They never become markup, links or formulas.

Limits: ROWS_MAX rows, COLUMNS_MAX columns, and CELL_CHARACTERS_MAX characters of each cell.
"""

from collections.abc import Sequence
from html import escape

import pyarrow as pa

from edgewater.text.plurals import count_of
from edgewater.text.tables import escape_text
from lake.output.output_formats import format_cells, is_number

ROWS_MAX = 40
COLUMNS_MAX = 100
CELL_CHARACTERS_MAX = 200
_NO_FORMULAS = "tex2jax_ignore mathjax_ignore"
"""Without these classes, MathJax 2 and 3 would typeset the text between two dollar signs."""


def format_html_table(table: pa.Table) -> str:
    """Return the table, followed by a line that says how large it is and what was left out."""
    visible = table.slice(0, ROWS_MAX).select(range(min(table.num_columns, COLUMNS_MAX)))
    sides = ["right" if is_number(field.type) else "left" for field in visible.schema]
    header = _format_row("th", [escape_text(name) for name in visible.column_names], sides)
    rows = "".join(_format_row("td", cells, sides) for cells in format_cells(visible))
    size = count_of(table.num_rows, "row")
    if visible.num_rows < table.num_rows:
        size = f"{visible.num_rows} of {size}"
    if visible.num_columns < table.num_columns:
        size += f", {visible.num_columns} of {table.num_columns:,} columns"
    hint = "" if visible.shape == table.shape else "; .df(), .pl() and .arrow() give all"
    return (
        f'<div class="{_NO_FORMULAS}"><table>\n<thead>{header}</thead>\n<tbody>{rows}</tbody>\n</table>\n'
        f"<p>{size}{hint}</p></div>"
    )


def _format_row(tag: str, cells: Sequence[str], sides: Sequence[str]) -> str:
    texts = [cell if len(cell) <= CELL_CHARACTERS_MAX else cell[:CELL_CHARACTERS_MAX] + "…" for cell in cells]
    items = (
        f'<{tag} style="text-align: {side}; white-space: pre">{escape(text)}</{tag}>'
        for text, side in zip(texts, sides, strict=True)
    )
    return f"<tr>{''.join(items)}</tr>\n"
