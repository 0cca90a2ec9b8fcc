"""The tools of the sizing sections that combine several benchmarks. `tools/bench.py report` runs them."""
