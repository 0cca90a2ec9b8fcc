"""Rewrite the generated parts of every chapter."""

from generate.learn.chapters import CHAPTERS, generate

for chapter in CHAPTERS:
    for path, text in generate(chapter).items():
        path.write_text(text, encoding="utf-8")
