"""The generated sections of the benchmarks page. Each module has `render(result)`, and is listed in `page.py`."""
