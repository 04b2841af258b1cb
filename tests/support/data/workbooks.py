"""Write small .xlsx files."""

import zipfile


def write_workbook(path, **sheets):
    """Write a workbook in which strings are text cells and anything else is a number."""
    kinds = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"

    def relations(kind, targets):
        items = "".join(f'<Relationship Id="{key}" Type="{kinds}/{kind}" Target="{to}"/>' for key, to in targets)
        return f"<Relationships>{items}</Relationships>"

    def cell(value):
        return f'<c t="inlineStr"><is><t>{value}</t></is></c>' if isinstance(value, str) else f"<c><v>{value}</v></c>"

    with zipfile.ZipFile(path, "w") as book:
        book.writestr("_rels/.rels", relations("officeDocument", [("r", "xl/workbook.xml")]))
        listed = "".join(f'<sheet name="{name}" r:id="{name}"/>' for name in sheets)
        book.writestr("xl/workbook.xml", f"<workbook><sheets>{listed}</sheets></workbook>")
        book.writestr(
            "xl/_rels/workbook.xml.rels", relations("worksheet", [(n, f"worksheets/{n}.xml") for n in sheets])
        )
        for name, rows in sheets.items():
            data = "".join(f"<row>{''.join(map(cell, row))}</row>" for row in rows)
            book.writestr(f"xl/worksheets/{name}.xml", f"<worksheet><sheetData>{data}</sheetData></worksheet>")
