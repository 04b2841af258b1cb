"""Write the generated pages of the reference, and the scripts for shell completion."""

from tools.reference import FOLDER, pages
from tools.reference.completion_scripts import generate_scripts

files = {FOLDER / name: text for name, text in pages().items()} | generate_scripts()
for path, text in files.items():
    path.write_text(text, "utf-8")
    print(f"{path.relative_to(FOLDER.parents[1])}: {len(text.splitlines())} lines")
