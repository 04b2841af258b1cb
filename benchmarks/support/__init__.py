"""Code that the benchmarks share: measurement, generated data, simulated devices and baselines."""
