"""Write the generated pages of the reference."""

from tools.reference import FOLDER, pages

for name, text in pages().items():
    (FOLDER / name).write_text(text, "utf-8")
    print(f"{FOLDER.name}/{name}: {len(text.splitlines())} lines")
