"""The test bed that the demo, the benchmarks and the tests share. It is not part of a release."""
