"""The processes that the programs in `benchmarks/` start."""
