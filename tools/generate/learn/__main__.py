"""Rewrite the generated parts of every chapter, and of the lab's page."""

from generate.learn.chapters import CHAPTERS, generate
from generate.learn.lab_figures import PAGE, with_figures

for chapter in CHAPTERS:
    for path, text in generate(chapter).items():
        path.write_text(text, encoding="utf-8")
PAGE.write_text(with_figures(PAGE.read_text(encoding="utf-8")), encoding="utf-8")
